"""What is retracted is what was added, even if the user's functions never give the same result twice."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from random import Random
from typing import Any

import msgspec
import pytest

from moldau import streams
from moldau.streams import App, StateMismatch, Stream, StreamRecord, TestDriver, col, count, map_columns
from moldau.streams.engine.sink_writer import RETRACTION
from tests.support.scale import seed_range

MINUTE = timedelta(minutes=1)
START = 1_699_999_980_000
KEYS = "abcde"
SENT = "shop-rows-table-sent-816ed70b-changelog"


class Row(msgspec.Struct):
    id: str
    cents: int


class Dice:
    """Provides impure functions."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)

    def roll(self, _value: object = None) -> int:
        return self.random.randrange(3)

    def priced(self, row: Any) -> Row:
        return Row(row.id, 600 // self.random.randrange(6))  # it fails at times

    def items(self, row: Any) -> list[Row]:
        return [Row(row.id, self.roll() + 1) for _ in range(self.roll())]

    async def fetched(self, row: Any) -> list[Row]:
        return self.items(row)

    def records(self, record: StreamRecord[Any]) -> list[StreamRecord[Row]]:
        return [StreamRecord(str(self.roll()), row, record.timestamp) for row in self.items(record.value)]

    def price(self, cents: int) -> int:
        return cents + self.roll()


def table(app: App) -> Stream:
    return app.table("rows", value=Row, errors="skip")


def stream(app: App, topic: str = "rows") -> Stream:
    return app.stream(topic, value=Row, errors="skip")


def windows(app: App, window: Any) -> Stream:
    return stream(app).group_by("id").window(window, emit="update").aggregate("windows", cents=streams.sum("cents"))


# In each of these, an id has at most one row.
SOURCES: dict[str, Callable[[App], Stream]] = {
    "table": table,
    "sums": lambda app: stream(app).group_by("id").aggregate("sums", cents=streams.sum("cents")),
    "merged": lambda app: table(app).merge(app.table("others", value=Row)),
    "windows": lambda app: windows(app, streams.tumbling(MINUTE)),
    "sessions": lambda app: windows(app, streams.session(MINUTE)),
    "outer": lambda app: stream(app).join(stream(app, "partners"), on="id", how="left", ttl=MINUTE, prefix="r_"),
}
STEPS: dict[str, Callable[[Stream, Dice], Stream]] = {
    "filter": lambda rows, dice: rows.filter(dice.roll),
    "map": lambda rows, dice: rows.map(dice.priced),
    "flat_map": lambda rows, dice: rows.flat_map(dice.items),
    "async": lambda rows, dice: rows.flat_map(dice.fetched),
    "branch": lambda rows, dice: rows.branch(dice.roll)[1],
    "with_key": lambda rows, dice: rows.with_key(dice.roll).filter(streams.record_key() != "0"),
    "map_record": lambda rows, dice: rows.map_record(dice.records, value=Row),
    "columns": lambda rows, dice: rows.select(
        "id", cents=map_columns(lambda cents: cents + dice.roll(), "cents", returns=int)
    ),
}


def latest(driver: TestDriver, topic: str) -> dict[Any, Any]:
    """Return what compaction would leave of a topic."""
    values = {(record.partition, record.key): record.value for log in driver._log(topic) for record in log}
    return {key: value for (_, key), value in values.items() if value is not None}


def rows_of(driver: TestDriver, topic: str) -> list[Any]:
    return list(map(msgspec.json.decode, latest(driver, topic).values()))


def add_total(rows: Stream, name: str = "total") -> None:
    rows.group_all().aggregate(name, n=count(), cents=streams.sum("cents")).to(name)


def total(driver: TestDriver, name: str = "total") -> tuple[int, int]:
    return next(((row["n"], row["cents"]) for row in rows_of(driver, name)), (0, 0))


@pytest.mark.slow
@pytest.mark.parametrize("source", SOURCES)
@pytest.mark.parametrize("seed", seed_range("impure_function_seeds", test=1, prove=40))
def test_a_total_has_the_latest_results_of_impure_functions(source: str, seed: int) -> None:
    random = Random(f"{source} {seed}")
    dice = Dice(seed)
    names = random.sample(sorted(STEPS), 2)
    results: dict[str, list[int]] = {}

    def forget(row: Any) -> None:
        results[row.id] = []

    def program(version: int) -> App:
        app = App("shop")
        rows = SOURCES[source](app).peek(forget).filter(col("cents") > -version)
        for name in names:
            rows = STEPS[name](rows, dice)
        add_total(rows.peek(lambda row: results[row.id].append(row.cents)))
        return app

    driver = TestDriver(program(0), partitions=2, now_ms=START)
    sent = Counter[str]()

    def change(keys: list[str], time: int) -> None:
        for key in keys:
            sent[key] += 1
            if source == "outer":
                if sent[key] <= 2:
                    driver.put("rows" if sent[key] == 1 else "partners", Row(key, 7), key=key, at=time)
            elif source in ("table", "merged") and random.random() < 0.3:
                driver.put("rows", None, key=key, at=time)
                results[key] = []
            else:
                driver.put("rows", Row(key, sent[key]), key=key, at=time)
        driver.run()

    for turn in range(1, 7):
        action = random.choice(["snapshot", "restart", "keep", "rebuild"])
        if action == "rebuild" and max(sent.values(), default=0) > 1 and source == "outer":
            action = "keep"  # a pair never changes again
        if action == "snapshot":
            driver.save()
        else:
            edited = None if action == "restart" else program(turn)
            driver.restart(edited, rebuild=action == "rebuild", keep_state=action == "keep")
        # `peek` does not see a rebuild's results, so all of them are replaced.
        change(random.sample(KEYS, len(KEYS) if action == "rebuild" else 3), START + turn)
        expected = [cents for items in results.values() for cents in items]
        assert total(driver) == (len(expected), sum(expected)), (names, action)


@pytest.mark.slow
@pytest.mark.parametrize("step", [*STEPS, "sql"])
def test_nothing_is_left_of_deleted_rows(step: str) -> None:
    app = App("shop")
    dice = Dice(1)
    if step == "sql":
        query = "SELECT id, price(cents) AS cents FROM t WHERE price(cents) > cents"
        rows = app.sql(query, tables={"t": table(app)}, functions={"price": dice.price})
    else:
        rows = STEPS[step](table(app), dice)
    rows.group_by("cents").aggregate("groups", n=count()).to("groups")
    rows.to("copy")
    rows.to(lambda _: f"route-{dice.roll()}")
    driver = TestDriver(app)
    for cents in 1, 2, None:
        for key in map(str, range(20)):
            driver.put("rows", cents and Row(key, cents), key=key)
        driver.run()
        for topic in "groups", "copy", "route-0", *app.plan().sent:
            assert bool(latest(driver, topic)) == bool(cents), topic


@pytest.mark.parametrize("step", ["flat_map", "async"])
@pytest.mark.old_defaults
def test_results_are_retracted_from_a_topic_and_forgotten_when_final(step: str) -> None:
    app = App("shop")
    STEPS[step](SOURCES["outer"](app), Dice(0)).to("out")
    driver = TestDriver(app, now_ms=START)
    for key in KEYS * 2:  # equal rows with different results
        driver.put("rows", Row(key, 1))
    driver.run()
    added = Counter(record.value for record in driver.read("out"))
    for key in KEYS:
        driver.put("partners", Row(key, 1))
    driver.run()
    assert added == Counter(record.value for record in driver.read("out") if RETRACTION in dict(record.headers))

    def stored() -> int:
        return sum(key.startswith(b"kw") for key in latest(driver, app.plan().changelogs[-1]))

    assert stored() == len(KEYS)
    for topic in "rows", "partners":
        driver.send(topic, Row("z", 1), at=START + 600_000)
    assert stored() == 1


def filtered(condition: Any, other: Any = None) -> App:
    app = App("shop")
    rows = table(app)
    add_total(rows.filter(condition))
    if other is not None:
        add_total(rows.filter(other), "other")
    return app


def test_a_function_is_not_called_for_old_values_even_after_spilling() -> None:
    calls: list[Row] = []
    driver = TestDriver(filtered(calls.append), memory_bytes=0)
    for row in Row("a", 1), Row("a", 2), None:
        driver.send("rows", row, key="a")
    assert calls == [Row("a", 1), Row("a", 2)]


def test_a_rebuild_replaces_only_the_results_of_the_edited_branch(monkeypatch: pytest.MonkeyPatch) -> None:
    def is_enabled(_row: Row) -> bool:
        return "SHOP_ENABLED" in os.environ

    driver = TestDriver(filtered(lambda row: row.cents > 9, is_enabled))
    driver.send("rows", Row("a", 5), key="a")
    monkeypatch.setenv("SHOP_ENABLED", "1")
    driver.restart(filtered(is_enabled, is_enabled), rebuild=True)
    driver.send("rows", Row("b", 1), key="b")
    assert (total(driver), total(driver, "other")) == ((2, 6), (1, 1))
    monkeypatch.delenv("SHOP_ENABLED")
    driver.send("rows", None, key="a")
    assert total(driver) == total(driver, "other") == (1, 1)


def test_stored_sample_and_rows_of_an_earlier_release() -> None:
    driver = TestDriver(filtered(lambda row: row.cents > 1))
    driver.send("rows", Row("a", 5), key="a")
    driver.send("rows", Row("b", 1), key="b")
    assert latest(driver, SENT) == {
        b"kw\x91\xc4\x01a": b"\x81\xc4\x11\x91\x82\xa4\0key\xc4\x01a\xa5cents\x05\x01",
        b"kw\x91\xc4\x01b": b"\x81\xc4\x01\x90\x01",
    }
    driver._log(SENT)[0].clear()
    driver.restart()
    driver.send("rows", Row("b", 2), key="b")
    driver.send("rows", Row("a", 7), key="a")
    assert total(driver) == (2, 9)


def test_results_that_missed_updates_are_not_used_again() -> None:
    driver = TestDriver(filtered(lambda row: row.cents > 0))
    driver.send("rows", Row("a", 5), key="a")
    driver.restart(filtered(col("cents") > 0), keep_state=True)
    driver.send("rows", Row("a", 1), key="a")
    with pytest.raises(StateMismatch, match="outdated"):
        driver.restart(filtered(lambda row: row.cents > 0))
    driver.restart(filtered(lambda row: row.cents > 0), keep_state=True)
    driver.send("rows", Row("a", 2), key="a")
    assert total(driver) == (1, 2)


def test_expressions_streams_and_a_mapped_output_store_nothing() -> None:
    app = App("shop")
    rows = table(app)
    add_total(rows.filter(col("cents") > 0).with_key("cents").peek(print))
    add_total(stream(app, "orders").filter(bool), "orders-total")
    rows.map(Dice(0).priced).to("priced")
    app.sql("SELECT md5(id) AS m, unnest([cents, 1]) AS c FROM t", tables={"t": rows}).to("hashed")
    assert not app.plan().sent


class Invoice(msgspec.Struct):
    day: date
    at: datetime
    amount: Decimal
    weight: float


def test_fields_and_values_are_restored_exactly() -> None:
    def invoice(row: Row) -> Invoice:
        at = datetime(2026, 1, row.cents, microsecond=1, tzinfo=UTC)
        return Invoice(at.date(), at, Decimal(row.cents) / 8, row.cents)  # an int where a float is declared

    app = App("shop")
    invoices = app.table("rows", value=Row).map(invoice)
    invoices.group_by("day", "at", "amount").aggregate("days", weight=streams.sum("weight")).to("days")
    add_total(invoices.join(stream(app, "partners"), ttl=None))
    driver = TestDriver(app)
    driver.send("partners", Row("a", 9), key="a")
    for cents in 1, 2:
        driver.send("rows", Row("a", cents), key="a")
    assert [row["day"] for row in rows_of(driver, "days")] == ["2026-01-02"]
    assert total(driver) == (1, 9)


def test_a_lookup_loses_a_row_that_the_filter_now_rejects() -> None:
    app = App("shop")
    allowed = {"a"}
    stream(app, "orders").join(table(app).filter(lambda row: row.id in allowed), on="id", prefix="r_").to("out")
    driver = TestDriver(app, now_ms=START)
    driver.send("rows", Row("a", 1), key="a", at=START)
    driver.send("orders", Row("a", 10), at=START + 1)
    allowed.clear()
    driver.send("rows", None, key="a", at=START + 2)
    driver.send("orders", Row("a", 20), at=START + 3)
    assert [record.json()["cents"] for record in driver.read("out")] == [10]
