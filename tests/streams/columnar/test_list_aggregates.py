"""Sums, means and extremes of a list field."""

from decimal import Decimal

import msgspec
import pytest

from moldau.streams import App, TestDriver, col


@pytest.mark.parametrize("kind", [int, float, Decimal])
def test_list_aggregates_ignore_nulls_and_a_sum_never_wraps(kind):
    app = App("lists")
    items = col("items").list
    value = msgspec.defstruct("Items", [("items", list[kind | None] | None)])
    stream = app.stream("in", value=value, errors="skip")
    stream.select(sum=items.sum(), mean=items.mean(), min=items.min(), max=items.max()).to("out")
    driver = TestDriver(app)
    too_large = {int: [[2**62] * 2], float: [], Decimal: [[9 * 10**28] * 4]}[kind]
    for each in ([4, None, 1], [], *too_large, [None], None):
        driver.put("in", {"items": each})
    driver.run()
    found = [[None if cell is None else float(cell) for cell in each.json().values()] for each in driver.read("out")]
    assert found == [[5, 2.5, 1, 4], [0, None, None, None], [0, None, None, None], [None] * 4]
    assert driver.dropped.get("broken", 0) == len(too_large)


def test_a_sum_needs_numbers():
    with pytest.raises(TypeError, match="needs int or float or decimal, not str"):
        App("lists").stream("in", value=str).select(n=col("value").str.split(",").list.sum())
