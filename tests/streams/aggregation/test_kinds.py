"""The declarations of the kinds of aggregates."""

import msgspec
import pytest

from moldau.streams import Aggregate, App, TestDriver, col, running
from moldau.streams.dsl.aggregate_kinds import KINDS


class Item(msgspec.Struct):
    price: int


def test_an_unknown_kind_is_rejected():
    with pytest.raises(ValueError, match="'median' is not a kind of aggregate"):
        Aggregate("median", col("price"))


def test_a_declaration_is_enough_for_streams_tables_and_window_functions(monkeypatch):
    monkeypatch.setitem(KINDS, "peak", KINDS["max"])
    peak = Aggregate("peak", col("price"))
    app = App("app")
    items = app.table("items", value=Item)
    app.stream("sales", value=Item).group_all().aggregate("stream", peak=peak).to("stream")
    items.group_all().aggregate("table", peak=peak).to("table")
    items.over("over", {"peak": running(peak)}, order_by="price").filter(col("price") == 7).to("over")
    driver = TestDriver(app)
    for price in 3, 7, 5:
        driver.put("sales", Item(price))
        driver.put("items", Item(price), key=str(price))
    driver.run()
    assert [driver.read(topic)[-1].json()["peak"] for topic in ("stream", "table", "over")] == [7, 7, 7]
