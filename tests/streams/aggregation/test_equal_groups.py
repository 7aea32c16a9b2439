"""Equal values are one group with one key, however they are written and partitioned."""

from datetime import datetime
from decimal import Decimal

import msgspec
import pytest

from moldau.streams import App, TestDriver, col, count, count_distinct


class Point(msgspec.Struct):
    x: float


@pytest.mark.slow
@pytest.mark.parametrize("extra", [{}, {"extra": count_distinct("name")}], ids=["partial", "stored"])
@pytest.mark.parametrize(
    ("kind", "texts", "key"),
    [
        (float, ["-0.0", "0.0", "0"], b"0.0"),
        (float, ['"NaN"', '"NaN"'], b'"NaN"'),
        (list[float], ["[-0.0]", "[0.0]"], b"[0.0]"),
        (Point, ['{"x":-0.0}', '{"x":0}'], b'{"x":0.0}'),
        (Decimal, ['"1.50"', '"1.5"', "1.500"], b"1.5"),
        (datetime, ['"2026-01-01T01:00:00+01:00"', '"2026-01-01T00:00:00Z"'], b"2026-01-01T00:00:00Z"),
        (dict, ["1", "1.0"], b"1.0"),
    ],
)
def test_equal_values_are_one_group(kind, texts, key, extra):
    app = App("app")
    value = dict if kind is dict else msgspec.defstruct("Value", [("name", str), ("v", kind)])
    grouped = app.stream("in", value=value).group_by(v=col("v", float) if kind is dict else "v")
    grouped.aggregate("t", n=count(), **extra).to("out")
    driver = TestDriver(app, partitions=5)
    for partition, text in enumerate(texts):
        driver.send("in", f'{{"name":"a","v":{text}}}'.encode(), partition=partition)
        driver.restart()
    records = driver.read("out")
    assert [(record.key, record.json()["n"]) for record in records] == [(key, n + 1) for n in range(len(texts))]
    assert not any(b"-0.0" in record.value for record in records)
