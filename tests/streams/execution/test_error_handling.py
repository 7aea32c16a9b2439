"""A record that fails is named by its offset, counted once, and takes no other record with it."""

from __future__ import annotations

import math
from collections.abc import Callable
from datetime import timedelta
from functools import partial
from typing import Any

import msgspec
import pytest

from moldau.streams import App, StateMismatch, Stream, TaskFailed, TestDriver, col, count, sum, tumbling


class Row(msgspec.Struct, rename="camel"):
    row_size: int
    at: int | None = 5
    tags: list[str] = []


class Label(msgspec.Struct, rename="camel"):
    label_text: str


def add(first: Row, second: Row) -> Row:
    first.row_size += second.row_size // second.row_size
    return first


def invert(row: Any) -> Row:
    return Row(1 // row.row_size)


def joined(app: App, rows: Stream) -> Stream:
    return rows.join(app.table("labels", value=Label), how="left").map(invert)


CASES: dict[str, tuple[Callable[[App, Stream], Stream], Row, bytes]] = {
    "no timestamp": (lambda _, rows: rows, Row(1, None), b"k"),
    "negative timestamp": (lambda _, rows: rows, Row(1, -5000), b"k"),
    "huge timestamp": (lambda _, rows: rows, Row(1, 1 << 63), b"k"),
    "binary key": (lambda _, rows: rows, Row(1), b"\xc8"),
    "map": (lambda _, rows: rows.map(invert), Row(0), b"k"),
    "flat_map": (lambda _, rows: rows.flat_map(lambda row: map(invert, [row]), value=Row), Row(0), b"k"),
    "filter": (lambda _, rows: rows.filter(invert), Row(0), b"k"),
    "expression": (lambda _, rows: rows.filter(col("row_size") * 4 > 0), Row(1 << 62), b"k"),
    "after a join": (joined, Row(0), b"k"),
    "reduce": (lambda _, rows: rows, Row(0), b"k"),
}


@pytest.mark.parametrize("case", CASES)
def test_each_kind_of_record_failure_follows_the_error_policy(case: str) -> None:
    steps, bad, key = CASES[case]

    def driver(**errors: Any) -> TestDriver:
        app = App("test")
        groups = steps(app, app.stream("in", value=Row, timestamp="at", **errors)).group_by_key()
        (groups.reduce("t", add) if case == "reduce" else groups.aggregate("t", rowSize=count())).to("out")
        found = TestDriver(app)
        for offset in range(5):
            found.put("in", bad if offset == 2 else Row(1), key=key if offset == 2 else b"k")
        return found

    with pytest.raises(TaskFailed, match="in-0, offset 2: "):
        driver().run()
    tolerant = driver(dead_letters="dead")
    tolerant.run()
    assert [dict(each.headers)["__streams.errors.offset"] for each in tolerant.read("dead")] == ["2"]
    assert (tolerant.read("out")[-1].json()["rowSize"], tolerant.dropped) == (4, {"broken": 1})


@pytest.mark.parametrize("sign", [1, -1])
@pytest.mark.parametrize("repartitioned", [False, True])
def test_a_record_that_overflows_a_stored_sum_fails_alone(repartitioned: bool, sign: int) -> None:
    app = App("test")
    rows = app.stream("in", value=Row, dead_letters="dead")
    (rows.group_by("at") if repartitioned else rows.group_by_key()).aggregate("t", total=sum("row_size")).to("out")
    driver = TestDriver(app)
    driver.send("in", Row(sign * 100), key="k")
    for size in (1, (1 << 63) - 10, 2):
        driver.put("in", Row(sign * size), key="k")
    driver.run()
    (headers,) = (dict(each.headers) for each in driver.read("dead"))
    assert headers["__streams.errors.offset"] == "2"
    assert headers["__streams.errors.message"] == (
        "a sum of table t overflows 64 bits; a decimal holds up to 38 digits, as in SQL's sum(x::DECIMAL(38, 0))"
    )
    assert (driver.read("out")[-1].json()["total"], driver.dropped) == (sign * 103, {"broken": 1})


def test_a_dead_letter_never_goes_back_into_its_own_stream() -> None:
    app = App("test")
    app.stream("in", value=Row, dead_letters="in").to("out")
    driver = TestDriver(app)
    driver.put("in", "not JSON")
    with pytest.raises(TaskFailed, match=r"in-0, offset 0: .*must differ from the stream's own topic"):
        driver._feed("in", {0: driver.read("in")})  # once: `run` would never end without the check


@pytest.mark.old_defaults
def test_a_record_counts_once_whatever_is_made_of_it() -> None:
    app = App("test")
    words = app.stream("in", value=str).flat_map(str.split, value=str).group_by("value")
    for name in "ab":
        words.window(tumbling(timedelta(seconds=1))).aggregate(name, n=count())
    driver = TestDriver(app)
    driver.send("in", "x", at=5000)
    driver.send("in", "x y z", at=1)
    assert driver.dropped == {"late": 1}


def test_branches_do_not_see_each_others_mutations() -> None:
    app = App("test")
    rows = app.stream("in", value=Row)
    rows.filter(lambda row: row.tags.append("seen"))
    rows.group_by_key().reduce("t", add)
    rows.to("out")
    driver = TestDriver(app)
    driver.put("in", Row(1), key="k")
    driver.send("in", Row(1), key="k")
    assert [each.json() for each in driver.read("out")] == [{"rowSize": 1, "at": 5, "tags": []}] * 2


def test_a_join_keeps_field_names_and_an_inner_one_counts_what_it_drops() -> None:
    app = App("test")
    app.stream("in", value=Row).join(app.table("labels", value=Label), prefix="x_").to("out")
    driver = TestDriver(app)
    driver.send("labels", Label("a"), key="k")
    for key in ("k", "other", None):
        driver.send("in", Row(1), key=key)
    assert [list(each.json()) for each in driver.read("out")] == [["rowSize", "at", "tags", "x_labelText"]]
    assert driver.dropped == {"unmatched": 1, "null-key": 1}


@pytest.mark.parametrize(("number", "text"), [(math.nan, "NaN"), (math.inf, "Infinity"), (-math.inf, "-Infinity")])
def test_nan_and_infinity_survive_a_restart(number: float, text: str) -> None:
    app = App("test")
    numbers = app.stream("in", value=str).map(float, value=float).group_by_key()
    numbers.aggregate("summed", total=sum("value")).to("summed")
    numbers.reduce("reduced", lambda a, b: a + b).to("reduced")
    driver = TestDriver(app)
    for value in (number, 1.0):
        driver.send("in", str(value), key="k")
        driver.restart()
    assert driver.read("summed")[-1].json()["total"] == driver.read("reduced")[-1].json() == text


def test_another_type_of_a_reduce_stops_with_the_reset_hint() -> None:
    apps = [App("test"), App("test")]
    for app, fields in zip(apps, ("a", "ab"), strict=True):
        value = msgspec.defstruct("Value", [(name, int) for name in fields])
        app.stream("in", value=value, errors="skip").group_by_key().reduce("t", lambda _, b: b)
    driver = TestDriver(apps[0])
    driver.send("in", {"a": 1}, key="k")
    driver._plan = apps[1].plan()
    with pytest.raises(StateMismatch, match=r"missing required field `b`.*streams reset"):
        driver.restart()


def test_async_functions_that_would_not_be_awaited_are_rejected() -> None:
    async def fetch(row: Row) -> Row:
        return row

    rows = App("test").stream("in", value=Row)
    for step in (rows.group_by_key().reduce, rows.group_by_key().process):
        with pytest.raises(TypeError, match="async def"):
            step("t", partial(fetch))
    app = App("test")
    app.stream("in", value=Row).filter(lambda row: fetch(row))
    with pytest.raises(TaskFailed, match="returned a coroutine"):
        TestDriver(app).send("in", Row(1))
