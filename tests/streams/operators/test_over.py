"""`Stream.over`: time, state and errors. The SQL tests compare its functions with DuckDB."""

import math
import random
from collections import Counter
from contextlib import closing
from datetime import timedelta
from pathlib import Path

import msgspec
import pytest

from moldau import streams
from moldau.streams import App, Frame, StateMismatch, TestDriver, ascending, col, descending, lag, rank, running
from moldau.streams.operators.over import candidates
from tests.support.scale import only_in_prove

SECOND = timedelta(seconds=1)
MINUTE = timedelta(minutes=1)
BY_TIME = {"order_by": streams.record_timestamp()}
TOTAL = {"x": running(streams.sum("price"))}


class Bid(msgspec.Struct):
    price: float | None
    item: str | None = "a"


def program(columns, value=Bid, **options):
    app = App("shop")
    app.stream("bids", value=value, errors="skip").over("step", columns, **options).to("out")
    return app


def results(driver):
    """The timestamp and the column of each new record. A retraction has a minus sign."""
    records = driver.read("out")
    return [
        (each.timestamp * (-1 if "moldau.retraction" in dict(each.headers) else 1), each.json()["x"])
        for each in records
    ]


def table(driver, topic="out"):
    newest = {record.key: record for record in driver.read(topic)}
    return [record.json() for _, record in sorted(newest.items()) if record.value]


def state(driver):
    entries = {record.key: record.value for record in driver.read("shop-step-changelog")}
    return {key: value for key, value in entries.items() if value is not None and key.startswith(b"k")}


@pytest.mark.old_defaults
def test_rows_are_sorted_within_the_grace_period_and_later_ones_are_counted():
    driver = TestDriver(program(TOTAL, grace=SECOND, **BY_TIME), now_ms=10_000)
    for price, time in (1, 2000), (2, 1000), (4, 999), (8, 5000):
        driver.send("bids", Bid(price), at=time)
    assert results(driver) == [(1000, 2), (2000, 3)]
    assert driver.dropped == {"late": 1}


@pytest.mark.parametrize(
    ("revise_for", "corrections", "dropped"),
    [(60 * MINUTE, [(-2000, 1), (1500, 2), (2000, 3)], {}), (SECOND, [], {"expired": 1})],
)
@pytest.mark.old_defaults
def test_a_row_that_idleness_released_is_corrected_while_it_is_kept(revise_for, corrections, dropped):
    driver = TestDriver(program(TOTAL, grace=SECOND, revise_for=revise_for, **BY_TIME), now_ms=10_000)
    driver.send("bids", Bid(1), at=2000)
    driver.advance(MINUTE)
    driver.advance(MINUTE)
    assert results(driver) == [(2000, 1)]
    driver.restart()
    driver.send("bids", Bid(2), at=1500)
    driver.advance(MINUTE)
    assert (results(driver), driver.dropped) == (corrections, dropped)


@pytest.mark.parametrize(
    ("columns", "options"),
    [
        (TOTAL | {"y": lag("price", 2), "z": running(streams.count(), Frame(-SECOND, 0, "range"))}, BY_TIME),
        ({"x": rank()}, {"order_by": descending("price"), "limit": ("x", 3)}),
        ({"x": rank()}, {"order_by": "price", "window": streams.tumbling(2 * SECOND)}),
    ],
)
@pytest.mark.old_defaults
def test_the_state_of_a_stream_is_bounded(columns, options):
    driver = TestDriver(program(columns, **options), now_ms=100_000)
    for number in range(60):
        (driver.send if number % 20 == 19 else driver.put)("bids", Bid(number), at=1000 * number)
    assert 0 < len(state(driver)) < 8


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, 1, 2, *only_in_prove(3, 4, 5)])
def test_filtering_before_the_repartition_changes_no_result(seed, monkeypatch):
    def run(rows_min):
        monkeypatch.setattr(candidates, "ROWS_MIN", rows_min)
        rng = random.Random(seed)
        app = App("shop")
        window = streams.tumbling(SECOND)
        bids = app.stream("bids", value=Bid)
        counts = bids.group_by("item", "price").window(window).aggregate("counts", n=streams.count())
        columns = {"x": [streams.row_number, rank, streams.dense_rank][seed % 3]()}
        order = rng.choice([ascending, descending])("price", nulls_first=rng.random() < 0.3)
        options = {"group_by": rng.choice([(), "item"]), "order_by": order, "limit": ("x", 1 + seed % 2 * 2)}
        bids.over("ever", columns, **options).to("out")
        bids.over("records", columns, window=window, **options).to("windows")
        counts.over("results", columns, window=window, **options).to("windows")
        driver = TestDriver(app, partitions=2, now_ms=10_000)
        for number in range(300):
            bid = Bid(rng.choice([None, math.nan, -0.0, *range(20)]), rng.choice(["a", "b", None]))
            driver.put("bids", bid, at=10 * number + rng.randrange(300), partition=number % 2)
        driver.advance(MINUTE)
        return table(driver), Counter(record.value for record in driver.read("windows")), driver.dropped

    assert run(1) == run(10**9)


@pytest.mark.slow
@pytest.mark.parametrize(("direction", "group_by"), [(ascending, ()), (descending, "item")])
def test_filtering_the_best_integers_changes_no_result(direction, group_by, monkeypatch):
    def run(rows_min):
        monkeypatch.setattr(candidates, "ROWS_MIN", rows_min)
        rng = random.Random(1)
        app = App("shop")
        bids = app.stream("bids", value=Bid).select("item", cents=streams.col("price").cast(int))
        options = {"group_by": group_by, "order_by": direction("cents"), "limit": ("x", 1)}
        for name, size in ("short", SECOND), ("long", MINUTE):
            bids.over(name, {"x": rank()}, window=streams.tumbling(size), **options).to("out")
        driver = TestDriver(app, now_ms=10_000)
        for number in range(300):
            driver.put("bids", Bid(rng.randrange(-30, 30), rng.choice(["a", "b", None])), at=10 * number)
        driver.advance(2 * MINUTE)
        return Counter((record.timestamp, record.value) for record in driver.read("out"))

    assert run(1) == run(10**9) != {}


@pytest.mark.slow
@pytest.mark.parametrize("memory_bytes", [1, 1 << 20])
def test_a_deleted_row_makes_room_for_the_next_one(memory_bytes):
    app = App("shop")
    best = app.table("bids", value=Bid).over("step", {"x": streams.row_number()}, order_by="price", limit=("x", 2))
    best.as_table("best").to("out")
    driver = TestDriver(app, memory_bytes=memory_bytes)
    for key, price in zip("abcd", (1, 1, 1, 5), strict=True):
        driver.put("bids", Bid(price), key=key)
    driver.run()
    driver.restart()
    for key in "ab":
        driver.send("bids", None, key=key)
    assert [row["price"] for row in table(driver)] == [row["price"] for row in app.view("best").rows()] == [1, 5]
    driver.close()


def test_the_end_of_the_input_releases_rows_that_are_ordered_by_time():
    driver = TestDriver(program(TOTAL, **BY_TIME), now_ms=10_000)
    driver._clock.once = True
    driver.send("bids", Bid(1), at=2000)
    assert results(driver) == [(2000, 1)]


@pytest.mark.parametrize("rebuild", [False, True])
def test_rows_within_the_grace_period_wait_for_a_later_run(rebuild):
    driver = TestDriver(program(TOTAL, grace=SECOND, **BY_TIME), now_ms=10_000)
    driver._clock.once = True
    for time in 500, 2000:
        driver.send("bids", Bid(1), at=time)
    assert results(driver) == [(500, 1)]
    driver.restart(program(TOTAL | ({"y": rank()} if rebuild else {}), grace=SECOND, **BY_TIME), rebuild=rebuild)
    for time in 1500, 4000:
        driver.send("bids", Bid(2), at=time)
    assert results(driver) == [(1500, 3), (2000, 4)]


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [BY_TIME | {"grace": 5 * SECOND}, {"order_by": "price"}, {"order_by": "price", "window": streams.tumbling(MINUTE)}],
)
def test_spilled_state_gives_the_same_rows(options):
    def run(memory_bytes):
        rng = random.Random(1)
        has_spilled = False
        app = program(TOTAL | {"y": lag("price", 2), "z": rank()}, group_by="item", **options)
        with closing(TestDriver(app, now_ms=100_000, memory_bytes=memory_bytes)) as driver:
            for number in range(90):
                driver.put("bids", Bid(rng.randrange(20), rng.choice("abc")), at=1000 * number + rng.randrange(3000))
                if number % 15 == 14:
                    driver.run()
                    has_spilled |= bool(driver._engine.memory._disks)
                if number == 44:
                    driver.restart()
            driver.advance(2 * MINUTE)
            return [(record.key, record.value) for record in driver.read("out")], has_spilled

    rows, has_spilled = run(1)
    assert has_spilled
    assert len(rows) > 80
    assert run(1 << 30) == (rows, False)


def test_infinity_and_rounding_errors_leave_a_sum_with_their_rows():
    driver = TestDriver(program({"x": running(streams.sum("price"), Frame(-1, 0))}, **BY_TIME))
    for price in math.inf, -math.inf, 1e300, 0.25, 0.5:
        driver.put("bids", Bid(price))
    driver.advance(MINUTE)
    assert [total for _, total in results(driver)] == ["Infinity", "NaN", "-Infinity", 1e300, 0.75]


def test_a_record_that_cannot_be_ordered_fails_alone():
    driver = TestDriver(program({"x": streams.row_number()}, dict, order_by=col("n", int), limit=("x", 1)))
    for number in [*range(50, 10, -1), "none"]:
        driver.put("bids", {"n": number, "other": [number]})
    driver.run()
    assert (table(driver), driver.dropped) == ([{"n": 11, "other": [11], "x": 1}], {"broken": 1})


def test_another_order_needs_a_rebuild():
    def best(order):
        return program({"x": rank()}, order_by=order("price"), limit=("x", 1))

    driver = TestDriver(best(ascending))
    for price in 1, 2:
        driver.send("bids", Bid(price))
    with pytest.raises(StateMismatch):
        driver.restart(best(descending))
    driver.restart(best(descending), rebuild=True)
    assert table(driver) == [{"price": 2, "item": "a", "x": 1}]


@pytest.mark.old_defaults
def test_a_rebuild_neither_repeats_nor_loses_rows_that_are_ordered_by_time():
    def totals(span):
        return program({"x": running(streams.sum("price"), Frame(-span, 0, "range"))}, **BY_TIME)

    driver = TestDriver(totals(SECOND), now_ms=10_000)
    for time in 1000, 2000, 3000, 4000:
        driver.send("bids", Bid(1), at=time)
    driver.restart(totals(SECOND))
    driver.restart(totals(MINUTE), rebuild=True)
    driver.advance(MINUTE)
    assert results(driver) == [(1000, 1), (2000, 2), (3000, 2), (4000, 4)]


@pytest.mark.parametrize(
    ("columns", "options", "message"),
    [
        ({"price": rank()}, {}, "another name"),
        ({"x": streams.count()}, {}, "must be a window function"),
        (TOTAL, {"limit": ("x", 1)}, "a rank column"),
        (TOTAL, {"grace": SECOND}, "grace needs"),
        ({"x": rank(), "y": streams.lead("price")}, {"limit": ("x", 1)}, "use filter"),
        ({"x": streams.lead("price")}, BY_TIME, "would wait forever"),
        ({"x": running(streams.count(), Frame(-1, 0, "range"))}, {"order_by": "item"}, "does not fit"),
    ],
)
def test_invalid_arguments_are_rejected(columns, options, message):
    with pytest.raises((TypeError, ValueError), match=message):
        program(columns, **options)


@pytest.mark.old_defaults
def test_the_stored_format_is_unchanged():
    driver = TestDriver(program(TOTAL, **BY_TIME), now_ms=10_000)
    driver.send("bids", Bid(1), at=1)
    driver.advance(MINUTE)
    driver.send("bids", Bid(2), at=1)
    stored = {key.hex(): value.hex() for key, value in state(driver).items()}
    assert stored == msgspec.json.decode(Path(__file__).with_name("over_state.json").read_bytes())
