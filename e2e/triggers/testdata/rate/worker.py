"""Polls with boto3 for batches of 10, and reports each batch to the URL of the test's function, which does the work."""

import json
import sys
import urllib.request

import boto3

queue, function = sys.argv[1:]
sqs = boto3.client("sqs")
while True:
    response = sqs.receive_message(QueueUrl=queue, MaxNumberOfMessages=10, WaitTimeSeconds=20, AttributeNames=["All"])
    if messages := response.get("Messages"):
        urllib.request.urlopen(function, json.dumps({"Records": messages}).encode()).close()
        entries = [{"Id": str(i), "ReceiptHandle": m["ReceiptHandle"]} for i, m in enumerate(messages)]
        sqs.delete_message_batch(QueueUrl=queue, Entries=entries)
