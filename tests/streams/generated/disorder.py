"""Jobs for each kind of step that depends on time, and the orders in which their input can arrive."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from random import Random
from typing import NamedTuple

import msgspec

from moldau.streams import (
    App,
    Frame,
    calendar,
    count,
    count_distinct,
    hopping,
    lag,
    max,
    record_timestamp,
    running,
    session,
    sliding,
    sum,
    tumbling,
)

SECOND = 1000
MINUTE = 60 * SECOND
HOUR = 60 * MINUTE
DAY = 24 * HOUR
NOW = 1_800_000_000_000
UNIT = 10 * MINUTE  # the size of a window
SPAN = timedelta(milliseconds=UNIT)


class Event(msgspec.Struct):
    id: int
    k: str
    v: int
    t: int


class Arrival(NamedTuple):
    clock: int
    topic: str
    event: Event


class Job(NamedTuple):
    """A program that reads the topics `a` and `b` and writes `o`, and the query that gives its final rows.

    A result replaces an earlier one with the same `identity` columns. Without them, only a retraction removes a row.
    """

    build: Callable[[App], None]
    answer: str
    identity: tuple[str, ...] = ()


def a(app):
    return app.stream("a", value=Event, timestamp="t")


def b(app):
    return app.stream("b", value=Event, timestamp="t")


def windowed(window, *, emit="close", **columns):
    def build(app):
        a(app).group_by("k").window(window, emit=emit).aggregate("w", **columns).to("o")

    return build


def view(query):
    columns = "(id BIGINT, k TEXT, v BIGINT, t BIGINT) WITH (timestamp = 't')"
    script = f"CREATE TABLE a {columns}; CREATE TABLE b {columns}; CREATE MATERIALIZED VIEW o AS {query}"
    return lambda app: app.sql(script.replace("$UNIT", "INTERVAL 10 MINUTES"))


def joined(how, **bound):
    def build(app):
        pairs = a(app).join(b(app), "k", how=how, prefix="b_", **bound)
        (pairs.select("id") if how in ("semi", "anti") else pairs.select("id", "b_id")).to("o")

    return build


def windows_of_windows(app):
    small = a(app).group_by("k").window(tumbling(SPAN)).aggregate("small", n=sum("v"))
    small.group_all().window(tumbling(3 * SPAN)).aggregate("large", top=max("n"), groups=count()).to("o")


def totals_of_sessions(app):
    sessions = a(app).group_by("k").window(session(SPAN)).aggregate("sessions", n=count())
    sessions.group_by("k").aggregate("totals", sessions=count(), longest=max("n")).to("o")


def windows_of_pairs(app):
    pairs = a(app).join(b(app), "k", how="left", prefix="b_", within=SPAN, timestamp="left")
    pairs.group_by("k").window(tumbling(SPAN)).aggregate("w", n=count()).to("o")


def windows_of_distinct(app):
    distinct = a(app).deduplicate("id", within=SPAN)
    distinct.group_by("k").window(tumbling(SPAN)).aggregate("w", n=count()).to("o")


def windows_of_both(app):
    a(app).merge(b(app)).group_by("k").window(tumbling(SPAN)).aggregate("w", n=count()).to("o")


def processed_windows(app):
    def report(row, ctx):
        seen = ctx.state or []
        assert ctx.is_revision == (row.window_start in seen)
        ctx.state = [*seen, row.window_start]
        ctx.emit({"k": row.k, "window_start": row.window_start, "n": row.n})

    counts = a(app).group_by("k").window(tumbling(SPAN)).aggregate("w", n=count())
    counts.group_by("k").process("reports", report, state=list[int], value=dict).to("o")


def neighbours(app):
    columns = {"previous": lag("id"), "total": running(sum("v")), "near": running(sum("v"), Frame(-2, 0))}
    results = a(app).over("over", columns, group_by="k", order_by=[record_timestamp(), "id"])
    results.select("id", *columns).to("o")


def nearest(app):
    pairs = a(app).join_asof(b(app), "k", how="left", prefix="b_", grace=timedelta(seconds=1))
    pairs.select("id", "b_t").to("o")


START = f"t // {UNIT} * {UNIT}"
WINDOW = ("k", "window_start")
TUMBLED = f"SELECT k, {START} AS window_start, {{}} FROM {{}} GROUP BY ALL"
SESSIONS = f"""(
    SELECT k, min(t) AS window_start, max(t) + {UNIT} AS window_end, count(*) AS n FROM (
        SELECT *, sum(is_first::INT) OVER (PARTITION BY k ORDER BY t, id) AS number FROM (
            SELECT *, coalesce(t - lag(t) OVER (PARTITION BY k ORDER BY t, id) >= {UNIT}, true) AS is_first FROM a))
    GROUP BY k, number)"""
NEAR = f"a.k = b.k AND b.t BETWEEN a.t - {UNIT} AND a.t + {UNIT}"
LAG = "SELECT id, lag(id) OVER (PARTITION BY k ORDER BY t, id) AS previous FROM a"
ASOF = "SELECT a.id, b.t AS b_t FROM a ASOF LEFT JOIN b ON a.k = b.k AND a.t >= b.t"
PAIRS = f"SELECT a.id, b.id AS b_id FROM a {{}} JOIN b ON {NEAR}"
TOP = "SELECT {} AS s, id FROM {} QUALIFY row_number() OVER (PARTITION BY {} ORDER BY v DESC, id) <= 2"

JOBS = {
    "tumbling": Job(
        windowed(tumbling(SPAN), n=count(), s=sum("v")), TUMBLED.format("count(*) n, sum(v) s", "a"), WINDOW
    ),
    "early": Job(windowed(tumbling(SPAN), emit="update", n=count()), TUMBLED.format("count(*) n", "a"), WINDOW),
    "stored": Job(windowed(tumbling(SPAN), n=count_distinct("v")), TUMBLED.format("count(DISTINCT v) n", "a"), WINDOW),
    "hopping": Job(
        windowed(hopping(3 * SPAN, SPAN), n=sum("v")),
        f"SELECT k, {START} - i * {UNIT} AS window_start, sum(v) n FROM a, range(3) AS r(i) GROUP BY ALL",
        WINDOW,
    ),
    "calendar": Job(
        windowed(calendar("day"), n=count()),
        f"SELECT k, t // {DAY} * {DAY} AS window_start, count(*) n FROM a GROUP BY ALL",
        WINDOW,
    ),
    "session": Job(windowed(session(SPAN), n=count()), f"FROM {SESSIONS}", (*WINDOW, "window_end")),
    "sliding": Job(
        windowed(sliding(SPAN), n=sum("v")),
        f"""SELECT a.k, e AS window_end, sum(v) n FROM (SELECT k, t AS e FROM a UNION SELECT k, t + {UNIT + 1} FROM a) w
        JOIN a ON a.k = w.k AND t BETWEEN e - {UNIT} AND e GROUP BY ALL""",
        ("k", "window_end"),
    ),
    "windows of windows": Job(
        windows_of_windows,
        f"""SELECT window_start // {3 * UNIT} * {3 * UNIT} AS window_start, max(n) top, count(*) "groups"
        FROM ({TUMBLED.format("sum(v) n", "a")}) GROUP BY ALL""",
        ("window_start",),
    ),
    "totals of sessions": Job(
        totals_of_sessions, f"SELECT k, count(*) sessions, max(n) longest FROM {SESSIONS} GROUP BY k", ("k",)
    ),
    "windows of pairs": Job(
        windows_of_pairs, TUMBLED.format("count(*) n", f"(SELECT a.* FROM a LEFT JOIN b ON {NEAR})"), WINDOW
    ),
    "windows of distinct": Job(windows_of_distinct, TUMBLED.format("count(*) n", "a"), WINDOW),
    "windows of both": Job(windows_of_both, TUMBLED.format("count(*) n", "(FROM a UNION ALL FROM b)"), WINDOW),
    "processed windows": Job(processed_windows, TUMBLED.format("count(*) n", "a"), WINDOW),
    "inner join": Job(joined("inner", within=SPAN), PAIRS.format("")),
    "outer join": Job(joined("outer", within=SPAN), PAIRS.format("FULL")),
    "eager join": Job(joined("left", ttl=SPAN), PAIRS.format("LEFT")),
    "anti join": Job(joined("anti", within=SPAN), f"SELECT id FROM a ANTI JOIN b ON {NEAR}"),
    "window join": Job(
        joined("left", window=tumbling(SPAN)),
        f"SELECT a.id, b.id b_id FROM a LEFT JOIN b ON a.k = b.k AND a.t // {UNIT} = b.t // {UNIT}",
    ),
    "as-of join": Job(nearest, ASOF),
    "over": Job(
        neighbours,
        """SELECT id, lag(id) OVER w previous, sum(v) OVER w total, sum(v) OVER (w ROWS 2 PRECEDING) near
        FROM a WINDOW w AS (PARTITION BY k ORDER BY t, id)""",
    ),
    "SQL tumble": Job(
        view("SELECT k, window_start, count(*) n FROM tumble(a, t, $UNIT) GROUP BY ALL"),
        TUMBLED.format("count(*) n", "a"),
        WINDOW,
    ),
    "SQL session": Job(
        view("SELECT k, window_start, window_end, count(*) n FROM session(a, t, $UNIT) GROUP BY ALL"),
        f"FROM {SESSIONS}",
        (*WINDOW, "window_end"),
    ),
    "SQL lag": Job(view(LAG), LAG),
    "SQL left join": Job(view(PAIRS.format("LEFT")), PAIRS.format("LEFT")),
    "SQL as-of join": Job(view(ASOF), ASOF),
    "SQL top": Job(
        view(TOP.format("window_start", "tumble(a, t, $UNIT)", "window_start")), TOP.format(START, "a", START)
    ),
    "SQL top of windows": Job(
        view(
            """SELECT s, k FROM (SELECT k, window_start s, sum(v) n FROM tumble(a, t, $UNIT) GROUP BY ALL)
            QUALIFY row_number() OVER (PARTITION BY s ORDER BY n DESC, k) = 1"""
        ),
        f"""SELECT window_start s, k FROM ({TUMBLED.format("sum(v) n", "a")})
        QUALIFY row_number() OVER (PARTITION BY s ORDER BY n DESC, k) = 1""",
    ),
}


def shuffled(random, size):
    """A backlog of some hours, in any order."""
    return [(NOW + index, NOW - random.randrange(4 * HOUR)) for index in range(size)]


def delayed(random, size):
    """Live records. Most are a little late, and some by hours."""
    times = [NOW + random.randrange(4 * HOUR) for _ in range(size)]
    return [(time + random.randrange(random.choice([3 * SECOND, 3 * SECOND, 5 * HOUR])), time) for time in times]


def log_files(random, size):
    """Three files that each span a month, one after the other."""
    days = random.sample(range(1, 31), 5)
    files = [sorted(NOW - random.choice(days) * DAY + random.randrange(HOUR) for _ in range(size // 3)) for _ in "abc"]
    return [(NOW + index, time) for index, time in enumerate(time for file in files for time in file)]


def wrong_clocks(random, size):
    """A live stream or a backlog, in which some clocks are fast, stand still or were reset."""
    start = NOW - random.choice([0, 5 * DAY])
    times = sorted(start + random.randrange(4 * HOUR) for _ in range(size))
    errors = [lambda time: time + 50 * MINUTE, lambda _: start, lambda time: time - 9000 * DAY]
    errors += [lambda _: NOW] * (start < NOW)
    return [
        (time if start == NOW else NOW + index, random.choice(errors)(time) if random.random() < 0.3 else time)
        for index, time in enumerate(times)
    ]


def many_days(random, size):
    """Live records of a week, in a few busy hours. Each is less than a day late, so old results become final."""
    times = [NOW + random.randrange(14) * 12 * HOUR + random.randrange(2 * UNIT) for _ in range(size)]
    return [(time + random.randrange(random.choice([SECOND, 23 * HOUR])), time) for time in times]


ORDERS = {order.__name__: order for order in (shuffled, delayed, log_files, wrong_clocks, many_days)}


def arrivals(order: str, random: Random, size: int) -> list[Arrival]:
    """Return records with the wall-clock times at which they arrive, sorted by these."""
    times = sorted(ORDERS[order](random, size), key=lambda pair: pair[0])
    return [
        Arrival(clock, random.choice("aab"), Event(number, random.choice("xyz"), random.randrange(9), time))
        for number, (clock, time) in enumerate(times)
    ]
