"""Runs workers for stomp.py, paho-mqtt and boto3. See program_test.go for the commands and events."""

import sys
import threading
import time

output = threading.Lock()


class Worker:
    """Keeps a client connected, and replaces it after each orderly close, like a program that is restarted."""

    def __init__(self, name, library, mode, address, replies, pace, *queues):
        self.name = name
        self.client_class = {"stomp.py": Stomp, "paho-python": Paho, "boto3": Boto}[library]
        self.mode = mode
        self.host, port = address.split(":")
        self.port = int(port)
        self.replies = replies == "true"
        self.pace = int(pace)
        self.queues = queues
        self.close_request = None
        self.stopping = False

    def report(self, *words):
        with output:
            print(self.name, *words, flush=True)

    def work(self, body):
        """Handles a job, and returns its result."""
        number = body.split()[1]
        self.report("job", number)
        time.sleep(self.pace / 1000)
        return f"{self.name} {number}"

    def run(self):
        while not self.stopping:
            try:
                client = self.client_class(self)
                while not self.close_request:
                    client.poll()
                way, self.close_request = self.close_request, None
                client.close(way)
                self.report("closed")
            except Exception as e:
                self.report("disconnected", repr(e))
                time.sleep(0.2)


class Stomp:
    def __init__(self, worker):
        import stomp

        self.worker = worker
        self.busy = threading.Lock()
        self.closing = False
        self.lost = threading.Event()
        self.connection = stomp.Connection([(worker.host, worker.port)])
        self.connection.set_listener("", self)
        self.connection.connect(wait=True)
        for queue in worker.queues:
            self.connection.subscribe("/queue/" + queue, id=queue, ack=worker.mode)
        worker.report("connected")

    def on_message(self, frame):
        if self.closing:
            self.lost.wait()  # a program that is about to exit reads no further
            return
        with self.busy:
            # An exception ends the library's thread, and with it the connection.
            result = self.worker.work(frame.body)
            if self.worker.replies:
                self.connection.send("/queue/replies", result, persistent="true")
            if self.worker.mode != "auto":
                self.connection.ack(frame.headers["message-id"], frame.headers["subscription"])

    def on_disconnected(self):
        self.lost.set()

    def poll(self):
        if self.lost.wait(0.1):
            raise ConnectionError("connection lost")

    def close(self, way):
        self.closing = True
        with self.busy:
            if way == "consumer":
                for queue in self.worker.queues:
                    self.connection.unsubscribe(queue)
            self.connection.disconnect()
            self.connection.transport.disconnect_socket()  # as the program's exit would


class Paho:
    def __init__(self, worker):
        import paho.mqtt.client as mqtt

        self.worker = worker
        self.client = mqtt.Client(worker.name, clean_session=False)
        self.client.on_connect = lambda *_: self.client.subscribe([(topic, 1) for topic in worker.queues])
        self.client.on_subscribe = lambda *_: worker.report("connected")
        self.client.on_disconnect = lambda _client, _data, code: code and worker.report("disconnected", code)
        self.client.on_message = self.on_message
        self.client.connect(worker.host, worker.port)
        self.client.loop_start()  # reconnects by itself

    def on_message(self, _client, _data, message):
        result = self.worker.work(message.payload.decode())
        if self.worker.replies:
            self.client.publish("replies", result, 1)

    def poll(self):
        time.sleep(0.1)

    def close(self, _way):
        self.client.disconnect()
        self.client.loop_stop()


class Boto:
    creation = threading.Lock()  # boto3's default session is not thread-safe

    def __init__(self, worker):
        import boto3

        self.worker = worker
        with self.creation:
            self.sqs = boto3.client("sqs", endpoint_url=f"http://{worker.host}:{worker.port}")
        self.urls = {name: self.sqs.get_queue_url(QueueName=name)["QueueUrl"] for name in [*worker.queues, "replies"]}
        worker.report("connected")

    def poll(self):
        for queue in self.worker.queues:
            messages = self.sqs.receive_message(QueueUrl=self.urls[queue]).get("Messages", [])
            for message in messages:
                result = self.worker.work(message["Body"])
                if self.worker.replies:
                    self.sqs.send_message(QueueUrl=self.urls["replies"], MessageBody=result)
                self.sqs.delete_message(QueueUrl=self.urls[queue], ReceiptHandle=message["ReceiptHandle"])
            if not messages:
                time.sleep(0.2)

    def close(self, _way):
        self.sqs.close()


workers = {}
for line in sys.stdin:
    name, command, *args = line.split()
    if command == "start":
        workers[name] = Worker(name, *args)
        threading.Thread(target=workers[name].run, daemon=True).start()
    elif command == "hurry":
        workers[name].pace = 0
    elif command == "close":
        workers[name].close_request = args[0]
    elif command == "stop":
        workers[name].stopping = True
        workers[name].close_request = "connection"
