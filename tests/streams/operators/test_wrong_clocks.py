"""With the newest defaults, a wrong clock or a source that is behind harms no other key's records."""

from datetime import timedelta
from random import Random

import msgspec
import pytest

from moldau.streams import App, TestDriver, count, session
from tests.streams.generated.disorder import DAY, HOUR, JOBS, MINUTE, NOW, SECOND, Event

START = NOW - 5 * HOUR
BATCHES = [7, 16, 1000]  # With 16, the fast record ends its batch, so that it moves the stream time.


def events(app):
    return app.stream("a", value=Event, timestamp="t")


def backlog(app, rows, *, partitions=1, batch=1000):
    """Return the output for a backlog, which the program reads in batches."""
    driver = TestDriver(app, now_ms=NOW, strict_clock=True, partitions=partitions)
    driver.run()
    for start in range(0, len(rows), batch):
        for row in rows[start : start + batch]:
            driver.put("a", row, key=row.k)
        driver._feed_topic("a")
        driver._engine.commit(NOW)
        driver._engine.committed()
    driver.advance(timedelta(minutes=10))
    return [record.json() for record in driver.read("o")]


def readings_with_a_fast_clock():
    """Return ten minutes of readings from three devices. `c` pauses for two minutes, and one record is hours ahead."""
    rows = [Event(step, key, 1, START + step * 10 * SECOND) for step in range(60) for key in "abc"]
    rows = [row for row in rows if row.k != "c" or not 20 < row.id < 32]
    rows.insert(15, Event(0, "fast", 1, START + 2 * HOUR))
    return rows


@pytest.mark.parametrize("batch", BATCHES)
@pytest.mark.parametrize("partitions", [1, 3])
def test_a_fast_clock_in_a_backlog_fires_no_timer_of_another_key(partitions, batch):
    app = App("app")
    events(app).group_by("k").process(
        "silence",
        lambda _, ctx: ctx.set_timer(ctx.time + MINUTE),
        on_timer=lambda ctx: ctx.emit([ctx.key, (ctx.time - START) // SECOND]),
        value=list,
    ).to("o")
    alarms = backlog(app, readings_with_a_fast_clock(), partitions=partitions, batch=batch)
    assert sorted(alarms) == [["a", 650], ["b", 650], ["c", 260], ["c", 650], ["fast", 7260]]


@pytest.mark.parametrize("batch", BATCHES)
def test_a_fast_clock_in_a_backlog_expires_no_state_of_another_key(batch):
    def counted(_, ctx):
        ctx.state = (ctx.state or 0) + 1
        ctx.emit([ctx.key, ctx.state])

    app = App("app")
    events(app).group_by("k").process("counts", counted, state=int, value=list, ttl=timedelta(minutes=5)).to("o")
    assert dict(backlog(app, readings_with_a_fast_clock(), batch=batch)) == {"a": 60, "b": 60, "c": 49, "fast": 1}


def test_a_fast_clock_in_a_backlog_does_not_make_later_records_duplicates():
    app = App("app")
    events(app).deduplicate("k", within=timedelta(seconds=95)).to("o")
    kept = backlog(app, readings_with_a_fast_clock())
    assert [row["id"] for row in kept if row["k"] == "a"] == [0, 10, 20, 30, 40, 50]


def test_the_ids_of_an_older_file_are_remembered_while_it_is_read():
    app = App("app")
    events(app).deduplicate("id", within=timedelta(minutes=10)).to("o")
    driver = TestDriver(app, now_ms=NOW, strict_clock=True, partitions=2)
    driver.send("a", Event(0, "a", 1, NOW), partition=0)
    for number in 1, 1, 2, 2:
        driver.now_ms += SECOND
        driver.send("a", Event(number, "a", 1, NOW - 30 * DAY + number), partition=1)
    assert [record.json()["id"] for record in driver.read("o")] == [0, 1, 2]


@pytest.mark.filterwarnings("ignore::moldau.streams.UnboundedStateWarning")
@pytest.mark.parametrize("defaults", ["0.6", "0.7"])
@pytest.mark.parametrize("name", ["tumbling", "stored", "session", "inner join", "over"])
def test_a_record_from_the_future_in_one_of_several_partitions_is_dropped_alone(name, defaults):
    app = App("app", defaults=defaults)
    JOBS[name].build(app)
    driver = TestDriver(app, now_ms=NOW, strict_clock=True, partitions=3)
    for partition, time in enumerate([NOW, NOW + 2 * HOUR, NOW]):
        driver.put("a", Event(partition, "a", 1, time), partition=partition)
    driver.run()
    assert driver.dropped == {"future": 1}


class Visit(msgspec.Struct):
    start: int
    end: int
    is_revision: bool


@pytest.mark.parametrize("seed", range(5))
def test_a_session_is_a_revision_if_it_covers_one_that_the_processor_has_received(seed):
    def report(row, ctx):
        ctx.emit(Visit(row.window_start, row.window_end, ctx.is_revision))

    app = App("app")
    visits = events(app).group_by("k").window(session(timedelta(seconds=30))).aggregate("visits", n=count())
    visits.group_by("k").process("reports", report, value=Visit).to("o")
    driver = TestDriver(app, now_ms=NOW, strict_clock=True)
    random = Random(seed)
    for step in range(15):
        driver.now_ms = NOW + step * MINUTE
        for _ in range(4):
            driver.put("a", Event(0, "a", 1, driver.now_ms - random.randrange(30 * MINUTE)))
        driver.send("a", Event(0, "a", 1, driver.now_ms - random.randrange(MINUTE)))
    seen = [record.decode(Visit) for record in driver.read("o")]
    covers = [any(new.start <= old.start < new.end for old in seen[:at]) for at, new in enumerate(seen)]
    assert [visit.is_revision for visit in seen] == covers
    assert len(set(covers)) == 2


def test_a_fast_record_in_a_backlog_does_not_delay_the_rest_of_its_partition():
    app = App("app")
    events(app).group_by("k").process("order", lambda row, ctx: ctx.emit(row.id), value=int).to("o")
    driver = TestDriver(app, now_ms=NOW, strict_clock=True, partitions=3)
    for number in range(60):
        if number == 9:
            driver.put("a", Event(-1, "fast", 1, START + HOUR), partition=0)
        driver.put("a", Event(number, "a", 1, START + number * SECOND), partition=number % 3)
    driver.run()
    assert [record.json() for record in driver.read("o") if record.key == b"a"] == list(range(60))


def test_the_time_of_an_untrusted_record_applies_at_the_end_of_the_input():
    app = App("app")
    JOBS["tumbling"].build(app)
    rows = [Event(0, "a", 1, START + MINUTE), Event(1, "reset", 1, 0), Event(2, "reset", 1, 1)]
    assert {row["k"] for row in backlog(app, rows)} == {"a", "reset"}


def test_the_grace_of_a_processor_sorts_a_record_that_is_ahead_of_the_next_ones():
    app = App("app")
    keys = events(app).group_by("k")
    keys.process("order", lambda row, ctx: ctx.emit(row.id), value=int, grace=timedelta(minutes=1)).to("o")
    rows = [Event(second, "a", 1, START + second * SECOND) for second in (0, 40, 1, 2, 3, 41)]
    assert backlog(app, rows) == [0, 1, 2, 3, 40, 41]


@pytest.mark.parametrize("lag_ms", [HOUR, NOW - DAY])
def test_a_slow_clock_that_is_alone_on_its_partition_delays_no_other_timer(lag_ms):
    def on_record(_, ctx):
        if ctx.key == "silent":
            ctx.set_timer(ctx.time + 3 * SECOND)

    app = App("app")
    events(app).group_by("k").process("alarms", on_record, on_timer=lambda ctx: ctx.emit(ctx.key), value=str).to("o")
    driver = TestDriver(app, now_ms=NOW, strict_clock=True, partitions=2)
    driver.put("a", Event(0, "silent", 1, NOW), partition=0)
    for second in range(5):
        assert driver.read("o") == [] or second > 3
        driver.now_ms = NOW + second * SECOND
        driver.put("a", Event(0, "slow", 1, driver.now_ms - lag_ms), partition=1)
        driver.send("a", Event(0, "healthy", 1, driver.now_ms), partition=0)
    assert [record.value for record in driver._log("o")[0] + driver._log("o")[1]] == [b"silent"]


@pytest.mark.parametrize(("defaults", "written"), [("0.6", NOW + 2 * HOUR), ("0.7", NOW)])
def test_a_result_gets_no_timestamp_that_a_broker_would_reject(defaults, written):
    app = App("app", defaults=defaults)
    events(app).to("o")
    driver = TestDriver(app, now_ms=NOW, strict_clock=True)
    for time in NOW + HOUR, NOW + 2 * HOUR:
        driver.put("a", Event(0, "a", 1, time))
    driver.run()
    assert [record.timestamp for record in driver.read("o")] == [NOW + HOUR, written]
