"""Works through a queue of numbered jobs in a stomp.py or paho-mqtt callback, and pauses on one of them.

usage: slow_worker.py auto|client-individual|mqtt HOST:PORT QUEUE JOBS SLOW_JOB SECONDS
"""

import os
import sys
import threading
import time

mode, address, queue = sys.argv[1:4]
jobs, slow_job, seconds = map(int, sys.argv[4:])
host, port = address.split(":")
handled = 0


def fail(reason):
    print(f"{reason} after {handled} of {jobs} jobs", flush=True)
    os._exit(1)  # sys.exit would end only the client's thread


def work(body):
    global handled
    if int(body) != handled:
        fail(f"got job {int(body)}")
    if handled == slow_job:
        time.sleep(seconds)
    handled += 1


def run_stomp():
    import stomp

    connection = stomp.Connection12([(host, int(port))])
    finished = threading.Event()

    class Listener(stomp.ConnectionListener):
        def on_message(self, frame):
            work(frame.body)
            receipt = {"receipt": "last"} if handled == jobs else {}
            if mode == "auto":
                connection.send("/queue/replies", "done", **receipt)
            else:
                connection.ack(frame.headers["ack"], **receipt)

        def on_receipt(self, frame):
            finished.set()

        def on_disconnected(self):
            if not finished.is_set():
                fail("disconnected")

    threading.excepthook = lambda args: fail(repr(args.exc_value))
    connection.set_listener("", Listener())
    connection.connect(wait=True)
    connection.subscribe("/queue/" + queue, id="jobs", ack=mode)
    finished.wait()
    connection.disconnect()


def run_mqtt():
    import paho.mqtt.client as mqtt

    client = mqtt.Client()
    client.on_connect = lambda *_: client.subscribe("$queue/" + queue, 1)
    client.on_message = lambda _client, _data, message: work(message.payload)
    client.connect(host, int(port), keepalive=seconds + 60)  # Paho cannot ping during a callback
    while handled < jobs or client.want_write():
        if client.loop() != mqtt.MQTT_ERR_SUCCESS:
            fail("disconnected")
    client.disconnect()


if mode == "mqtt":
    run_mqtt()
else:
    run_stomp()
