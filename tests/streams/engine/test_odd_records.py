"""No record stops a program that has dead letters."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

import msgspec
import pytest

from moldau.streams import App, Stream, TestDriver, col, count, count_distinct, min, session

HOUR = timedelta(hours=1)
UNTIL = col("until")
FIRST = b'{"until": "0001-01-01T00:00:00Z"}'
LAST = b'{"until": "9999-12-31T23:59:59Z"}'
YEAR_0 = FIRST.replace(b"Z", b"+01:00")
YEAR_10000 = LAST.replace(b"Z", b"-05:00")


class Contract(msgspec.Struct):
    until: datetime = datetime(2030, 1, 1, tzinfo=UTC)
    renewals: list[datetime] = []
    note: Any = None


def mistyped(contract: Contract) -> Contract:
    return Contract(contract.note or contract.until)


def forked(contracts: Stream) -> Stream:
    contracts.filter(lambda _: True).to("copies")
    return contracts


def run(build: Callable[[Stream], Stream], odd: bytes) -> TestDriver:
    app = App("test")
    build(app.stream("in", value=Contract, dead_letters="dead")).to("out")
    driver = TestDriver(app, partitions=1)
    for time, value in ((1, b"{}"), (2, odd), (100_000_000, b"{}")):
        driver.send("in", value, key=str(time), at=time)
    return driver


CASES: dict[str, tuple[Callable[[Stream], Stream], bytes]] = {
    "local date": (lambda rows: rows.select(day=UNTIL.dt.date("Europe/Berlin")), LAST),
    "truncate": (lambda rows: rows.select(day=UNTIL.dt.truncate("1d", "Asia/Tokyo")), FIRST),
    "min": (lambda rows: rows.group_all().aggregate("t", until=min(UNTIL)), YEAR_0),
    "distinct": (lambda rows: rows.group_all().aggregate("t", n=count_distinct(UNTIL)), YEAR_0),
    "session": (lambda rows: rows.group_all().window(session(HOUR)).aggregate("t", until=min(UNTIL)), YEAR_0),
    "group": (lambda rows: rows.group_by("until").aggregate("t", n=count()), YEAR_10000),
    "list": (
        lambda rows: rows.group_by("renewals").aggregate("t", n=count()),
        b'{"renewals": ["0001-01-01T00:00:00+01:00"]}',
    ),
    "mistyped map": (lambda rows: rows.map(mistyped).deduplicate(within=HOUR), b'{"note": "x"}'),
    "mistyped reduce": (lambda rows: rows.group_all().reduce("t", lambda _, new: mistyped(new)), b'{"note": "x"}'),
    "deep copy": (forked, b'{"note": %s%s}' % (b"[" * 600, b"]" * 600)),
}


@pytest.mark.essential
@pytest.mark.parametrize("case", CASES)
def test_only_the_odd_record_is_a_dead_letter(case: str) -> None:
    driver = run(*CASES[case])
    assert driver.read("out")
    assert (len(driver.read("dead")), driver.dropped) == (1, {"broken": 1})


def test_a_time_beyond_the_calendar_can_be_compared_and_passed_on() -> None:
    later = datetime(2040, 1, 1, tzinfo=UTC)
    driver = run(lambda rows: rows.filter(col("until") > later).select("until"), YEAR_10000)
    assert [record.json() for record in driver.read("out")] == [{"until": "9999-12-31T23:59:59-05:00"}]
