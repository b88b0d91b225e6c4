"""A device that publishes each line of its input to up/NAME, and prints the messages on down/NAME.

usage: mqtt_device.py PORT NAME 3.1|3.1.1 QOS
"""

import sys

import paho.mqtt.client as mqtt

port, name, version, qos = sys.argv[1:]
client = mqtt.Client(client_id=name, protocol={"3.1": mqtt.MQTTv31, "3.1.1": mqtt.MQTTv311}[version])
client.on_connect = lambda *_: client.subscribe("down/" + name, int(qos))
client.on_subscribe = lambda *_: print("connected", flush=True)
client.on_message = lambda _client, _data, m: print(m.payload.decode(), flush=True)
client.connect("127.0.0.1", int(port), keepalive=5)
client.loop_start()
for line in sys.stdin:
    client.publish("up/" + name, line.strip(), int(qos))
