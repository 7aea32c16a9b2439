"""Conditions, semi, anti and as-of joins, and joins of current rows, against nested loops over the final rows."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterable
from datetime import datetime, timedelta
from typing import Any

import msgspec
import pytest

from moldau.streams import App, Stream, col, count, lit, tumbling
from moldau.streams.engine.operator_services import OperatorServices
from moldau.streams.errors import TaskFailed
from moldau.streams.operators.joins import stored_values
from moldau.streams.operators.joins.pairs import PairTest
from moldau.streams.testing import TestDriver
from tests.support.scale import only_in_prove

START = 1_700_000_000_000
SECOND = timedelta(seconds=1)
HOUR = timedelta(hours=1)
NULLS = (None, None, None)
SMALLER = col("n") <= col("r_n")


class Row(msgspec.Struct):
    k: int | None
    n: int
    at: int = START


def program(join: Callable[[Stream, Stream], Stream], *, tables: bool = False, **options: Any) -> App:
    app = App("joins")
    read = app.table if tables else app.stream
    join(*(read(topic, value=Row, timestamp="at", **options) for topic in "lr")).to("out")
    return app


def results(driver: TestDriver) -> Counter[tuple[Any, ...]]:
    """The net changes since the last call."""
    rows: Counter[tuple[Any, ...]] = Counter()
    for record in driver.read("out"):
        rows[tuple(record.json().values())] += -1 if "moldau.retraction" in dict(record.headers) else 1
    return rows


def nested_loops(lefts: Iterable[Row], rights: Iterable[Row], how: str, within_ms: int = 0) -> Counter[Any]:
    left, right = (list(map(msgspec.structs.astuple, rows)) for rows in (lefts, rights))
    pairs = [(a, b) for a in left for b in right if a[0] is not None and a[0] == b[0] and a[1] <= b[1]]
    pairs = [(a, b) for a, b in pairs if abs(a[2] - b[2]) <= within_ms]
    matched = {a for a, _ in pairs}, {b for _, b in pairs}
    if how in ("semi", "anti"):
        return Counter(a for a in left if (a in matched[0]) == (how == "semi"))
    rows = Counter(a + b for a, b in pairs)
    rows.update(a + NULLS for a in left if a not in matched[0] and how in ("left", "outer"))
    rows.update(NULLS + b for b in right if b not in matched[1] and how in ("right", "outer"))
    return rows


def change_tables(driver: TestDriver, seed: object) -> list[list[Row]]:
    chance = random.Random(str(seed))
    tables: dict[str, dict[str, Row | None]] = {"l": {}, "r": {}}
    for number in range(1, 81):
        topic = chance.choice("lr")
        key = str(chance.randrange(9))
        row = None if chance.random() < 0.2 else Row(chance.choice([None, 1, 1, 2, 3]), chance.randrange(4))
        tables[topic][key] = row
        driver.put(topic, row, key=key)
        if number % 8 == 0:
            driver.run()
        if number == 48:
            driver.restart()
    return [[row for row in table.values() if row is not None] for table in tables.values()]


def send_streams(driver: TestDriver, seed: object) -> list[list[Row]]:
    """Times are up to a second out of order, and pauses close results early."""
    chance = random.Random(str(seed))
    streams: dict[str, list[Row]] = {"l": [], "r": []}
    for number in range(1, 61):
        time = START + number * 201 - 200 * chance.randrange(5)
        topic = chance.choice("lr")
        row = Row(chance.choice([None, 1, 1, 2, 3]), chance.randrange(4), time)
        streams[topic].append(row)
        driver.put(topic, row, partition=chance.randrange(2))
        if number % 10 == 0:
            driver.advance(SECOND * (0 if number % 20 else 60))
        if number == 30:
            driver.restart()
    return list(streams.values())


@pytest.mark.slow
@pytest.mark.parametrize("how", ["outer", "semi", "anti", *only_in_prove("inner", "left", "right")])
def test_current_rows_follow_changes_on_both_sides(how: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stored_values, "BATCH_ROWS", 5)
    app = program(lambda left, right: left.join_current(right, "k", how=how, where=SMALLER, prefix="r_"), tables=True)
    driver = TestDriver(app, partitions=2, memory_bytes=1 if how == "outer" else 1 << 20)
    left, right = change_tables(driver, how)
    assert results(driver) == nested_loops(left, right, how)
    assert not driver.dropped


@pytest.mark.slow
@pytest.mark.parametrize("how", ["outer", "semi", *only_in_prove("anti")])
def test_a_condition_decides_which_records_of_streams_have_partners(how: str) -> None:
    app = program(lambda left, right: left.join(right, "k", how=how, where=SMALLER, prefix="r_", within=SECOND))
    driver = TestDriver(app, partitions=2)
    left, right = send_streams(driver, how)
    assert results(driver) == nested_loops(left, right, how, 1000)


@pytest.mark.slow
@pytest.mark.parametrize("how", ["anti", *only_in_prove("semi")])
def test_semi_and_anti_joins_of_streams_take_retractions(how: str) -> None:
    def join(left: Stream, right: Stream) -> Stream:
        return left.join(right.filter(col("n") >= 0), "k", how=how, where=SMALLER, prefix="r_", ttl=None)

    driver = TestDriver(program(join, tables=True))
    left, right = change_tables(driver, how)
    assert results(driver) == nested_loops(left, right, how)


@pytest.mark.slow
def test_a_semi_join_retracts_a_result_that_loses_its_row_or_its_last_partner() -> None:
    def join(left: Stream, right: Stream) -> Stream:
        return left.join(right.filter(col("n") >= 0), "k", how="semi", where=SMALLER, prefix="r_", ttl=None)

    driver = TestDriver(program(join, tables=True))

    def change(topic: str, **rows: Row | None) -> Counter[tuple[Any, ...]]:
        for key, row in rows.items():
            driver.put(topic, row, key=key)
        driver.run()
        return results(driver)

    result = (1, 0, START)
    assert change("l", matched=Row(1, 0), unmatched=Row(2, 0)) == {}
    assert change("r", first=Row(1, 1), second=Row(1, 2)) == {result: 1}
    assert change("r", first=None) == {}
    assert change("r", second=None) == {result: -1}
    assert change("r", first=Row(1, 1)) == {result: 1}
    assert change("l", matched=None, unmatched=None) == {result: -1}


def nearest(lefts: list[Row], rights: list[Row], by: str, comparison: str) -> Counter[Any]:
    rows: Counter[Any] = Counter()
    sign = 1 if ">" in comparison else -1
    least = 0 if "=" in comparison else 1
    for left in lefts:
        equal = [right for right in rights if left.k is not None and left.k == right.k]
        near = [(sign * (getattr(left, by) - getattr(right, by)), msgspec.structs.astuple(right)) for right in equal]
        _, partner = min((pair for pair in near if pair[0] >= least), default=(0, NULLS))
        rows[msgspec.structs.astuple(left) + partner] += 1
    return rows


@pytest.mark.slow
@pytest.mark.parametrize("comparison", [">", "<=", *only_in_prove(">=", "<")])
def test_the_nearest_row_follows_changes_on_both_sides(comparison: str) -> None:
    def join(left: Stream, right: Stream) -> Stream:
        return left.join_asof(right, "k", by="n", comparison=comparison, how="left", prefix="r_")

    driver = TestDriver(program(join, tables=True), memory_bytes=1 if comparison == ">" else 1 << 20)
    left, right = change_tables(driver, comparison)
    assert results(driver) == nearest(left, right, "n", comparison)


def latest(left: Stream, right: Stream, **options: Any) -> Stream:
    return left.join_asof(right, "k", how="left", prefix="r_", grace=SECOND, history=SECOND, **options)


@pytest.mark.slow
def test_an_asof_join_in_event_time_corrects_what_idleness_has_closed() -> None:
    driver = TestDriver(program(latest), partitions=2)
    left, right = send_streams(driver, 1)
    assert results(driver) == nearest(left, right, "at", ">=")
    assert not driver.dropped


@pytest.mark.slow
def test_joins_continue_the_work_that_a_commit_had_no_time_for(monkeypatch: pytest.MonkeyPatch) -> None:
    def one_piece(task: OperatorServices, work: Callable[[int], int]) -> bool:
        task.has_backlog = bool(work(3))
        return not task.has_backlog

    def outer(left: Stream, right: Stream) -> Stream:
        return left.join_current(right, "k", how="outer", where=SMALLER, prefix="r_")

    monkeypatch.setattr(OperatorServices, "in_pieces", one_piece)
    left, right = send_streams(driver := TestDriver(program(latest), partitions=2), 2)
    assert results(driver) == nearest(left, right, "at", ">=")
    left, right = change_tables(driver := TestDriver(program(outer, tables=True)), 2)
    assert results(driver) == nested_loops(left, right, "outer")


@pytest.mark.parametrize("grace", [0 * SECOND, SECOND])
def test_after_its_input_has_ended_an_asof_join_waits_only_for_its_grace(grace: timedelta) -> None:
    driver = TestDriver(program(lambda left, right: left.join_asof(right, "k", prefix="r_", grace=grace)))
    driver._clock.once = True
    for topic in "lr":
        driver.put(topic, Row(1, 2))
    driver.run()
    assert results(driver) == ({} if grace else {(1, 2, START, 1, 2, START): 1})


@pytest.mark.parametrize("by", [col("at") * 1000 + 999, col("at") / 1000, col("at").cast(datetime)], ids=str)
def test_an_asof_join_takes_a_computed_event_time_in_any_unit(by: Any) -> None:
    driver = TestDriver(program(lambda left, right: left.join_asof(right, "k", by=by, prefix="r_", grace=SECOND)))
    for topic in "lr":
        driver.put(topic, Row(1, 2, START + 123))
    driver.advance(HOUR)
    assert results(driver).total() == 1


@pytest.mark.parametrize("topic", "lr")
@pytest.mark.parametrize("by", [col("at") + 5000, col("at") // 1000, col("n").cast(datetime)], ids=str)
def test_an_asof_join_with_grace_rejects_a_computed_time_that_is_not_the_event_time(by: Any, topic: str) -> None:
    driver = TestDriver(program(lambda left, right: left.join_asof(right, "k", by=by, prefix="r_", grace=SECOND)))
    with pytest.raises(TaskFailed, match=f"{topic}-0, offset 0: .*compares event times"):
        driver.send(topic, Row(1, 2, START + 123))


def test_an_asof_join_with_grace_rejects_times_in_different_units() -> None:
    options = {"by": "at", "right_by": col("at") * 1000, "prefix": "r_", "grace": SECOND}
    driver = TestDriver(program(lambda left, right: left.join_asof(right, "k", **options)))
    driver.send("l", Row(1, 2, START))
    with pytest.raises(TaskFailed, match="different units"):
        driver.send("r", Row(1, 2, START))


def stored(driver: TestDriver) -> dict[bytes, bytes]:
    records = {record.key or b"": record.value for record in driver.read("joins-l-r-join-changelog")}
    return {key[1:]: value for key, value in records.items() if value is not None and key != b"checkpoint"}


@pytest.mark.old_defaults
def test_an_asof_join_in_event_time_has_bounded_state_and_counts_what_it_misses() -> None:
    driver = TestDriver(program(latest, idle=None))
    for second in range(200):
        for topic in "lr":
            driver.put(topic, Row(1, second, START + second * 1000))
    driver.run()
    assert len(driver.read("out")) == 198
    assert len(stored(driver)) < 12
    driver.send("l", Row(1, 0))
    driver.send("r", Row(1, 0))
    assert driver.dropped == {"expired": 1, "late": 1}


def test_an_asof_join_keeps_only_revise_bytes_for_corrections() -> None:
    driver = TestDriver(program(lambda left, right: latest(left, right, revise_bytes=0)))
    driver.send("l", Row(1, 0))
    driver.advance(HOUR)
    driver.send("r", Row(1, 0))
    assert (len(driver.read("out")), driver.dropped) == (1, {"late": 1})


def test_windows_after_a_join_wait_for_pairs_with_the_left_time() -> None:
    def join(left: Stream, right: Stream) -> Stream:
        pairs = left.join(right, "k", prefix="r_", within=9 * SECOND, grace=0 * SECOND, timestamp="left")
        return pairs.group_by("k").window(tumbling(SECOND)).aggregate("pairs", n=count())

    driver = TestDriver(program(join, idle=None))
    for topic, key, second in ("l", 1, 0), ("l", 2, 8), ("r", 3, 8), ("r", 1, 9), ("l", 4, 30), ("r", 5, 30):
        driver.send(topic, Row(key, 0, START + second * 1000))
    assert results(driver) == {(1, START, START + 1000, 1): 1}


@pytest.mark.parametrize("bound", [{}, {"within": SECOND}])
def test_a_pair_whose_condition_fails_is_reported_once_and_does_not_match(bound: dict[str, Any]) -> None:
    def join(left: Stream, right: Stream) -> Stream:
        method = left.join if bound else left.join_current
        return method(right, "k", how="anti", where=col("n") * col("r_n") > 0, prefix="r_", **bound)

    skipping = TestDriver(program(join, errors="skip"))
    stopping = TestDriver(program(join))
    for driver in skipping, stopping:
        driver.send("r", Row(1, 1 << 40))
        driver.put("l", Row(1, 1))
        driver.put("l", Row(1, 1 << 40))
    skipping.advance(HOUR)
    assert (results(skipping), skipping.dropped) == ({(1, 1 << 40, START): 1}, {"broken": 1})
    with pytest.raises(TaskFailed, match="l-0, offset 1"):
        stopping.run()


@pytest.mark.parametrize(("how", "expected"), [("semi", range(299)), ("anti", [299])])
def test_one_partner_ends_the_search(how: str, expected: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    sizes = []
    evaluate = PairTest._evaluated

    def counted(test: PairTest, pairs: Any, part: slice) -> Any:
        sizes.append(pairs.height)
        return evaluate(test, pairs, part)

    def join(left: Stream, right: Stream) -> Stream:
        return left.join(right, "k", how=how, where=col("n") < col("r_n"), prefix="r_", within=(0 * HOUR, HOUR))

    monkeypatch.setattr(PairTest, "_evaluated", counted)
    driver = TestDriver(program(join))
    for topic in "rl":
        for second in range(300):
            driver.put(topic, Row(1, second, START + second * 1000))
    driver.advance(3 * HOUR)
    assert sorted(row[1] for row in results(driver)) == list(expected)
    assert sum(sizes) < 300 * 20


def test_an_asof_join_keeps_partners_for_rows_that_an_earlier_join_delays() -> None:
    def join(left: Stream, right: Stream) -> Stream:
        return latest(left.join(right, "n", how="anti", prefix="r_", within=72 * HOUR, name="unpaid"), right)

    driver = TestDriver(program(join), now_ms=START)
    for day in range(12):
        for topic, number in ("r", -1), ("l", day):
            if day < 4:
                driver.send(topic, Row(1, number, driver.now_ms))
        driver.advance(24 * HOUR)
    assert (len(results(driver)), driver.dropped) == (4, {})


def test_a_window_after_a_merge_waits_for_the_rows_that_a_join_holds() -> None:
    def join(left: Stream, right: Stream) -> Stream:
        unpaid = left.join(right, "k", how="anti", prefix="r_", within=72 * HOUR).select("k")
        merged = unpaid.merge(left.select("k"), ordered=False)
        return merged.group_by("k").window(tumbling(SECOND)).aggregate("rows", n=count())

    driver = TestDriver(program(join), now_ms=START)
    driver.send("l", Row(1, 0))
    for _ in range(8):
        driver.advance(24 * HOUR)
    assert (results(driver), driver.dropped) == ({(1, START, START + 1000, 2): 1}, {})


def test_an_anti_join_reports_a_failing_partner_that_arrives_later() -> None:
    def join(left: Stream, right: Stream) -> Stream:
        return left.join(right, "k", how="anti", where=col("n") * col("r_n") > 0, prefix="r_", within=SECOND)

    driver = TestDriver(program(join, errors="skip"))
    for topic in "lr":
        driver.send(topic, Row(1, 1 << 40))
    driver.advance(HOUR)
    assert driver.dropped == {"broken": 1}


def test_the_stored_format_of_an_exact_lookup_is_unchanged() -> None:
    app = App("joins")
    rows = app.table("r", value=Row, timestamp="at")
    app.stream("l", value=Row, timestamp="at").join(rows, "k", prefix="r_", name="l-r-join", as_of="at").to("out")
    driver = TestDriver(app)
    for topic in "rl":
        driver.send(topic, Row(1, 2), key="1")
    entries = {record.key: record.value or b"" for record in driver.read("joins-l-r-join-changelog")}
    assert entries[b"ku1"].hex() == "80060a24181e43e7"
    assert entries[b"kvl1"] == b'\x80\x06\n$\x18\x1e@\x00\x01\x81\xc4\x00\xc4!\x01{"k":1,"n":2,"at":1700000000000}'


def test_a_lookup_as_of_a_time_finds_no_row_before_the_first() -> None:
    def join(left: Stream, right: Stream) -> Stream:
        return left.join(right, "k", how="left", prefix="r_", as_of=col("at") - 1).select("n", "r_n")

    app = App("joins")
    join(app.stream("l", value=Row, timestamp="at"), app.table("r", value=Row, timestamp="at")).to("out")
    driver = TestDriver(app)
    for topic, times in ("r", [1, 3]), ("l", range(5)):
        for time in times:
            driver.put(topic, Row(1, time, START + time), key="1")
    driver.run()
    assert list(results(driver)) == [(0, None), (1, None), (2, 1), (3, 1), (4, 3)]


@pytest.mark.parametrize(
    ("join", "sample"),
    [
        (
            lambda left, right: left.join_current(right, "k", how="left", prefix="r_"),
            {
                "420031": b'\0\0\0\1 \0\0\0\1\0\0\0\0\0\0\0{"k":1,"n":2,"at":1700000000000}',
                "410031": b'\0\0\0\1 \0\0\0\1\0\0\0\0\0\0\0{"k":1,"n":2,"at":1700000000000}',
            },
        ),
        (
            latest,
            {
                "723100008000018bcfe56800318000000000000001": b'{"k":1,"n":2,"at":1700000000000}',
                "788000018bcfe568003100008000018bcfe56800318000000000000001": b"1",
                "73": b"\x84\xa8sequence\x02\xa5final\xd3\xc0\x00\x00\x00\x00\x00\x00\x00"
                b"\xa6pruned\xd3\xc0\x00\x00\x00\x00\x00\x00\x00\xafrevisable_bytes ",
                "6c3100008000018bcfe5680032861bf0e14b369747c1be44f579213f038000000000000002": (
                    b'\x96\xc4\x011\xc4 {"k":1,"n":2,"at":1700000000000}'
                    b"\xcf\x00\x00\x01\x8b\xcf\xe5h\x00\xcf\x00\x00\x01\x8b\xcf\xe5h\x00\xc0\xc4 "
                    b'{"k":1,"n":2,"at":1700000000000}'
                ),
                "668000018bcfe568003100008000018bcfe5680032861bf0e14b369747c1be44f579213f038000000000000002": b"",
            },
        ),
    ],
)
def test_the_stored_format_is_unchanged(join: Callable[[Stream, Stream], Stream], sample: dict[str, bytes]) -> None:
    driver = TestDriver(program(join))
    for topic in "lr":
        driver.put(topic, Row(1, 2))
    driver.advance(HOUR)
    assert {key.hex(): value for key, value in stored(driver).items()} == sample


@pytest.mark.parametrize(
    ("join", "message"),
    [
        (lambda left, right: left.join_current(right, how="full"), "how must be"),
        (lambda left, right: left.join_current(right, where=lit(1), prefix="r_"), "not boolean"),
        (lambda left, right: left.join(right, ttl=None, timestamp="first"), "timestamp must be"),
        (lambda left, right: left.join(right, ttl=None, as_of="at"), "looks up a table"),
        (lambda left, right: left.join_asof(right, comparison="<", grace=SECOND), "remove grace"),
        (lambda left, right: left.join_asof(right, by="n", grace=SECOND), "compares event times"),
        (lambda left, right: left.join_asof(right, by="n", right_by=col("n") / 2), "same scalar type"),
    ],
)
def test_invalid_arguments_are_rejected(join: Callable[[Stream, Stream], Stream], message: str) -> None:
    with pytest.raises((ValueError, TypeError), match=message):
        program(join)
