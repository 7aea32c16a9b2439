"""The options that select SQL's rules give the same results in every kind of table."""

from datetime import timedelta

import msgspec
import polars as pl
import pytest

from moldau.streams import App, TestDriver, collect, count, count_distinct, hopping, max, quantile, session, sum
from moldau.streams.aggregation.partial.partial_aggregates import Aggregator
from moldau.streams.aggregation.partial.spilled_rows import group_order
from moldau.streams.columnar.keys import group_key, group_keys, plain_key
from tests.support.scale import only_in_prove
from tests.support.window_keys import group_of

pytestmark = pytest.mark.slow

SECOND = timedelta(seconds=1)
KEYS = {None: rb"\N", "": b"", r"\N": rb"\\N", r"\\N": rb"\\\N", "null": b"null"}  # in ascending order
ENGINES = pytest.mark.parametrize("extra", [{}, {"extra": count_distinct("name")}], ids=["partial", "stored"])


class Row(msgspec.Struct):
    name: str | None = None
    number: int | None = None
    share: float | None = None


def rows_of(app):
    return app.stream("in", value=Row)


def test_null_has_a_key_that_no_text_has():
    assert group_keys(pl.DataFrame({"name": list(KEYS)}), nulls=True).to_list() == list(KEYS.values())
    assert [group_key([name], nulls=True) for name in KEYS] == list(KEYS.values())
    assert list(map(plain_key, KEYS.values())) == [None if name is None else name.encode() for name in KEYS]
    pairs = pl.DataFrame({"name": ["a", None, "b"] * 30, "number": [None, 1, 2] * 30})
    assert group_keys(pairs, nulls=True).to_list() == [b'["a",null]', b"[null,1]", b'["b",2]'] * 30


def test_the_order_of_null_groups_on_disk_stays_the_same():
    table = rows_of(App("app")).group_by("name").with_nulls().aggregate("t", n=count())
    assert group_order(pl.DataFrame({"name": [None, "a"]}), Aggregator(table._step.what)) == [b"\0", b"\1a\0\0"]


@ENGINES
@pytest.mark.parametrize("window", [hopping(2 * SECOND, SECOND), session(SECOND), *only_in_prove(None)], ids=repr)
def test_null_groups_are_restored_spilled_and_queried(window, extra):
    app = App("app")
    grouped = rows_of(app).group_by("name").with_nulls()
    (grouped.window(window) if window else grouped).aggregate("t", n=count(), **extra).to("out")
    driver = TestDriver(app, partitions=2, now_ms=0, memory_bytes=1)
    for partition in range(2):
        driver.restart()
        for name in KEYS:
            driver.put("in", Row(name), at=5000, partition=partition)
        driver.run()
    view = app.view("t")
    assert [view.get(name)["n"] for name in KEYS] == [2] * len(KEYS)
    assert [row["name"] for row in view.rows(start=(None,), first=2)] == [None, ""]
    assert [row["name"] for row in view.rows(start="")] == list(KEYS)[1:]
    driver.advance(60 * SECOND)
    key_of = group_of if window else bytes
    results = {key_of(record.key): (record.json()["name"], record.json()["n"]) for record in driver.read("out")}
    assert results == {name if window else key: (name, 2) for name, key in KEYS.items()}
    driver.close()


def test_large_and_small_batches_send_a_null_group_to_one_partition():
    app = App("app")
    table = rows_of(app).group_by("name", "number").with_nulls().aggregate("t", n=count(), names=count("name"))
    table.group_all().aggregate("all", groups=count(), n=sum("n"), names=sum("names")).to("out")
    driver = TestDriver(app, partitions=2)
    for size in 9000, 20:
        for number in range(size):
            driver.put("in", Row("a" if number % 2 else None, number or None), partition=0)
        driver.run()
    assert driver.read("out")[-1].json() == {"group": "all", "groups": 9000, "n": 9020, "names": 4510}


@ENGINES
def test_a_total_has_one_row_before_its_first_record(extra):
    app = App("app")
    total = sum("number", null_if_empty=True)
    rows_of(app).group_all(initial_row=True).aggregate("t", n=count(), total=total, **extra).to("out")
    driver = TestDriver(app, partitions=3)
    driver.run()
    driver.restart()
    driver.run()
    driver.send("in", Row())
    driver.send("in", Row(number=0))
    results = [(record.json()["n"], record.json()["total"]) for record in driver.read("out")]
    assert results == [(0, None), (1, None), (2, 0)]


@pytest.mark.parametrize("extra", [{}, {"extra": quantile("share", 1, nan_is_largest=True)}], ids=["partial", "stored"])
def test_nan_can_be_the_largest_value(extra):
    app = App("app")
    rows_of(app).group_all().aggregate("t", usual=max("share"), sql=max("share", nan_is_largest=True), **extra).to(
        "out"
    )
    driver = TestDriver(app)
    driver.put("in", Row(share=1.0))
    driver.send("in", b'{"share": "NaN"}')
    driver.send("in", Row(share=2.0))
    assert driver.read("out")[-1].json() == {"group": "all", "usual": 2.0, "sql": "NaN", **dict.fromkeys(extra, "NaN")}


def test_collect_sorts_by_another_field():
    app = App("app")
    rows_of(app).group_all().aggregate("t", names=collect("name", by="number")).to("out")
    driver = TestDriver(app)
    for row in Row("a", 2), Row("b", -1), Row("c"):
        driver.send("in", row)
    assert driver.read("out")[-1].json()["names"] == ["b", "a"]


def test_options_that_do_not_apply_are_rejected():
    rows = rows_of(App("app"))
    with pytest.raises(ValueError, match="grouped by key"):
        rows.group_by_key().with_nulls()
    with pytest.raises(ValueError, match="cannot use with_nulls"):
        rows.group_by("name").with_nulls().process("p", lambda _value, _context: None)
    with pytest.raises(ValueError, match="initial_row"):
        rows.group_all(initial_row=True).aggregate("t", n=count(), ttl=SECOND)
