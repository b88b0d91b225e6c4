"""Checks that the values that SQS and SNS generate have the alphabet of AWS's, and are no longer."""

import json
import re
from http.server import BaseHTTPRequestHandler, HTTPServer

import boto3

UUID = r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"
BASE64 = r"(?=.{4,1024}$)([A-Za-z0-9+/]{4})*([A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?"
SEQUENCE = r"\d{20}"
sqs, sns = boto3.client("sqs"), boto3.client("sns")


def check(values, **patterns):
    for name, pattern in patterns.items():
        assert re.fullmatch(pattern, values[name]), f"{name} is {values[name]}, want {pattern}"
    if "ResponseMetadata" in values:
        check(values["ResponseMetadata"], RequestId=UUID)


dead = "arn:aws:sqs:us-east-1:000000000000:dead.fifo"
fifo = {"FifoQueue": "true", "ContentBasedDeduplication": "true"}
sqs.create_queue(QueueName="dead.fifo", Attributes=fifo)
fifo["RedrivePolicy"] = json.dumps({"deadLetterTargetArn": dead, "maxReceiveCount": 1})
for name in "ab.fifo", "cd.fifo":
    url = sqs.create_queue(QueueName=name, Attributes=fifo)["QueueUrl"]
check(sqs.list_queues(MaxResults=1), NextToken=BASE64)
check(sqs.list_dead_letter_source_queues(QueueUrl="dead.fifo", MaxResults=1), NextToken=BASE64)
check(sqs.start_message_move_task(SourceArn=dead), TaskHandle=BASE64)
check(sqs.send_message(QueueUrl=url, MessageBody="x", MessageGroupId="g"), MessageId=UUID, SequenceNumber=SEQUENCE)
[message] = sqs.receive_message(QueueUrl=url, AttributeNames=["All"])["Messages"]
check(message, MessageId=UUID, ReceiptHandle=BASE64, MD5OfBody="[0-9a-f]{32}")
check(message["Attributes"], SequenceNumber=SEQUENCE, MessageDeduplicationId="[0-9a-f]{64}", SenderId=r"\d{12}")

topic = sns.create_topic(Name="t.fifo", Attributes={"FifoTopic": "true"})["TopicArn"]
check(sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=dead), SubscriptionArn=topic + ":" + UUID)
check(sns.publish(TopicArn=topic, Message="x", MessageGroupId="g", MessageDeduplicationId="1"),
      MessageId=UUID, SequenceNumber=SEQUENCE)
for i in range(100):
    topic = sns.create_topic(Name=f"t{i}")["TopicArn"]
check(sns.list_topics(), NextToken=BASE64)


class Endpoint(BaseHTTPRequestHandler):
    def do_POST(self):
        self.server.posted = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response(200)
        self.end_headers()


server = HTTPServer(("127.0.0.1", 0), Endpoint)
sns.subscribe(TopicArn=topic, Protocol="http", Endpoint=f"http://127.0.0.1:{server.server_port}/")
server.handle_request()
check(server.posted, MessageId=UUID, Token="[0-9a-f]{64,256}", Signature="[A-Za-z0-9+/]{342}==",
      SigningCertURL=r".*/SimpleNotificationService-[0-9a-f]{32}\.pem")
