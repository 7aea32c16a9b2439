"""A join of two streams equals a nested loop, under any batching, partitioning and restart."""

import base64
import json
import random
import zlib
from collections import Counter
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path

import msgspec
import numpy as np
import polars as pl
import pytest

from moldau.streams import App, StateMismatch, TestDriver, col, count, sum, tumbling
from moldau.streams.columnar.batch import TIME
from moldau.streams.state import sorted_rows
from moldau.streams.state.keyed_store import KeyedStore
from moldau.streams.state.partitioned_rows import PartitionedRows
from moldau.streams.state.sorted_rows import CODE, SEQUENCE, ChunkCache, SortedRows, in_order
from tests.support.scale import only_in_prove, seed_range, slow_after_first


class Event(msgspec.Struct):
    item: int | None
    name: str | None
    at: int
    number: int = 0


def ms(count):
    return timedelta(milliseconds=count)


def event(item, at, number=0):
    return Event(item, None if item is None else f"item {item}", at, number)


def streams(app, **options):
    return [app.stream(topic, value=Event, timestamp="at", **options) for topic in "ab"]


def is_retraction(record):
    return "moldau.retraction" in dict(record.headers)


def net(records, fields=("number", "b_number")):
    """The results that remain. A retraction must take back an earlier result."""
    found = Counter()
    for record in records:
        row = (*(record.json()[name] for name in fields), record.timestamp)
        found[row] += -1 if is_retraction(record) else 1
        assert found[row] >= 0
    return +found


def nested_loop(left, right, how, is_near):
    pairs = [(a, b) for a in left for b in right if a.item is not None and a.item == b.item and is_near(a.at, b.at)]
    rows = [(a.number, b.number, max(a.at, b.at)) for a, b in pairs]
    if how in ("left", "outer"):
        rows += [(a.number, None, a.at) for a in left if all(a is not each for each, _ in pairs)]
    if how in ("right", "outer"):
        rows += [(None, b.number, b.at) for b in right if all(b is not each for _, each in pairs)]
    return Counter(rows)


def finish(driver, partitions, at=100_000):
    for topic in "ab":
        for partition in range(partitions):
            driver.put(topic, event(None, at, -1), partition=partition)
    driver.run()


# The arguments, which times pair, and the last stream time at which a record is not late.
BOUNDS = [
    ({"within": ms(12)}, lambda a, b: abs(a - b) <= 12, lambda at: at + 12),
    ({"within": (ms(2), ms(20)), "grace": ms(5)}, lambda a, b: a - 2 <= b <= a + 20, lambda at: at + 5),
    ({"window": tumbling(ms(25)), "grace": ms(3)}, lambda a, b: a // 25 == b // 25, lambda at: at // 25 * 25 + 27),
    ({"ttl": ms(30)}, lambda a, b: abs(a - b) <= 30, lambda at: at + 30),
    ({"ttl": None}, lambda a, b: True, lambda at: 10**9),
]


@pytest.mark.parametrize("seed", slow_after_first(seed_range("join_seeds", test=4, prove=400)))
@pytest.mark.old_defaults
def test_a_stream_join_equals_a_nested_loop(seed, monkeypatch):
    random_ = random.Random(seed)
    app = App("app")
    monkeypatch.setattr(sorted_rows, "CHUNK_BYTES", random_.choice([400, 1 << 18]))
    monkeypatch.setattr(sorted_rows, "UNMERGED_CHUNKS", 2)
    monkeypatch.setattr(sorted_rows, "FANOUT", 3)
    bound, is_near, deadline = BOUNDS[seed % 5]
    how = ["outer", "inner", "left", "right"][seed % 4]
    idle = random_.choice([None, ms(1)])
    partitions = random_.choice([1, 2])
    left, right = streams(app, idle=idle)
    left.join(right, on=random_.choice(["item", "name", ("item", "name")]), how=how, prefix="b_", **bound).to("out")
    driver = TestDriver(app, partitions=partitions, memory_bytes=0 if seed % 10 == 4 else 1 << 30)
    accepted = {"a": [], "b": []}
    times = {}
    late = 0
    for number in range(60):
        topic, partition = place = random_.choice("ab"), random_.randrange(partitions)
        record = event(random_.choice([None, *range(5)]), 20 + 3 * number - random_.choice([0, 0, 4, 18]), number)
        driver.put(topic, record, partition=partition)
        times[place] = max(times.get(place, 0), record.at)
        is_sent = record.item is not None or how in ("outer", "left" if topic == "a" else "right")
        if times[place] <= deadline(record.at):
            accepted[topic].append(record)
        else:
            late += is_sent
        if random_.random() < 0.2:
            driver.advance(ms(random_.choice([0, 60])))
            if random_.random() < 0.3:
                late -= driver.dropped.get("late", 0)
                assert "expired" not in driver.dropped
                driver.restart()
    finish(driver, partitions)
    records = [each for each in driver.read("out") if each.timestamp < 100_000]
    assert net(records) == nested_loop(accepted["a"], accepted["b"], how, is_near)
    assert driver.dropped.get("late", 0) == late
    if idle is None and "ttl" not in bound:
        assert not any(map(is_retraction, records))
    if bound.get("ttl", True):
        stored = {each.key: each.value for each in driver.read("app-a-b-join-changelog")}
        assert {key for key, value in stored.items() if value is not None} == {b"checkpoint", b"ks"}


@pytest.mark.slow
@pytest.mark.parametrize("seed", seed_range("join_seeds", test=1, prove=100))
def test_windowed_results_are_joined_with_their_corrections(seed):
    random_ = random.Random(seed)
    app = App("app")
    how = ["outer", "inner", "left"][seed % 3]
    window = tumbling(ms(20))
    left, right = (
        each.group_by("item").window(window, grace=ms(10)).aggregate(f"counts-{index}", number=count())
        for index, each in enumerate(streams(app, idle=ms(1)))
    )
    left.join(right, on="number", how=how, window=window, prefix="b_", name="same").to("out")
    driver = TestDriver(app)
    counts = Counter()
    for at in range(0, 80, 2):
        topic = random_.choice("ab")
        item = random_.randrange(3)
        driver.put(topic, event(item, at))
        counts[topic, item, at // 20 * 20 + 19] += 1
        if random_.random() < 0.25:
            driver.advance(ms(100))
            if random_.random() < 0.3:
                driver.restart()
    finish(driver, 1)
    sides = [[Event(n, "", at, item) for (of, item, at), n in counts.items() if of == topic] for topic in "ab"]
    assert net(driver.read("out"), ("item", "b_item")) == nested_loop(*sides, how, lambda a, b: a == b)
    assert set(driver.dropped) == {"null-key"}


def test_a_table_without_windows_retracts_the_results_of_its_old_rows():
    app = App("app")
    left, right = streams(app)
    totals = left.group_by("item").aggregate("totals", number=sum("number"))
    with pytest.raises(ValueError, match="have no event time"):
        totals.join(right, on="item", within=ms(1), prefix="b_")
    totals.join(right, on="item", ttl=None, how="left", prefix="b_").to("out")
    driver = TestDriver(app)
    for topic, number in [("a", 1), ("b", 10), ("a", 2), ("a", 4)]:
        driver.send(topic, event(1, 5, number))
        driver.advance(ms(5))
    assert [row[:2] for row in net(driver.read("out"))] == [(7, 10)]


@pytest.mark.slow
@pytest.mark.parametrize("how", ["inner", *only_in_prove("outer")])
@pytest.mark.old_defaults
def test_a_window_after_a_self_join_sees_every_result_and_only_its_fields_are_stored(how):
    app = App("app")
    random_ = random.Random(1)
    events = app.stream("a", value=Event, timestamp="at", idle=None)
    joined = events.join(events, on="item", right_on="number", within=ms(9), how=how, prefix="b_", name="pairs")
    joined.group_by(all=col("at").is_null()).window(tumbling(ms(10))).aggregate("counts", n=count()).to("out")
    driver = TestDriver(app, partitions=2)
    sent = [event(random_.randrange(6), 9 + 2 * at - random_.randrange(9), random_.randrange(6)) for at in range(40)]
    for index, record in enumerate(sent):
        driver.put("a", record, partition=index % 2)
        if index % 5 == 0:
            driver.run()
    for partition in range(2):
        driver.send("a", event(9, 1000, 8), partition=partition)
    rows = nested_loop(sent, [Event(each.number, "", each.at) for each in sent], how, lambda a, b: abs(a - b) <= 9)
    found = Counter()
    for record in driver.read("out"):
        found[record.json()["window_start"]] += record.json()["n"]
    assert found == Counter(at // 10 * 10 for *_, at in rows.elements())
    assert not driver.dropped
    assert not any(b"item 1" in (each.value or b"") for each in driver.read("app-pairs-changelog"))


@pytest.mark.old_defaults
def test_idleness_closes_a_row_and_its_state_is_kept_for_revise_for():
    app = App("app")
    left, right = streams(app)
    left.join(right, on="item", within=ms(1000), how="left", prefix="b_", revise_for=timedelta(hours=1)).to("out")
    driver = TestDriver(app)
    driver.put("a", event(1, 100, 1))
    driver.send("a", event(2, 100, 2))
    assert not driver.read("out")
    driver.advance(timedelta(minutes=1))
    driver.restart()
    driver.send("b", event(1, 200, 3))
    found = [(each.json()["number"], each.json()["b_number"], is_retraction(each)) for each in driver.read("out")]
    assert found == [(1, None, False), (2, None, False), (1, None, True), (1, 3, False)]
    driver.advance(timedelta(minutes=1))
    driver.advance(timedelta(hours=1))
    driver.send("b", event(2, 200, 4))
    assert (driver.read("out"), driver.dropped) == ([], {"expired": 1})


@dataclass
class Payment:
    item: int
    amount: Decimal
    paid: datetime
    tags: list[str]


@pytest.mark.parametrize("kind", [Event, dict])
def test_other_value_types_and_the_left_headers_are_kept(kind):
    app = App("app")
    payments = app.stream("payments", value=Payment, timestamp="paid")
    events = app.stream("a", value=kind, timestamp="at")
    events.join(payments, on="item", within=ms(5), how="outer", prefix="p_").to("out")
    driver = TestDriver(app)
    driver.send("a", event(1, 1000), headers={"from": "left"})
    driver.restart()
    driver.send("payments", Payment(1, Decimal("1.50"), datetime.fromtimestamp(1, UTC), ["x"]), headers={"n": "1"})
    (record,) = driver.read("out")
    paid = {"p_item": 1, "p_amount": "1.50", "p_paid": "1970-01-01T00:00:01Z", "p_tags": ["x"]}
    assert record.json() == {"item": 1, "name": "item 1", "at": 1000, "number": 0, **paid}
    assert (record.key, list(record.headers)) == (b"1", [("from", b"left")])


def test_a_tombstone_is_not_joined():
    def deleted(record):
        record.value = None if record.value.number else record.value
        return record

    app = App("app")
    left, right = streams(app, errors="skip")
    left = left.map_record(deleted, value=Event)
    left.join(app.stream("c"), on="item", ttl=None, prefix="b_").to("out")
    left.join(right, on=None, ttl=None, prefix="b_").to("out")
    driver = TestDriver(app)
    for topic, number in [("a", 0), ("a", 1), ("b", 2), ("c", 3)]:
        driver.send(topic, event(1, 1, number), key="k")
    assert [(each.json()["number"], each.json()["b_number"]) for each in driver.read("out")] == [(0, 2), (0, 3)]
    assert list(driver.dropped.values()) == [1]


def sample_program():
    app = App("app")
    left, right = streams(app, idle=None)
    left.join(right, on="name", within=ms(10), how="left", prefix="b_", name="pairs").to("out")
    latest = right.group_by("item").aggregate("totals", number=sum("number"))
    left.join(latest, on="item", prefix="b_", name="lookup").to("totals")
    return app


def test_stored_state_is_read():
    """The sample is the state after (item 1, time 5, number 1) and (2, 6, 2) in "a", and (1, 4, 3) in "b"."""
    driver = TestDriver(sample_program())
    for topic, key, value in json.loads(Path(__file__).with_name("join_state.json").read_text()):
        driver.put(topic, zlib.decompress(base64.b64decode(value)), key=base64.b64decode(key))
    driver.restart()
    driver.send("b", event(1, 15, 4))
    finish(driver, 1)
    assert list(net(driver.read("out")))[:2] == [(1, 4, 15), (2, None, 6)]
    assert list(net(driver.read("totals"))) == [(1, 3, 5)]


def test_state_without_a_field_that_is_now_read_is_rejected():
    def program(field):
        app = App("app")
        left, right = streams(app)
        left.join(right, on="item", ttl=None, prefix="b_").group_by(field).aggregate(field, n=count())
        return app

    driver = TestDriver(program("number"))
    driver.send("a", event(1, 1))
    driver._plan = program("name").plan()
    with pytest.raises(StateMismatch, match="the stored rows of its left side lack name"):
        driver.restart()


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({}, "needs exactly one of within="),
        ({"within": ms(1), "ttl": None}, "needs exactly one of within="),
        ({"within": 5}, "within must be a timedelta"),
        ({"within": ms(-1)}, "at least 0 ms"),
        ({"window": ms(1)}, "must be tumbling"),
        ({"ttl": None, "grace": ms(1)}, "no effect"),
        ({"ttl": None, "how": "full"}, "how must be"),
        ({"ttl": None, "right_on": "name"}, r"the left is \(int\) and the right \(str\)"),
        ({"ttl": None, "right_on": "nothing"}, "there is no field 'nothing'"),
        ({"ttl": None, "history": ms(1)}, "history= applies only when a stream joins a computed table"),
        ({"ttl": None, "prefix": ""}, "set prefix="),
    ],
)
def test_mistakes_are_found_when_the_program_is_built(arguments, message):
    left, right = streams(App("app"))
    with pytest.raises((ValueError, TypeError), match=message):
        left.join(right, **{"on": "item", "prefix": "b_", **arguments})


@pytest.mark.slow
@pytest.mark.parametrize("keys", [1 << 40, *only_in_prove(3)])
def test_a_lookup_in_many_chunks_reads_few_of_them(keys, monkeypatch):
    monkeypatch.setattr(sorted_rows, "CHUNK_BYTES", 24 * 40)
    monkeypatch.setattr(sorted_rows, "UNMERGED_CHUNKS", 8)
    generator = np.random.default_rng(1)
    store = KeyedStore()
    rows = SortedRows(store, b"0", ChunkCache())
    table = pl.DataFrame({CODE: generator.integers(keys, size=4000), TIME: range(4000), SEQUENCE: range(4000)})
    for part in table.iter_slices(40):
        PartitionedRows([rows]).add(in_order(part))
    rows.save()
    wanted = in_order(table[::13])
    codes = wanted[CODE].to_numpy()
    times = wanted[TIME].to_numpy()
    restored = PartitionedRows([SortedRows(store, b"0", ChunkCache())])
    asked, found = restored.find(wanted[SEQUENCE].to_numpy(), codes, times - 4, times + 9)
    pairs = wanted.join(table, on=CODE).select(TIME, other=f"{TIME}_right").rows()
    assert sorted(zip(times[asked], found[TIME], strict=True)) == sorted((a, b) for a, b in pairs if -4 <= b - a <= 9)
    if keys > 3:
        read = np.sum([(each.first_code <= codes) & (codes <= each.last_code) for each in rows.chunks.values()], 0)
        assert read.max() < 25 < len(rows.chunks) / 3


def test_merging_chunks_does_not_bring_back_taken_rows(monkeypatch):
    monkeypatch.setattr(sorted_rows, "FANOUT", 2)
    stored = SortedRows(KeyedStore(), b"0", ChunkCache())
    rows = PartitionedRows([stored])

    def add(*codes):
        rows.add(pl.DataFrame({CODE: codes, TIME: codes, SEQUENCE: codes}))

    add(1, 2, 5)
    assert pl.concat(rows.take_before(3))[CODE].to_list() == [1, 2]
    add(3, 4, 6)
    assert len(stored.chunks) == 1
    assert pl.concat(rows.take_before(7))[CODE].to_list() == [3, 4, 5, 6]
