"""Tests SNS and STS with an unmodified boto3, which finds all services through AWS_ENDPOINT_URL.

The argument is "signed" if the broker verifies signatures, and otherwise "open".
"""

import json
import sys
import unittest

import boto3
import botocore
from botocore.config import Config
from botocore.exceptions import ClientError

SIGNED = sys.argv.pop() == "signed"
NO_RETRIES = Config(retries={"total_max_attempts": 1})
sns, sqs, sts = (boto3.client(name, config=NO_RETRIES) for name in ("sns", "sqs", "sts"))
RAW = {"RawMessageDelivery": "true"}


def string(value):
    return {"DataType": "String", "StringValue": value}


def pages(action, key, **parameters):
    return [item for page in sns.get_paginator(action).paginate(**parameters) for item in page[key]]


class Queue:
    def __init__(self, name):
        attributes = {"FifoQueue": "true"} if name.endswith(".fifo") else {}
        self.url = sqs.create_queue(QueueName=name, Attributes=attributes)["QueueUrl"]
        self.arn = self.attribute("QueueArn")

    def attribute(self, name):
        return sqs.get_queue_attributes(QueueUrl=self.url, AttributeNames=[name]).get("Attributes", {}).get(name)

    def subscribe(self, topic, **attributes):
        return sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=self.arn, Attributes=attributes)["SubscriptionArn"]

    def allow(self, topic):
        """Sets the policy that AWS requires for deliveries from a topic, and returns it."""
        policy = {"Version": "2012-10-17", "Statement": [{
            "Effect": "Allow", "Principal": {"Service": "sns.amazonaws.com"}, "Action": "sqs:SendMessage",
            "Resource": self.arn, "Condition": {"ArnLike": {"aws:SourceArn": topic}}}]}
        sqs.set_queue_attributes(QueueUrl=self.url, Attributes={"Policy": json.dumps(policy)})
        return policy

    def drain(self):
        """Returns all messages. It need not wait, because a publish returns only after its copies are stored."""
        messages = []
        while batch := sqs.receive_message(QueueUrl=self.url, MaxNumberOfMessages=10, MessageAttributeNames=["All"],
                                           MessageSystemAttributeNames=["All"]).get("Messages"):
            for m in batch:
                sqs.delete_message(QueueUrl=self.url, ReceiptHandle=m["ReceiptHandle"])
            messages += batch
        return messages

    def bodies(self):
        return sorted(m["Body"] for m in self.drain())


class Test(unittest.TestCase):
    def assert_fails(self, code, call, **parameters):
        with self.assertRaises(ClientError) as caught:
            call(**parameters)
        self.assertEqual(caught.exception.response["Error"]["Code"], code)

    def test_caller_identity(self):
        identity = sts.get_caller_identity()
        self.assertEqual(identity["Account"], "000000000000")
        self.assertRegex(identity["Arn"], "^arn:aws:iam::000000000000:")

    def test_credentials(self):
        unsigned = {"config": Config(signature_version=botocore.UNSIGNED)}
        wrong = {"aws_access_key_id": "test", "aws_secret_access_key": "wrong"}
        for options in (unsigned, wrong):
            for call in (boto3.client("sns", **options).list_topics, boto3.client("sts", **options).get_caller_identity):
                try:
                    response = call()
                except ClientError as e:
                    response = e.response
                self.assertEqual(response["ResponseMetadata"]["HTTPStatusCode"], 403 if SIGNED else 200, response)

    def test_envelope_and_raw(self):
        topic = sns.create_topic(Name="orders")["TopicArn"]
        wrapped, raw = Queue("wrapped"), Queue("raw")
        wrapped.subscribe(topic)
        raw.subscribe(topic, **RAW)
        text = 'Zürich 😀 <a href="x">&+%\r\n'
        attributes = {"city": string("Zürich"), "n": {"DataType": "Number", "StringValue": "1.5"},
                      "blob": {"DataType": "Binary", "BinaryValue": b"\x00\xff"}}
        sent = sns.publish(TopicArn=topic, Message=text, Subject="New order", MessageAttributes=attributes)
        [m] = raw.drain()
        self.assertEqual((m["Body"], m["MessageAttributes"]), (text, attributes))
        [m] = wrapped.drain()
        self.assertNotIn("MessageAttributes", m)
        envelope = json.loads(m["Body"])
        for name in ("Timestamp", "Signature", "SigningCertURL", "UnsubscribeURL"):
            self.assertTrue(envelope.pop(name))
        self.assertEqual(envelope, {
            "Type": "Notification", "MessageId": sent["MessageId"], "TopicArn": topic, "Subject": "New order", "Message": text,
            "SignatureVersion": "1", "MessageAttributes": {
                "city": {"Type": "String", "Value": "Zürich"}, "n": {"Type": "Number", "Value": "1.5"},
                "blob": {"Type": "Binary", "Value": "AP8="}}})
        sns.publish(TargetArn=topic, MessageStructure="json", Message=json.dumps({"default": "other", "sqs": "for queues"}))
        self.assertEqual(raw.bodies(), ["for queues"])

    def test_filters_and_dead_letters(self):
        topic = sns.create_topic(Name="filtered")["TopicArn"]
        europe, large, gone, dead = (Queue(name) for name in ("europe", "large", "gone", "dead"))
        europe.subscribe(topic, FilterPolicy='{"region": [{"prefix": "eu-"}]}', **RAW)
        large.subscribe(topic, FilterPolicy='{"total": [{"numeric": [">", 10]}]}', FilterPolicyScope="MessageBody", **RAW)
        gone.subscribe(topic, RedrivePolicy=json.dumps({"deadLetterTargetArn": dead.arn}), **RAW)
        sqs.delete_queue(QueueUrl=gone.url)
        bodies = ['{"total": 1}', '{"total": 11}']
        for body, region in zip(bodies, ("eu-west", "us-east")):
            sns.publish(TopicArn=topic, Message=body, MessageAttributes={"region": string(region)})
        self.assertEqual((europe.bodies(), large.bodies(), dead.bodies()), (bodies[:1], bodies[1:], sorted(bodies)))

    def test_fifo(self):
        topic = sns.create_topic(Name="ledger.fifo", Attributes={"FifoTopic": "true", "ContentBasedDeduplication": "true"})["TopicArn"]
        queue = Queue("ledger.fifo")
        queue.subscribe(topic)
        a, b, repeated = (sns.publish(TopicArn=topic, Message=text, MessageGroupId="g") for text in "aba")
        self.assertEqual(repeated["MessageId"], a["MessageId"])
        got = [(json.loads(m["Body"]), m["Attributes"]["MessageGroupId"]) for m in queue.drain()]
        self.assertEqual([(e["Message"], e["SequenceNumber"], group) for e, group in got],
                         [("a", a["SequenceNumber"], "g"), ("b", b["SequenceNumber"], "g")])
        self.assert_fails("InvalidParameter", sns.publish, TopicArn=topic, Message="no group")

    def test_tags_and_errors(self):
        topic = sns.create_topic(Name="tagged", Tags=[{"Key": "a", "Value": "1"}])["TopicArn"]
        sns.tag_resource(ResourceArn=topic, Tags=[{"Key": "b", "Value": ""}])
        sns.untag_resource(ResourceArn=topic, TagKeys=["a"])
        self.assertEqual(sns.list_tags_for_resource(ResourceArn=topic)["Tags"], [{"Key": "b", "Value": ""}])
        self.assert_fails("EmptyBatchRequest", sns.publish_batch, TopicArn=topic, PublishBatchRequestEntries=[])
        sns.delete_topic(TopicArn=topic)
        self.assertRaises(sns.exceptions.NotFoundException, sns.publish, TopicArn=topic, Message="m")
        self.assertRaises(sns.exceptions.ResourceNotFoundException, sns.list_tags_for_resource, ResourceArn=topic)

    def test_masstransit_requests(self):
        """MassTransit declares its topology at each start, and publishes only in batches."""
        name = "Shop_Contracts-OrderSubmitted"
        self.assertFalse([t for t in pages("list_topics", "Topics") if t["TopicArn"].endswith(name)])
        topic = sns.create_topic(Name=name, Attributes={}, Tags=[])["TopicArn"]
        self.assertEqual(sns.get_topic_attributes(TopicArn=topic)["Attributes"]["TopicArn"], topic)
        queue = Queue("order-submitted")
        subscription = queue.subscribe(topic, **RAW)
        self.assertEqual(queue.allow(topic), json.loads(queue.attribute("Policy")))
        self.assertEqual(queue.subscribe(topic, **RAW), subscription)

        # After a restart with another filter, it looks for the word "exists", and updates the subscription.
        policy = '{"Content-Type": [{"suffix": "+json"}]}'
        with self.assertRaisesRegex(sns.exceptions.InvalidParameterException, "exists"):
            queue.subscribe(topic, FilterPolicy=policy, **RAW)
        [found] = pages("list_subscriptions_by_topic", "Subscriptions", TopicArn=topic)
        self.assertEqual((found["SubscriptionArn"], found["Endpoint"], found["Protocol"]), (subscription, queue.arn, "sqs"))
        self.assertNotIn("FilterPolicy", sns.get_subscription_attributes(SubscriptionArn=subscription)["Attributes"])
        sns.set_subscription_attributes(SubscriptionArn=subscription, AttributeName="FilterPolicy", AttributeValue=policy)

        entries = [{"Id": str(i), "Message": str(i), "MessageAttributes": {"Content-Type": string(kind)}}
                   for i, kind in enumerate(["application/vnd.masstransit+json"] * 9 + ["text/plain"])]
        result = sns.publish_batch(TopicArn=topic, PublishBatchRequestEntries=entries)
        self.assertEqual(([e["Id"] for e in result["Successful"]], result["Failed"]), (list("0123456789"), []))
        self.assertEqual(queue.bodies(), list("012345678"))
        sns.unsubscribe(SubscriptionArn=subscription)
        sns.delete_topic(TopicArn=topic)
        self.assertNotIn({"TopicArn": topic}, pages("list_topics", "Topics"))

    def test_nservicebus_requests(self):
        """NServiceBus has a topic for each event type, and finds it by reading all pages of ListTopics."""
        topics = [sns.create_topic(Name=f"Sales-Event{i:03}")["TopicArn"] for i in range(101)]
        self.assertEqual([t["TopicArn"] for t in pages("list_topics", "Topics") if ":Sales-" in t["TopicArn"]], topics)
        topic, queue = topics[-1], Queue("Sales")
        subscription = sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=queue.arn, Attributes=RAW,
                                     ReturnSubscriptionArn=True)["SubscriptionArn"]
        queue.allow(topic)
        headers = {"NServiceBus.AmazonSQS.Headers": string('{"NServiceBus.MessageIntent": "Publish"}'), "NServiceBus.MessageId": string("1")}
        sns.publish(TopicArn=topic, Message="a", MessageAttributes=headers)
        sns.publish_batch(TopicArn=topic, PublishBatchRequestEntries=[{"Id": "b", "Message": "b", "MessageAttributes": headers}])
        self.assertEqual({m["Body"]: m["MessageAttributes"] for m in queue.drain()}, {"a": headers, "b": headers})
        [found] = pages("list_subscriptions_by_topic", "Subscriptions", TopicArn=topic)
        self.assertEqual((found["SubscriptionArn"], found["Endpoint"]), (subscription, queue.arn))
        sns.unsubscribe(SubscriptionArn=subscription)
        sns.publish(TopicArn=topic, Message="c")
        self.assertEqual(queue.bodies(), [])


unittest.main()
