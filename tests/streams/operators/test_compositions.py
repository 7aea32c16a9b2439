"""Random chains of operators equal plain loops over the whole data, also if idleness closes things early.

Each stage turns rows of (k, v, at) into such rows, where `at` is the record's timestamp. A last aggregation counts
the rows that have not been retracted.
"""

import random
from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from itertools import count as numbers
from typing import NamedTuple

import msgspec
import pytest

from moldau.streams import (
    App,
    Stream,
    TestDriver,
    col,
    count,
    count_distinct,
    hopping,
    record_timestamp,
    session,
    sliding,
    tumbling,
)
from moldau.streams import max as highest
from moldau.streams import sum as total
from tests.support.scale import seed_range

BEGIN = 1_700_000_000_000
STEP = 250  # of the timestamps, so that many are on the boundaries of windows
DISORDER = 2_000
GRACE = timedelta(milliseconds=DISORDER)
KEYS = {
    int: [-1, 0, 7],
    str: ["", "a", "ž"],
    Decimal: [Decimal("0.5"), Decimal(0), Decimal(100)],
    datetime: [datetime(year, 1, 1, tzinfo=UTC) for year in (1960, 1970, 2024)],
}
AGGREGATES = [(total("v"), sum), (highest("v"), max), (count_distinct("v"), lambda values: len(set(values)))]


def ms(time):
    return timedelta(milliseconds=time)


class Stage(NamedTuple):
    stream: Stream
    rows: list
    text: str
    is_updating: bool = False


@dataclass
class Program:
    rng: random.Random
    app: App
    key: type
    idle: timedelta | None
    name: Callable[[], str]
    row: type
    inputs: dict
    has_table: bool = False

    def source(self):
        topic = self.name()
        rng = self.rng
        rows = [(rng.choice(KEYS[self.key]), rng.randrange(9), BEGIN + STEP * rng.randrange(60)) for _ in range(14)]
        self.inputs[topic] = sorted(rows, key=lambda row: row[2] + rng.randrange(DISORDER))
        stream = self.app.stream(topic, value=self.row, timestamp="at", idle=self.idle)
        return Stage(stream.filter(col("v") >= 0), rows, "source")

    def chain(self, length):
        stage = self.source()
        for _ in range(length):
            takes_updates = [
                self.fixed,
                self.fixed,
                self.join,
                self.join,
                self.merge,
                self.lookup,
                self.stateless,
                self.calls,
            ]
            others = [] if stage.is_updating else [self.sessions, self.slide, self.process, self.deduplicate]
            after = self.rng.choice([*takes_updates, *others])(stage)
            stream = after.stream.select("k", "v", at=record_timestamp())
            stage = Stage(stream, after.rows, f"{stage.text} > {after.text}", stage.is_updating or after.is_updating)
        return stage

    def aggregated(self, stage, window, windows_of):
        """`windows_of(times)` gives the windows of a key as (first, last) milliseconds."""
        aggregate, function = self.rng.choice(AGGREGATES)
        emit = self.rng.choice(["close", "close", "update"])
        table = stage.stream.group_by("k").window(window, grace=GRACE, emit=emit).aggregate(self.name(), v=aggregate)
        groups = defaultdict(list)
        for k, v, at in stage.rows:
            groups[k].append((at, v))
        rows = [
            (k, function([v for at, v in group if first <= at <= last]), last)
            for k, group in groups.items()
            for first, last in windows_of(sorted({at for at, _ in group}))
        ]
        return Stage(table, rows, f"{aggregate!r} in {window!r} on {emit}", is_updating=True)

    def fixed(self, stage):
        size, every = self.rng.choice([(1000, 1000), (3000, 3000), (3000, 1000), (2500, 1000)])

        def windows_of(times):
            starts = {start for at in times for start in range(at // every * every, at - size, -every)}
            return [(start, start + size - 1) for start in starts]

        return self.aggregated(
            stage, tumbling(ms(size)) if size == every else hopping(ms(size), every=ms(every)), windows_of
        )

    def sessions(self, stage):
        gap = self.rng.choice([500, 2000])

        def windows_of(times):
            found = []
            for at in times:
                first = found.pop()[0] if found and at <= found[-1][1] else at
                found.append((first, at + gap - 1))
            return found

        return self.aggregated(stage, session(ms(gap)), windows_of)

    def slide(self, stage):
        return self.aggregated(stage, sliding(ms(1500), per_record=True), lambda times: [(t - 1500, t) for t in times])

    def join(self, stage):
        other = self.chain(self.rng.randrange(2))
        how = self.rng.choice(["inner", "inner", "left", "right", "outer"])
        bound, pairs = self.rng.choice(
            [
                ({"within": ms(1000), "grace": GRACE}, lambda a, b: abs(a - b) <= 1000),
                ({"within": (ms(0), ms(1500)), "grace": GRACE}, lambda a, b: 0 <= b - a <= 1500),
                ({"window": tumbling(ms(2000)), "grace": GRACE}, lambda a, b: a // 2000 == b // 2000),
                ({"ttl": ms(1000), "grace": GRACE}, lambda a, b: abs(a - b) <= 1000),
                *[({"ttl": None}, lambda a, b: True)] * (how == "inner"),
            ]
        )
        joined = stage.stream.join(other.stream, on="k", how=how, prefix="r_", name=self.name(), **bound)
        stream = joined.select(k=col("k").fill_null(col("r_k")), v=col("v").fill_null(0) + col("r_v").fill_null(0))
        found = [(a, b) for a in stage.rows for b in other.rows if a[0] == b[0] and pairs(a[2], b[2])]
        rows = [(a[0], a[1] + b[1], max(a[2], b[2])) for a, b in found]
        for side, (each, name) in enumerate(((stage, "left"), (other, "right"))):
            matched = {pair[side] for pair in found}
            rows += [row for row in each.rows if row not in matched and how in (name, "outer")]
        return Stage(stream, rows, f"{how} join {bound} ({other.text})", other.is_updating or how != "inner")

    def typed(self, stream):
        row = self.row
        return stream.map(lambda each: row(each.k, each.v, each.at), value=row)

    def merge(self, stage):
        other = self.chain(self.rng.randrange(2))
        stream = self.typed(stage.stream).merge(self.typed(other.stream), name=self.name())
        return Stage(stream, stage.rows + other.rows, f"merge ({other.text})", other.is_updating)

    def lookup(self, stage):
        is_global = self.rng.random() < 0.5
        topic = "global" if is_global else "table"
        table = (self.app.global_table if is_global else self.app.table)(topic, value=Bonus)
        self.has_table = True
        joined = stage.stream.join(table, on=col("v") % 3, **({} if is_global else {"name": self.name()}))
        rows = [(k, v + 10, at) for k, v, at in stage.rows if v % 3]
        return Stage(joined.select("k", v=col("v") + col("bonus")), rows, f"join {topic}")

    def stateless(self, stage):
        stream = self.typed(stage.stream).filter(col("v") % 4 != 1).flat_map(lambda row: [row] * 2, value=self.row)
        return Stage(stream.with_key("v"), [row for row in stage.rows if row[1] % 4 != 1] * 2, "stateless")

    def calls(self, stage):
        async def increment(each):
            return self.row(each.k, each.v + 1, each.at)

        stream = stage.stream.map(increment, value=self.row, name=self.name())
        return Stage(stream, [(k, v + 1, at) for k, v, at in stage.rows], "async")

    def tables(self, stage):
        """Only at the end of a chain, because the result has no event time."""
        other = self.chain(self.rng.randrange(2))
        how = self.rng.choice(["inner", "left"])
        per_time = stage.stream.group_by("k", "at").aggregate(self.name(), v=total("v"))
        per_key = other.stream.group_by("k").aggregate(self.name(), v=highest("v")).filter(col("v") % 2 == 0)
        joined = per_time.join(per_key, on="k", how=how, prefix="r_", name=self.name())
        sums = defaultdict(int)
        most = {k: v for k, v, _ in sorted(other.rows)}
        for k, v, at in stage.rows:
            sums[k, at] += v
        even = {k: v for k, v in most.items() if v % 2 == 0}
        rows = [(k, v + even.get(k, 0), at) for (k, at), v in sums.items() if k in even or how == "left"]
        stream = joined.select("k", "at", v=col("v") + col("r_v").fill_null(0))
        return Stage(stream, rows, f"{stage.text} > {how} join of tables ({other.text})")

    def process(self, stage):
        row = self.row

        def delay(each, ctx):
            ctx.state = [*(ctx.state or []), (ctx.time + 750, each.v)]
            ctx.set_timer(ctx.time + 750, name=str(ctx.time))

        def release(ctx):
            for at, v in ctx.state:
                if at == ctx.time:
                    ctx.emit(row(ctx.key, v, at))
            ctx.state = [each for each in ctx.state if each[0] != ctx.time]

        grouped = stage.stream.group_by("k")
        stream = grouped.process(self.name(), delay, on_timer=release, state=list[tuple[int, int]], value=row)
        return Stage(stream, [(k, v, at + 750) for k, v, at in stage.rows], "process")

    def deduplicate(self, stage):
        stream = stage.stream.deduplicate("k", "v", "at", within=timedelta(minutes=1), name=self.name())
        return Stage(stream, list(set(stage.rows)), "deduplicate")


class Bonus(msgspec.Struct):
    bonus: int


def feed(program, driver, partitions):
    rng = program.rng
    waiting = dict(program.inputs)
    for key in ("1", "2") if program.has_table else ():
        driver.put("table", Bonus(10), key=key, at=0)
        driver.put("global", Bonus(10), key=key, at=0)
    while any(waiting.values()):
        for topic, rows in waiting.items():
            some = rng.choice([0, 2, 5, 9])
            for row in rows[:some]:
                driver.put(topic, program.row(*row), partition=rng.randrange(partitions))
            waiting[topic] = rows[some:]
        driver.advance(timedelta(seconds=rng.choice([0, 0, 6, 20])))
        if rng.random() < 0.2:
            driver.save()
        if rng.random() < 0.3:
            driver.restart()
    if program.idle is None or rng.random() < 0.5:
        for topic in waiting:
            for partition in range(partitions):
                driver.put(topic, program.row(KEYS[program.key][0], -1, BEGIN + 100_000), partition=partition)
        driver.run()
    else:
        driver.advance(timedelta(minutes=2))


@pytest.mark.slow
@pytest.mark.parametrize("seed", seed_range("compositions", test=2, prove=300))
def test_a_chain_of_operators_equals_plain_loops(seed):
    rng = random.Random(seed)
    key = rng.choice(list(KEYS))
    names = numbers()
    row = msgspec.defstruct("Row", [("k", key), ("v", int), ("at", int)])
    idle = rng.choice([None, timedelta(seconds=5), timedelta(seconds=5)])
    program = Program(rng, app=App("chain"), key=key, idle=idle, name=lambda: f"s{next(names)}", row=row, inputs={})
    stage = program.chain(rng.randint(2, 3))
    stage = program.tables(stage) if rng.random() < 0.25 else stage
    stage.stream.group_by("k", "v", "at").aggregate("rows", n=count()).to("rows")
    partitions = rng.randint(1, 2)
    memory = {"memory_bytes": 0} if rng.random() < 0.1 else {}
    driver = TestDriver(program.app, partitions=partitions, now_ms=BEGIN + 200_000, strict_clock=True, **memory)
    feed(program, driver, partitions)
    driver.close()
    result = msgspec.defstruct("Result", [("n", int)], bases=(row,))
    last = [each.decode(result) for each in {each.key: each for each in driver.read("rows")}.values()]
    found = Counter({(each.k, each.v, each.at): each.n for each in last if each})
    wanted = Counter(stage.rows)
    dropped = {reason: n for reason, n in driver.dropped.items() if reason not in ("unmatched", "duplicate")}
    assert (dropped, found - wanted, wanted - found) == ({}, {}, {}), f"idle={idle}: {stage.text}"
