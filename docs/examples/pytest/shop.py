"""An example of application code that is tested against a broker. It uses only boto3."""

import json
import logging
import time
from collections.abc import Callable
from itertools import batched
from typing import Any

from botocore.client import BaseClient
from botocore.exceptions import ClientError

type Event = dict[str, Any]

STATUSES = ("placed", "packed", "shipped", "delivered")
MAX_BATCH = 10  # the limit of SQS
RETRY_SECONDS = 0.1

log = logging.getLogger(__name__)


class Shop:
    """Charges orders, tracks their status and requests refunds. Its attributes stand for a database."""

    def __init__(self, sqs: BaseClient, wait_seconds: int = 20) -> None:
        self.sqs = sqs
        self.wait_seconds = wait_seconds
        self.revenue = 0
        self.charged: set[str] = set()
        self.status: dict[str, str] = {}

        self.dead_url = self.create_queue("orders-dead")
        arn = sqs.get_queue_attributes(QueueUrl=self.dead_url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
        redrive = json.dumps({"deadLetterTargetArn": arn, "maxReceiveCount": 3})
        self.orders_url = self.create_queue("orders", VisibilityTimeout="30", RedrivePolicy=redrive)
        self.updates_url = self.create_queue("updates")
        self.refunds_url = self.create_queue("refunds.fifo", FifoQueue="true")

    def create_queue(self, name: str, **attributes: str) -> str:
        return self.sqs.create_queue(QueueName=name, Attributes=attributes)["QueueUrl"]

    def place_orders(self, prices: dict[str, int]) -> None:
        entries = [
            {"Id": order, "MessageBody": json.dumps({"order": order, "price": price})}
            for order, price in prices.items()
        ]
        for batch in batched(entries, MAX_BATCH):
            self.send_batch(list(batch))

    def send_batch(self, entries: list[dict[str, str]]) -> None:
        # A batch request succeeds even if some entries fail, and the SDK does not retry those.
        while True:
            response = retry(self.sqs.send_message_batch, QueueUrl=self.orders_url, Entries=entries)
            failed = {failure["Id"]: failure for failure in response.get("Failed", [])}
            if not failed:
                return
            if any(failure["SenderFault"] for failure in failed.values()):
                raise ValueError(f"invalid orders: {failed}")
            entries = [entry for entry in entries if entry["Id"] in failed]
            time.sleep(RETRY_SECONDS)

    def charge_orders(self) -> None:
        self.drain(self.orders_url, self.charge)

    def charge(self, event: Event) -> None:
        if event["price"] <= 0:
            raise ValueError(f"invalid price {event['price']}")
        if event["order"] in self.charged:  # a message can arrive twice
            return
        self.charged.add(event["order"])
        self.revenue += event["price"]

    def report_status(self, order: str, status: str) -> None:
        body = json.dumps({"order": order, "status": status})
        retry(self.sqs.send_message, QueueUrl=self.updates_url, MessageBody=body)

    def track_orders(self) -> None:
        self.drain(self.updates_url, self.track)

    def track(self, event: Event) -> None:
        # A standard queue can deliver an earlier status after a later one.
        known = self.status.get(event["order"], STATUSES[0])
        self.status[event["order"]] = max(known, event["status"], key=STATUSES.index)

    def request_refund(self, order: str) -> None:
        # A send that fails may have been stored. The deduplication ID makes it safe to repeat.
        retry(
            self.sqs.send_message,
            QueueUrl=self.refunds_url,
            MessageBody=json.dumps({"order": order}),
            MessageGroupId=order,
            MessageDeduplicationId=order,
        )

    def drain(self, url: str, handle: Callable[[Event], None]) -> None:
        """Handles messages until none is available. One that fails returns after the visibility timeout."""
        options = {"QueueUrl": url, "MaxNumberOfMessages": MAX_BATCH, "WaitTimeSeconds": self.wait_seconds}
        while messages := self.sqs.receive_message(**options).get("Messages"):
            for message in messages:
                try:
                    handle(json.loads(message["Body"]))
                except Exception:
                    log.exception("cannot handle message %s", message["MessageId"])
                else:
                    self.sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])


def retry(send: Callable[..., dict[str, Any]], **request: Any) -> dict[str, Any]:
    """Repeats a send that is still throttled or failing after the SDK's own few attempts."""
    while True:
        try:
            return send(**request)
        except ClientError as error:
            throttled = "Throttl" in error.response["Error"]["Code"]
            if not throttled and error.response["ResponseMetadata"]["HTTPStatusCode"] < 500:
                raise
        time.sleep(RETRY_SECONDS)
