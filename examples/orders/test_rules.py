"""The rules, without a broker: `python -m pytest` in this folder."""

from orders import FORGOTTEN, ORDERS, Cancelled, Expire, NotAllowed, Paid, Pay, Placed
from payments import PAYMENTS, TIME_TO_PAY
from stock import STOCK, Received, Release, Reserve, Reserved
from views import VIEW

from moldau.eventstore import Forgotten
from moldau.eventstore.testing import given, stream

PLACED = Placed(customer="c1", email="ann@example.com", sku="tea", quantity=2)
PAID = Paid(reference="p1")
EXPIRED = Cancelled(reason="not paid in time")


def test_only_an_open_order_takes_a_payment() -> None:
    given(ORDERS, PLACED).when(Pay(reference="p1")).then(PAID)
    given(ORDERS, PLACED, EXPIRED).when(Pay(reference="p1")).then_raises(NotAllowed, match="cancelled")


def test_only_an_open_order_expires() -> None:
    given(ORDERS, PLACED).when(Expire()).then(EXPIRED)
    given(ORDERS, PLACED, PAID).when(Expire()).then()


def test_stock_is_not_reserved_twice() -> None:
    scenario = given(STOCK, Received(quantity=3), Reserved(order="order-1", quantity=2))
    scenario.when(Reserve(order="order-2", quantity=2)).then_raises(NotAllowed, match="only 1 in stock")


def test_an_unpaid_order_is_cancelled_and_its_stock_released() -> None:
    scenario = given(PAYMENTS, stream("order-1", PLACED))
    scenario = scenario.when_time_passes(TIME_TO_PAY).then(stream("order-1", Expire()))
    release = Release(order="order-1", quantity=2)
    scenario.when(stream("order-1", EXPIRED)).then(stream("stock-tea", release)).then_finished()


def test_a_payment_ends_the_timeout() -> None:
    given(PAYMENTS, stream("order-1", PLACED, PAID)).when_time_passes(TIME_TO_PAY).then()


def test_the_view_forgets_an_address() -> None:
    scenario = given(VIEW, stream("order-1", PLACED, PAID)).when(Forgotten("c1"))
    assert [row["state"]["email"] for row in scenario.rows(VIEW.table)] == [FORGOTTEN]
