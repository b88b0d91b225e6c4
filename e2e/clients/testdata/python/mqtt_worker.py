"""Republishes the messages of the queue "tasks" to the topic "done", from a paho-mqtt callback for the filter.

usage: mqtt_worker.py PORT 4|5
"""

import sys

import paho.mqtt.client as mqtt

client = mqtt.Client(protocol=int(sys.argv[2]))
client.message_callback_add("$queue/tasks", lambda c, _, m: c.publish("done", m.payload, 1))
client.on_connect = lambda c, *_: c.subscribe("$queue/tasks", 1)
client.connect("127.0.0.1", int(sys.argv[1]))
client.loop_forever()
