"""A lookup in a derived table equals the table's steps applied to its topics as of the record's time."""

import json
import random
from collections import defaultdict
from datetime import timedelta
from pathlib import Path

import msgspec
import pytest

from moldau.streams import App, TestDriver, col, count
from moldau.streams import max as highest
from moldau.streams import sum as total
from moldau.streams.execution.work_budget import WorkBudget
from tests.support.scale import only_in_prove, seed_range, slow_after_first

BEGIN = 1_600_000_000_000
KEYS = range(4)


class Row(msgspec.Struct):
    v: int
    ref: int | None = None
    since: int = 0


class Visit(msgspec.Struct):
    who: int
    at: int


def joined(left, right, how, on=None):
    both = left.join(right, on=on, how=how, prefix="r_")
    return both.select("ref", v=col("v").fill_null(50) * 100 + col("r_v").fill_null(50))


def joined_rows(left, right, how, on=None):
    pairs = {key: (row, right.get(row.ref if on else key)) for key, row in left.items()}
    if how == "outer":
        pairs = {key: (Row(50), row) for key, row in right.items()} | pairs
    return {key: Row(a.v * 100 + (b.v if b else 50), a.ref) for key, (a, b) in pairs.items() if b or how != "inner"}


def grouped(table, aggregate=total, name="groups"):
    return table.group_by("ref").aggregate(name, v=aggregate("v"))


def grouped_rows(rows, function=sum):
    groups = defaultdict(list)
    for row in rows:
        groups[row.ref].append(row.v)
    return {key: Row(function(values), key) for key, values in groups.items() if key is not None}


def rekeyed_rows(rows):
    return {row.ref: row for _, row in sorted(rows.items()) if row.ref is not None}


async def doubled(row: Row) -> Row:
    return Row(2 * row.v, row.ref)


# The steps on the tables a and b and the stream s, and the rows that they give. "A" and "B" lack backdated rows.
CHAINS = {
    "grouped foreign key": (
        lambda a, b, s: grouped(joined(a, b, "inner", "ref"), highest),
        lambda t: grouped_rows(joined_rows(t["A"], t["B"], "inner", "ref").values(), max),
    ),
    "filter": (lambda a, b, s: a.filter(col("v") > 3), lambda t: {k: r for k, r in t["a"].items() if r.v > 3}),
    "branch": (
        lambda a, b, s: a.branch(col("v") > 6, col("v") > 2)[1],
        lambda t: {k: r for k, r in t["a"].items() if 2 < r.v <= 6},
    ),
    "async": (lambda a, b, s: a.map(doubled), lambda t: {k: Row(2 * r.v) for k, r in t["a"].items()}),
    "outer": (lambda a, b, s: joined(a, b, "outer"), lambda t: joined_rows(t["a"], t["b"], "outer")),
    "two foreign keys": (
        lambda a, b, s: joined(joined(a, b, "left", "ref"), a, "left", "ref"),
        lambda t: joined_rows(joined_rows(t["a"], t["b"], "left", "ref"), t["a"], "left", "ref"),
    ),
    "rekeyed": (lambda a, b, s: a.with_key("ref"), lambda t: rekeyed_rows(t["a"]) | rekeyed_rows(t["A"])),
    "merged": (lambda a, b, s: grouped(a.merge(b)), lambda t: grouped_rows([*t["A"].values(), *t["B"].values()])),
    "regrouped": (
        lambda a, b, s: grouped(grouped(a).with_columns(ref=col("v") % 4), name="again"),
        lambda t: grouped_rows(Row(r.v, r.v % 4) for r in grouped_rows(t["A"].values()).values()),
    ),
    "with a stream": (
        lambda a, b, s: grouped(joined(a, grouped(s), "left"), name="again"),
        lambda t: grouped_rows(joined_rows(t["A"], grouped_rows(t["s"]), "left").values()),
    ),
}
# Other chains have the same kinds of steps.
VARIANTS = ("branch", "two foreign keys", "regrouped", "with a stream")


def program(build, **options):
    app = App("test")
    a = app.table("a", value=Row, **options)
    b = app.table("b", value=Row)
    table = build(a, b, app.stream("s", value=Row, idle=None))
    app.stream("visits", value=Visit, timestamp="at").join(table, on="who", how="left", name="seen").to("out")
    return app


def positive(a, b, s):
    return a.filter(col("v") > 0)


def seen(driver, *times, who=1):
    for at in times:
        driver.put("visits", Visit(who, BEGIN + at))
    driver.run()
    return [record.json()["v"] for record in driver.read("out")]


def tables_at(versions, stream, time):
    tables = {"a": {}, "b": {}, "A": {}, "B": {}, "s": [row for at, row in stream if at <= time]}
    for (topic, key), rows in versions.items():
        earlier = [rows[at] for at in sorted(rows) if at <= time]
        if earlier and earlier[-1]:
            tables[topic][key] = tables[topic.upper()][key] = earlier[-1]
        elif not earlier and any(rows.values()):
            tables[topic][key] = next(rows[at] for at in sorted(rows) if rows[at])
    return tables


@pytest.mark.parametrize("seed", seed_range("derived_lookups", test=1, prove=12))
@pytest.mark.parametrize(
    "chain", slow_after_first(chain for chain in CHAINS if chain not in VARIANTS) + only_in_prove(*VARIANTS)
)
def test_a_lookup_equals_the_steps_on_the_rows_of_its_time(chain, seed, monkeypatch):
    dice = random.Random(f"{chain}{seed}")
    build, model = CHAINS[chain]
    partitions = (2, 3, 1)[seed % 3]
    if seed % 2:  # each commit does only a part of the work
        monkeypatch.setattr("moldau.streams.execution.work_budget._TIGHT_ROWS", 23)
        begin = WorkBudget.begin
        monkeypatch.setattr(WorkBudget, "begin", lambda self, is_tight: begin(self, is_tight=True))
    driver = TestDriver(program(build), partitions=partitions)
    versions = defaultdict(dict)
    stream = []

    def row():
        return Row(dice.randrange(10), dice.choice([*KEYS, None]))

    for now in (10, 20, 30):
        visits = [Visit(who, BEGIN + at) for who in KEYS for at in range(now)]
        for visit in visits:
            driver.put("visits", visit, partition=dice.randrange(partitions))
        for _ in range(16):
            topic = dice.choice("aab")
            key = dice.choice(KEYS)
            at = BEGIN + dice.randrange(30)
            versions[topic, key][at] = row() if dice.random() < 0.8 else None
            driver.put(topic, versions[topic, key][at], key=str(key), at=at)
        for partition in range(partitions):
            for at in (now - dice.randrange(10), now):
                stream.append((BEGIN + at, row()))
                driver.put("s", stream[-1][1], at=BEGIN + at, partition=partition)
        driver.run()
        rows = (record.json() for record in driver.read("out"))
        expected = {at: model(tables_at(versions, stream, at)) for at in range(BEGIN, BEGIN + now)}
        assert sorted((row["who"], row["at"], row["v"]) for row in rows) == [
            (visit.who, visit.at, getattr(expected[visit.at].get(visit.who), "v", None)) for visit in visits
        ]
        if dice.random() < 0.5:
            driver.restart()


def test_the_timestamp_and_history_of_a_topic_hold_for_derived_tables():
    driver = TestDriver(program(positive, timestamp="since", history=timedelta(milliseconds=100)))
    for v, since in [(2, 20), (1, 10), (0, 300)]:
        driver.put("a", Row(v, since=BEGIN + since), key="1")
    assert seen(driver, 5, 15, 25, 300) == [1, 1, 2, None]
    assert seen(driver, 15) == [2]


@pytest.mark.parametrize("build", [lambda a, b, s: a, positive])
def test_the_log_orders_a_tombstone_and_rows_with_their_own_times(build):
    driver = TestDriver(program(build, timestamp="since"))
    for value, at in [(Row(1, since=BEGIN), 1000), (None, 1060), (Row(2, since=BEGIN + 65), 1065)]:
        driver.send("a", value, key="1", at=BEGIN + at)
    driver.restart()
    assert seen(driver, 10, 5000) == [1, 2]
    driver.put("a", Row(3, since=BEGIN + 7000), key="1", at=BEGIN + 6000)
    driver.put("a", None, key="1", at=BEGIN + 6001)
    assert seen(driver, 8000) == [None]


def test_a_record_does_not_overtake_the_input_that_ends_a_streams_idleness():
    app = App("test")
    table = grouped(app.stream("s", value=Row))
    app.stream("visits", value=Visit, timestamp="at").join(table, on="who", how="left").to("out")
    driver = TestDriver(app)
    driver.advance(timedelta(minutes=1))
    driver.put("s", Row(5, 1), at=BEGIN + 10)
    driver.put("s", Row(1, 1), at=BEGIN + 30)
    assert seen(driver, 5, 20) == [None, 5]


@pytest.mark.slow
def test_totals_stay_right_after_their_history_was_pruned():
    driver = TestDriver(program(lambda a, b, s: grouped(a, highest)))
    for day in range(1, 5):
        driver.put("a", Row(10 - day, 1), key="1", at=BEGIN + 10 * day)
        driver.advance(timedelta(days=1))
    driver.put("a", Row(99, 1), key="1", at=BEGIN + 15)
    driver.put("a", Row(7, 1), key="2", at=BEGIN)
    assert seen(driver, 50) == [7]
    driver.put("a", None, key="2", at=BEGIN + 1)
    assert seen(driver, 50) == [6]


@pytest.mark.parametrize(("sample", "before"), [("without versions", 204), ("with versions", 104)])
def test_stored_state_opens(sample, before):
    """Both had these rows: a["1"] = Row(1, 1) at 10 and Row(2, 1) at 20, and b["1"] = Row(4) at 10."""
    driver = TestDriver(program(CHAINS["grouped foreign key"][0]))
    for topic, records in json.loads(Path(__file__).with_name("lookup_state.json").read_text())[sample].items():
        for key, value in records.items():
            driver.put(topic, bytes.fromhex(value), key=bytes.fromhex(key))
    driver.restart()
    driver.put("a", Row(3, 1), key="1", at=BEGIN + 30)
    driver.put("b", Row(5), key="1", at=BEGIN + 17)
    assert seen(driver, 15, 25, 35) == [before, 205, 305]
    assert driver._engine.operators["seen", 0].store.get(b"l1") is None


def test_side_effects_and_dead_letters_are_not_repeated():
    peeked = []
    driver = TestDriver(program(lambda a, b, s: a.peek(peeked.append).filter(lambda row: 1 / row.v), dead_letters="x"))
    driver.put("a", Row(0), key="1")
    assert seen(driver, 0) == [None]
    assert (len(peeked), len(driver.read("x")), driver.dropped) == (1, 1, {"broken": 1})


@pytest.mark.slow
@pytest.mark.parametrize(
    ("build", "key", "advice"),
    [
        (lambda a, b, s: a, b'{"id":1}', 'changes="debezium"'),
        (positive, (1).to_bytes(8), 'key_format="long"'),
        (lambda a, b, s: joined(b, a, "left"), b"\0\0\0\0\7\2", 'key_format="avro"'),
        (lambda a, b, s: joined(b, a, "left", "ref"), b'"1"', 'key_format="json"'),
        (positive, b"ann", None),
    ],
)
def test_keys_of_different_forms_are_reported_once(build, key, advice, caplog):
    driver = TestDriver(program(build), partitions=2)
    driver.put("a", Row(1), key=key)
    driver.put("b", Row(1, 1), key="1")
    seen(driver, 0)
    assert [advice in text for text in caplog.messages if "can never match" in text] == [True] * bool(advice)


def test_key_types_that_cannot_match_are_rejected():
    app = App("test")
    table = app.table("a", value=Row)
    by_sign = table.group_by(big=col("v") > 0).aggregate("signs", n=count()).filter(col("n") > 0)
    with pytest.raises(TypeError, match="can never match"):
        app.stream("visits", value=Visit).join(by_sign, on="who")
    with pytest.raises(ValueError, match="has 2 fields, but on= has 1"):
        table.join(table.group_by("v", "ref").aggregate("pairs", n=count()), on="ref", prefix="r_")
