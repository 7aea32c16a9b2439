"""Tests of the stream program. They need no broker, and their clock is simulated."""

from datetime import timedelta

from jobs import Order, app

from moldau.streams import TestDriver

START = 1_700_000_000_000


def test_a_window_has_one_result_for_each_product() -> None:
    driver = TestDriver(app)
    driver.send("orders", Order("tea", 300, at=START))
    driver.send("orders", Order("cake", 450, at=START + 1_000))
    driver.send("orders", Order("tea", 600, at=START + 9_000))
    assert driver.read("sales") == []  # the window is still open
    driver.advance(timedelta(minutes=1))
    results = [record.json() for record in driver.read("sales")]
    assert {row["product"]: (row["orders"], row["cents"]) for row in results} == {"tea": (2, 900), "cake": (1, 450)}


def test_an_invalid_order_goes_to_the_dead_letter_topic() -> None:
    driver = TestDriver(app)
    driver.send("orders", '{"product": "tea"}')
    assert [record.value for record in driver.read("orders-rejected")] == [b'{"product": "tea"}']
