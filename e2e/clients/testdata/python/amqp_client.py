"""Tests the broker with Qpid Proton. The argument is the broker's HOST:PORT."""

import sys
import unittest
import uuid

import proton
from proton import Message
from proton.reactor import Copy, Selector
from proton.utils import BlockingConnection, LinkDetached

ADDRESS = sys.argv.pop()
TIMEOUT = 60  # in seconds; it only guards against hangs


class Test(unittest.TestCase):
    def setUp(self):
        self.queue = self._testMethodName
        self.connection = BlockingConnection(ADDRESS, timeout=TIMEOUT)
        self.addCleanup(self.connection.close)
        self.send = self.connection.create_sender(self.queue).send

    def receiver(self, name="r", **options):
        return self.connection.create_receiver(self.queue, name=name, **options)

    def expect(self, receiver, body):
        message = receiver.receive()
        self.assertEqual((type(message.body), message.body), (type(body), body))
        receiver.accept()
        return message

    def test_types(self):
        values = [
            None, True, "é", b"\x00\xff", 1.5, 2**40, uuid.uuid4(), proton.byte(-1), proton.short(-2), proton.int32(-3),
            proton.ubyte(1), proton.ushort(2), proton.uint(3), proton.ulong(2**64 - 1), proton.float32(0.5),
            proton.char("x"), proton.symbol("s"), proton.timestamp(10**12), proton.decimal64(5),
        ]
        properties = {f"p{i}": value for i, value in enumerate(values)}
        receiver = self.receiver()
        for body in values + [[1, ["a"]], {"k": {"n": 1}}]:
            self.send(Message(body=body, properties=properties))
            self.assertEqual(
                {name: (type(value), value) for name, value in self.expect(receiver, body).properties.items()},
                {name: (type(value), value) for name, value in properties.items()},
            )

    def test_selector_and_browser(self):
        for color in "red", "blue":
            self.send(Message(body=color, properties={"color": color}))
        self.expect(self.receiver("browser", options=Copy()), "red")
        self.expect(self.receiver("selector", options=Selector("color = 'blue'")), "blue")
        self.expect(self.receiver(), "red")

    def test_request_reply(self):
        replies = self.connection.create_receiver(None, dynamic=True)
        self.send(Message(body="ping", id=uuid.UUID(int=1), reply_to=replies.remote_source.address))
        request = self.expect(self.receiver(), "ping")
        self.connection.create_sender(None).send(Message(body="pong", address=request.reply_to, correlation_id=request.id))
        self.assertEqual(self.expect(replies, "pong").correlation_id, uuid.UUID(int=1))

    def test_drain(self):
        for body in "a", "b":
            self.send(Message(body=body))
        receiver = self.receiver(credit=0)
        receiver.link.drain(10)
        self.connection.wait(lambda: not receiver.link.draining() and receiver.fetcher.has_message == 2)
        self.assertEqual(receiver.link.credit, 0)

    def test_reject(self):
        self.send(Message(body="poison"))
        receiver = self.receiver()
        receiver.receive()
        receiver.reject()
        dead = self.expect(self.connection.create_receiver("ActiveMQ.DLQ"), "poison")
        self.assertEqual(dead.annotations["x-opt-ORIG-QUEUE"], self.queue)

    def test_refused_link(self):
        with self.assertRaises(LinkDetached) as refusal:
            self.connection.create_sender("/exchanges/custom/key")
        self.assertEqual(refusal.exception.condition, "amqp:not-implemented")
        self.send(Message(body="the connection still works"))


unittest.main()
