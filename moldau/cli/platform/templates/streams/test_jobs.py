"""Tests of the stream program. They need no broker, and their clock is simulated."""

import os
import tomllib
from datetime import timedelta
from pathlib import Path

from jobs import Order, app

from moldau.streams import TestDriver

START = 1_700_000_000_000

# A TestDriver does not read the platform file, so give it the project's defaults.
os.environ["MOLDAU_DEFAULTS"] = tomllib.loads(Path(__file__).with_name("platform.toml").read_text("utf-8"))["defaults"]


def test_a_window_has_one_result_for_each_product() -> None:
    driver = TestDriver(app)
    driver.send("orders", Order("tea", 300, at=START))
    driver.send("orders", Order("cake", 450, at=START + 1_000))
    driver.send("orders", Order("tea", 600, at=START + 9_000))
    assert driver.read("sales") == []  # the window is still open
    driver.advance(timedelta(minutes=1))
    results = [record.json() for record in driver.read("sales")]
    assert {row["product"]: (row["orders"], row["cents"]) for row in results} == {"tea": (2, 900), "cake": (1, 450)}
    driver.send("orders", Order("cake", 450, at=START + 60_000))
    driver.send("orders", Order("tea", 300, at=START + 2_000))  # a late order revises its window
    assert [record.json()["orders"] for record in driver.read("sales")] == [3]


def test_an_invalid_order_goes_to_the_dead_letter_topic() -> None:
    driver = TestDriver(app)
    driver.send("orders", '{"product": "tea"}')
    assert [record.value for record in driver.read("orders-rejected")] == [b'{"product": "tea"}']
