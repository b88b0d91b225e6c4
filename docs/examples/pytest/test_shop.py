import pytest

from shop import STATUSES, Shop


@pytest.fixture
def shop(broker):
    return Shop(broker.sqs, wait_seconds=0)


def test_order_is_sent_with_its_price(broker, shop):
    shop.place_orders({"order-1": 30})
    shop.charge_orders()
    assert broker.messages("orders", history=True) == [{"order": "order-1", "price": 30}]


def test_invalid_order_becomes_a_dead_letter(broker, shop):
    shop.place_orders({"order-1": -5})
    for _ in range(3):
        shop.charge_orders()
        broker.advance("30s")  # the visibility timeout
    shop.charge_orders()  # as on AWS, the next receive moves the message
    [dead] = broker.sqs.receive_message(QueueUrl=shop.dead_url, WaitTimeSeconds=20)["Messages"]
    assert "order-1" in dead["Body"]


def test_duplicate_is_charged_once(broker, shop):
    broker.add_fault("duplicate", queue="orders", count=1)
    shop.place_orders({"order-1": 30})
    shop.charge_orders()
    assert shop.revenue == 30


def test_late_update_is_ignored(broker, shop):
    broker.add_fault("shuffle", queue="updates", count=1)
    shop.report_status("order-1", "shipped")
    shop.report_status("order-1", "delivered")
    shop.track_orders()
    assert shop.status == {"order-1": "delivered"}


def test_refused_batch_entry_is_sent_again(broker, shop):
    broker.add_fault("refuse", queue="orders", count=1)
    shop.place_orders({"order-1": 30, "order-2": 12})
    shop.charge_orders()
    assert shop.revenue == 42


def test_lost_response_causes_one_refund(broker, shop):
    broker.add_fault("lose-response", queue="refunds*", count=1)
    shop.request_refund("order-1")
    assert broker.messages(shop.refunds_url.rpartition("/")[2]) == [{"order": "order-1"}]


def test_chaos(chaotic_broker):
    shop = Shop(chaotic_broker.sqs, wait_seconds=0)
    prices = {f"order-{n}": n for n in range(1, 11)}
    shop.place_orders(prices)
    for status in STATUSES:
        shop.report_status("order-1", status)
    shop.request_refund("order-2")

    shop.charge_orders()
    shop.track_orders()

    assert shop.revenue == sum(prices.values())
    assert shop.status == {"order-1": "delivered"}
    assert chaotic_broker.messages("refunds.fifo") == [{"order": "order-2"}]
