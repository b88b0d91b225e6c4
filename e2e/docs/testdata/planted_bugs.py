"""Plants four common bugs in the pytest example. Run it with that example on PYTHONPATH, and with "-p conftest"."""

import json

import pytest

import test_shop
from shop import Shop


class AssumesOrder(Shop):
    def track(self, event):
        self.status[event["order"]] = event["status"]


class IsNotIdempotent(Shop):
    def charge(self, event):
        self.revenue += event["price"]


class IgnoresFailedEntries(Shop):
    def send_batch(self, entries):
        self.sqs.send_message_batch(QueueUrl=self.orders_url, Entries=entries)


class ResendsWithoutDeduplication(Shop):
    def request_refund(self, order):
        self.refunds_url = self.create_queue("refunds")
        self.sqs.send_message(QueueUrl=self.refunds_url, MessageBody=json.dumps({"order": order}))


bugs = pytest.mark.parametrize(
    ("faulty_shop", "check"),
    [
        (AssumesOrder, test_shop.test_late_update_is_ignored),
        (IsNotIdempotent, test_shop.test_duplicate_is_charged_once),
        (IgnoresFailedEntries, test_shop.test_refused_batch_entry_is_sent_again),
        (ResendsWithoutDeduplication, test_shop.test_lost_response_causes_one_refund),
    ],
)


@bugs
def test_bug_passes_without_faults(broker, monkeypatch, faulty_shop, check):
    monkeypatch.setattr(broker, "add_fault", lambda kind, **rule: None)
    check(broker, faulty_shop(broker.sqs, wait_seconds=0))


@bugs
def test_bug_fails_under_its_fault(broker, faulty_shop, check):
    with pytest.raises(AssertionError):
        check(broker, faulty_shop(broker.sqs, wait_seconds=0))
