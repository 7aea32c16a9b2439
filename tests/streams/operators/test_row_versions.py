"""A lookup in an aggregated table equals a row-by-row model, however the records are batched."""

import random
from collections import Counter
from datetime import timedelta

import msgspec
import pytest

from moldau.streams import App, TestDriver, col, count, count_distinct
from moldau.streams import max as highest
from moldau.streams import sum as total
from tests.support.scale import only_in_prove, seed_range, slow_after_first

BEGIN = 1_700_000_000_000
PARTITIONS = 2


class Payment(msgspec.Struct):
    user: int
    v: int


class Visit(msgspec.Struct):
    id: int
    who: int


def added(a, b):
    return Payment(a.user, a.v + b.v)


def by_user(aggregate):
    return lambda payments: payments.group_by("user").aggregate("t", v=aggregate)


def of_user(function):
    return lambda rows, user: function(found) if (found := [v for each, v in rows if each == user]) else None


def users_with_count(rows, wanted):
    return list(Counter(user for user, _ in rows).values()).count(wanted) or None


# How each table is built, and its value for a key, given the payments until then.
TABLES = {
    "sum": (by_user(total("v")), of_user(sum)),
    "max": (by_user(highest("v")), of_user(max)),
    "distinct": (by_user(count_distinct("v")), of_user(lambda values: len(set(values)))),
    "reduce": (lambda payments: payments.group_by("user").reduce("t", added), of_user(sum)),
    "filtered": (
        lambda payments: by_user(total("v"))(payments).filter(col("v") % 2 == 0).select(v=col("v") + 1),
        of_user(lambda values: None if sum(values) % 2 else sum(values) + 1),
    ),
    "regrouped": (
        lambda payments: by_user(count())(payments).group_by(n=col("v")).aggregate("users", v=count()),
        users_with_count,
    ),
}


def joined(build, **options):
    app = App("test")
    table = build(app.stream("payments", value=Payment, **options))
    table.to("table")
    app.stream("visits", value=Visit, idle=None).join(table, on="who", how="left", prefix="t_").to("out")
    return app


@pytest.mark.parametrize("seed", seed_range("row_versions", test=1, prove=40))
@pytest.mark.parametrize(
    "kind", [*slow_after_first(["sum", "reduce", "regrouped"]), *only_in_prove("max", "distinct", "filtered")]
)
def test_a_replay_sees_the_row_of_each_time(kind, seed):
    dice = random.Random(f"{kind}{seed}")
    build, model = TABLES[kind]
    driver = TestDriver(joined(build, idle=None), partitions=PARTITIONS)
    # Each partition is slightly out of order. A payment counts from the time that its partition has reached.
    logs = {}
    payments = []
    visits = []
    for partition in range(PARTITIONS):
        log = logs.setdefault(("payments", partition), [])
        reached = 0
        for at in sorted((dice.randrange(40) for _ in range(10)), key=lambda at: at + dice.randrange(6)):
            log.append((Payment(dice.randint(1, 3), dice.randrange(9)), at))
            reached = max(reached, at)
            payments.append((reached, log[-1][0].user, log[-1][0].v))
        log.append((Payment(99, 0), 1000))
        log = logs["visits", partition] = []
        for at in sorted(dice.randrange(45) for _ in range(15)):
            log.append((Visit(len(visits), dice.randint(1, 3)), at))
            visits.append((at, log[-1][0].who))
    while logs:
        topic, partition = place = dice.choice(sorted(logs))
        value, at = logs[place].pop(0)
        driver.put(topic, value, at=BEGIN + at, partition=partition)
        if not logs[place]:
            del logs[place]
        if dice.random() < 0.05:
            driver.run()
            if dice.random() < 0.5:
                driver.restart()
    driver.run()

    def row(time, key):
        return model([(user, v) for at, user, v in payments if at <= time], key)

    found = {each["id"]: each["t_v"] for each in (record.json() for record in driver.read("out"))}
    assert sorted(found) == list(range(len(visits)))
    assert found == {number: row(at, who) for number, (at, who) in enumerate(visits)}


def test_a_record_that_fails_is_skipped_and_counted_once():
    def checked(a, b):
        return Payment(a.user, a.v + 10 // b.v)

    driver = TestDriver(joined(lambda payments: payments.group_by("user").reduce("t", checked), errors="skip"))
    for at, v in enumerate([1, 0, 5, 10]):
        driver.put("payments", Payment(1, v), at=BEGIN + at)
    driver.send("visits", Visit(0, 1), at=BEGIN + 2)
    assert [record.json()["t_v"] for record in driver.read("out")] == [3]
    assert sum(driver.dropped.values()) == 1


def test_an_expired_row_is_gone_for_later_records():
    driver = TestDriver(
        joined(lambda payments: payments.group_by("user").aggregate("t", v=count(), ttl=timedelta(minutes=1))),
        now_ms=BEGIN,
    )
    driver.send("payments", Payment(1, 0))
    driver.advance(timedelta(seconds=30))
    driver.send("visits", Visit(0, 1))
    driver.advance(timedelta(minutes=1))
    driver.send("visits", Visit(1, 1))
    assert [record.json()["t_v"] for record in driver.read("out")] == [1, None]
