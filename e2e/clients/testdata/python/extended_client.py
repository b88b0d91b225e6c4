"""Sends, receives and deletes 1,000 messages with AWS's extended client, which embeds S3 keys in receipt handles."""

import sys

import boto3
import sqs_extended_client  # extends boto3's clients

COUNT = 1000
sqs = boto3.client("sqs")
sqs.s3_client = boto3.client("s3", endpoint_url=sys.argv[1])
sqs.large_payload_support = "bucket"
sqs.always_through_s3 = True

url = sqs.create_queue(QueueName="large")["QueueUrl"]
for i in range(COUNT):
    body = "x" * 3_000_000 if i == 0 else str(i)
    sqs.send_message(QueueUrl=url, MessageBody=body)
    [message] = sqs.receive_message(QueueUrl=url)["Messages"]
    assert message["Body"] == body and "s3BucketName" in message["ReceiptHandle"]
    sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])

left = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])["Attributes"]
assert left["ApproximateNumberOfMessages"] == left["ApproximateNumberOfMessagesNotVisible"] == "0", left
print(f"deleted {COUNT} messages")
