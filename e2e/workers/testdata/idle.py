"""Idle clients for stomp.py, paho-mqtt, Qpid Proton and boto3. See idle_test.go for the arguments, input and output."""

import os
import sys
import threading
import traceback

library, address, queue = sys.argv[1:]
host, port = address.split(":")


def report(body):
    print(body if isinstance(body, str) else bytes(body).decode(), flush=True)


def background(function):
    threading.Thread(target=function, daemon=True).start()


def start_stomp():
    import stomp

    class Client:
        """Connects again when it is disconnected, as in the library's documentation."""

        def __init__(self, subscribes):
            self.subscribes = subscribes
            self.connection = stomp.Connection([(host, int(port))], reconnect_attempts_max=-1)
            self.connection.set_listener("", self)
            self.on_disconnected()

        def on_disconnected(self):
            self.connection.connect()

        def on_connected(self, _frame):
            if self.subscribes:
                self.connection.subscribe("/queue/" + queue, id=queue)

        def on_message(self, frame):
            report(frame.body)

    Client(subscribes=True)
    publisher = Client(subscribes=False).connection
    return lambda body: publisher.is_connected() and publisher.send("/queue/replies", body, persistent="true")


def start_paho():
    import paho.mqtt.client as mqtt

    protocol = mqtt.MQTTv5 if library.endswith("-v5") else mqtt.MQTTv311
    consumer = mqtt.Client(queue + "-consumer", protocol=protocol)
    consumer.on_connect = lambda *_: consumer.subscribe(queue, 1)
    consumer.on_message = lambda _client, _data, message: report(message.payload)
    publisher = mqtt.Client(queue + "-publisher", protocol=protocol)
    for client in consumer, publisher:
        client.connect(host, int(port))
        client.loop_start()
    return lambda body: publisher.publish("replies", body, 1)


def start_proton():
    from proton import Message
    from proton.handlers import MessagingHandler
    from proton.reactor import ApplicationEvent, Container, EventInjector

    class Consumer(MessagingHandler):
        def on_start(self, event):
            connection = event.container.connect(address)
            for name in "topic://unused", queue:
                event.container.create_receiver(connection, name)

        def on_message(self, event):
            report(event.message.body)

    class Publisher(MessagingHandler):
        def on_start(self, event):
            self.sender = event.container.create_sender(f"{address}/replies")
            event.container.selectable(lines)

        def on_line(self, event):
            self.sender.send(Message(event.subject, durable=True))

    lines = EventInjector()
    background(Container(Consumer()).run)
    background(Container(Publisher()).run)
    return lambda body: lines.trigger(ApplicationEvent("line", subject=body))


def start_boto():
    import boto3
    import botocore.config

    config = botocore.config.Config(retries={"mode": "standard", "max_attempts": 10})
    consumer, publisher = (boto3.client("sqs", endpoint_url="http://" + address, config=config) for _ in range(2))
    url, replies = (consumer.create_queue(QueueName=name)["QueueUrl"] for name in (queue, "replies"))

    def poll():
        while True:
            for message in consumer.receive_message(QueueUrl=url, WaitTimeSeconds=20).get("Messages", []):
                report(message["Body"])
                consumer.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])

    background(poll)
    return lambda body: publisher.send_message(QueueUrl=replies, MessageBody=body)


def exit_on_exception(failure):
    traceback.print_exception(failure.exc_value)
    os._exit(1)


threading.excepthook = exit_on_exception
starters = {"stomp.py": start_stomp, "paho-python": start_paho, "proton": start_proton, "boto3": start_boto}
publish = starters[library.removesuffix("-v5")]()
for line in sys.stdin:
    publish(line.strip())
