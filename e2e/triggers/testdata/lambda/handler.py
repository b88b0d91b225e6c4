"""Ordinary Lambda functions for SQS events. The body of a message says what they do."""

import hashlib
import os
import time

import boto3
from aws_lambda_powertools.utilities.batch import (
    BatchProcessor,
    EventType,
    SqsFifoPartialProcessor,
    process_partial_response,
)
from aws_lambda_powertools.utilities.parser import event_parser
from aws_lambda_powertools.utilities.parser.models import SqsModel, SqsRecordModel


@event_parser(model=SqsModel)
def plain(event: SqsModel, context):
    body = event.Records[0].body
    if body == "raise":
        raise ValueError("on purpose")
    if body == "sleep":
        time.sleep(3600)
    if body == "exit":
        os._exit(1)
    return {"nothing": None, "string": "done", "object": {"statusCode": 500}, "not JSON": object()}[body]


def queue_of(record):
    sqs = boto3.client("sqs")
    return sqs, sqs.get_queue_url(QueueName=record.eventSourceARN.split(":")[-1])["QueueUrl"]


def handle_record(record: SqsRecordModel):
    assert record.md5OfBody == hashlib.md5(record.body.encode()).hexdigest()
    if record.body == "bad":
        raise ValueError("on purpose")
    if record.body == "attributes":
        assert record.messageAttributes["text"].stringValue == "grün"
        assert record.messageAttributes["binary"].binaryValue == "AP8="
    if record.body == "delete and fail":
        sqs, url = queue_of(record)
        sqs.delete_message(QueueUrl=url, ReceiptHandle=record.receiptHandle)
        raise ValueError("after the deletion")
    if record.body == "extend":
        sqs, url = queue_of(record)
        sqs.change_message_visibility(QueueUrl=url, ReceiptHandle=record.receiptHandle, VisibilityTimeout=600)
    if record.body == "change and fail":
        sqs, url = queue_of(record)
        sqs.change_message_visibility(QueueUrl=url, ReceiptHandle=record.receiptHandle, VisibilityTimeout=600)
        raise ValueError("after the change")


def batch(event, context):
    processor = BatchProcessor(event_type=EventType.SQS, model=SqsRecordModel)
    return process_partial_response(event, handle_record, processor, context)


def fifo(event, context):
    processor = SqsFifoPartialProcessor(model=SqsRecordModel, skip_group_on_error=True)
    return process_partial_response(event, handle_record, processor, context)
