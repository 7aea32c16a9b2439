"""A rebuild neither repeats nor omits the results of streams, or it warns that it may."""

from contextlib import suppress
from datetime import timedelta
from unittest.mock import patch

import pytest

from moldau.streams import App, TestDriver, col, count, session, tumbling
from moldau.streams.engine.engine import StreamEngine
from moldau.streams.engine.handover import Handover
from moldau.streams.state.memory_budget import MemoryBudget
from tests.streams.editing.interruptions import Killed, rebuild_beside
from tests.streams.editing.test_edits import MINUTE, START, Account, started, windows, written
from tests.support.window_keys import group_of

pytestmark = pytest.mark.slow

ONE_MINUTE = timedelta(minutes=1)
HOUR = timedelta(hours=1)


@pytest.fixture(params=["stopped", "beside"])
def rebuild(request):
    def run(driver, app):
        if request.param == "beside":
            rebuild_beside(driver, app)
        driver.restart(app, rebuild=True)

    return run


def program(steps, limit=0, idle=timedelta(seconds=5), **options):
    app = App("test")
    accounts = app.stream("in", value=Account, idle=idle).filter(col("cents") > limit)
    steps(accounts, lambda: app.stream("other", value=Account, idle=idle), **options).to("out")
    return app


def timers(accounts, _other, minutes=1):
    def remind(_account, ctx):
        ctx.set_timer(ctx.time + minutes * MINUTE)

    return accounts.group_by("bank").process("timers", remind, on_timer=lambda ctx: ctx.emit({}), value=dict)


def sessions(accounts, _other, grace=0, **options):
    grouped = accounts.group_by("bank").window(session(ONE_MINUTE, **options), grace * ONE_MINUTE)
    return grouped.aggregate("sessions", n=count())


def processed_sessions(accounts, other, **options):
    results = sessions(accounts, other, **options).group_by("bank")
    return results.process("alerts", lambda _row, ctx: ctx.emit({}), value=dict)


def left_join(accounts, other, grace=0):
    return accounts.join(other(), within=ONE_MINUTE, grace=grace * ONE_MINUTE, how="left", prefix="r_")


def lookup(accounts, other):
    return accounts.join(other().group_by("bank").aggregate("counts", n=count()), how="left", prefix="r_")


def merged(accounts, other):
    return other().merge(accounts)


def send(driver, key, after_ms=0, topic="in"):
    driver.send(topic, Account(key, 5), key=key, at=START + after_ms)


def all_keys(driver):
    driver.advance(HOUR)
    return "".join(sorted(group_of(record.key) for record in driver.read("out")))


@pytest.mark.parametrize("steps", [timers, sessions, left_join, lookup, merged])
def test_what_idleness_has_completed_is_written_once(steps, rebuild):
    driver = TestDriver(program(steps), now_ms=START)
    send(driver, "a")
    driver.advance(2 * ONE_MINUTE)
    driver.restart()
    send(driver, "b")  # it waits, although its time is that of a written result
    send(driver, "c", 1000)
    for limit in 1, 2:
        rebuild(driver, program(steps, limit))
        driver.run()
    assert all_keys(driver) == "abc"


@pytest.mark.parametrize(
    ("steps", "options"),
    [(left_join, {}), (sessions, {}), (sessions, {"idle": None}), (sessions, {"timestamp": "last_record"})],
)
def test_a_longer_grace_repeats_nothing(steps, options, rebuild):
    driver = TestDriver(program(steps, **options), now_ms=START)
    for key, minute in ("a", 0), ("b", 5):
        send(driver, key, minute * MINUTE)
        send(driver, "z", minute * MINUTE, "other")
    rebuild(driver, program(steps, grace=10, **options))
    assert [(group_of(key.encode()), bank) for key, bank in written(driver, "bank")] == [("a", "a")]
    for topic in "in", "other":
        send(driver, topic, 30 * MINUTE, topic)
    assert [(group_of(key.encode()), bank) for key, bank in written(driver, "bank")] == [("b", "b")]


def test_a_pair_does_not_close_the_earlier_rows_of_a_join():
    driver = TestDriver(program(left_join), now_ms=START)
    send(driver, "a")
    for topic in "in", "other":
        send(driver, "b", 1000, topic)
    driver.restart(program(left_join, grace=1), rebuild=True)
    send(driver, "a", 2000, "other")
    assert all_keys(driver) == "ab"


def test_records_with_equal_times_keep_their_order(rebuild):
    driver = TestDriver(program(merged, idle=None), now_ms=START)
    send(driver, "a", topic="other")
    send(driver, "waits")
    rebuild(driver, program(merged, 1, idle=None))
    assert written(driver, "cents") == [("a", 5)]


def unique(accounts, _other):
    return accounts.deduplicate(within=HOUR)


@pytest.mark.parametrize("steps", [unique, timers])
@pytest.mark.parametrize("waiting", ["", "c"])
@pytest.mark.parametrize("quiet_s", [0, 10])
def test_what_has_passed_an_idle_partition_with_the_same_time_is_written_once(steps, waiting, quiet_s, rebuild):
    driver = TestDriver(program(steps), now_ms=START, partitions=2)
    for partition, key in enumerate("ab"):
        driver.put("in", Account(key, 5), key=key, at=START, partition=partition)
    driver.advance(timedelta(seconds=quiet_s))
    driver.restart()
    with patch.object(StreamEngine, "wait"):  # The program commits before it has seen the end of its input.
        for key in waiting:
            driver.put("in", Account(key, 5), key=key, at=START, partition=1)
        driver.run()
    rebuild(driver, program(steps, 1))
    assert all_keys(driver) == "ab" + waiting


def test_a_record_that_waits_in_an_internal_topic_after_idleness_gets_its_result(rebuild, monkeypatch):
    monkeypatch.setattr(Handover, "local", lambda *_: set())
    driver = TestDriver(program(unique), now_ms=START)
    send(driver, "a")
    driver.advance(ONE_MINUTE)
    feed_topic = driver._feed_topic
    with (
        patch.object(driver, "_feed_topic", lambda topic: topic == "in" and feed_topic(topic)),
        patch.object(MemoryBudget, "enforce", side_effect=[None, Killed]),  # The program dies after one commit.
        suppress(Killed),
    ):
        send(driver, "b", 1000)
    rebuild(driver, program(unique, 1))
    assert all_keys(driver) == "ab"


def test_without_a_record_the_output_shows_which_windows_are_written():
    driver = TestDriver(windows(), now_ms=START)
    for minute, key in enumerate("abc"):
        send(driver, key, minute * MINUTE)
    driver._frontiers.clear()
    driver.restart(windows(grace=10), rebuild=True)
    assert all_keys(driver) == "abc"


@pytest.mark.parametrize(
    ("old", "new", "options"),
    [(timers, timers, {"minutes": 10}), (timers, timers, {"minutes": 0}), (sessions, processed_sessions, {})],
)
def test_a_rebuild_warns_of_an_edited_processor(old, new, options, caplog):
    driver = started(program(old), partitions=1)
    driver.restart(program(new, **options), rebuild=True)
    assert "may be repeated" in caplog.text


def test_a_rebuild_warns_if_its_state_depends_on_lookups(caplog):
    def matches(limit):
        app = App("test")
        accounts = app.stream("in", value=Account).filter(col("cents") > limit)
        joined = accounts.join(app.table("other", value=Account), prefix="r_")
        joined.group_by("bank").aggregate("matches", n=count()).to("out")
        return app

    driver = TestDriver(matches(0), now_ms=START)
    send(driver, "a")
    send(driver, "a", 1000, "other")
    assert written(driver, "n") == []
    driver.restart(matches(1), rebuild=True)
    assert written(driver, "n") == [("a", 1)]
    assert "can find rows that were written after their records" in caplog.text


def test_a_longer_grace_opens_the_windows_before_a_processor_again(caplog):
    driver = TestDriver(program(processed_sessions), now_ms=START)
    send(driver, "a")
    driver.advance(3 * ONE_MINUTE)
    driver.restart(program(processed_sessions, grace=10), rebuild=True)
    send(driver, "a", 1000)  # a revision would stop the program
    assert all_keys(driver) == "aa"
    assert "the latest results of sessions may be repeated" in caplog.text


@pytest.mark.parametrize("name", ["counts", "renamed"])
def test_a_window_that_is_added_to_an_aggregate_stays_open(name, rebuild):
    def windowed(accounts, _other):
        return accounts.group_by("bank").window(tumbling(ONE_MINUTE)).aggregate(name, n=count())

    plain = program(lambda accounts, _other: accounts.group_by("bank").aggregate("counts", n=count()))
    driver = TestDriver(plain, now_ms=START + 10 * MINUTE)
    send(driver, "a")
    driver.read("out")
    rebuild(driver, program(windowed))
    send(driver, "a", 1000)
    driver.advance(HOUR)
    assert [(record.json()["n"], list(record.headers)) for record in driver.read("out")] == [(2, [])]


def test_an_emptied_total_keeps_its_row(rebuild):
    def total(limit):
        app = App("test")
        app.table("in", value=Account).filter(col("cents") > limit).group_all().aggregate("all", n=count()).to("out")
        return app

    driver = TestDriver(total(0))
    send(driver, "a")
    driver.send("in", None, key="a")
    assert written(driver, "n") == [("all", 0), ("all", 1)]
    send(driver, "a")
    driver.read("out")
    rebuild(driver, total(100))
    assert written(driver, "n") == [("all", 0)]


@pytest.mark.parametrize(("limit", "is_drained", "warnings"), [(1, False, 1), (1, True, 0), (0, False, 0)])
@pytest.mark.old_defaults
def test_an_edit_warns_of_the_records_that_wait_in_an_async_step(limit, is_drained, warnings, caplog):
    async def is_known(_account):
        return True

    def checked(accounts, _other):
        return accounts.filter(is_known)

    driver = started(program(checked), partitions=1)
    driver.advance(is_drained * HOUR)
    driver.restart(program(checked, limit), rebuild=True)
    assert caplog.text.count("were produced by the old code") == warnings


def test_a_further_topic_of_a_route_adds_no_old_results_to_the_others(rebuild):
    def routed(limit, small_topic):
        app = App("test")
        accounts = app.stream("in", value=Account).filter(col("cents") > limit)
        unique = accounts.deduplicate("cents", within=HOUR)
        unique.to(lambda account: "out" if account.cents > 1 else small_topic, topics=sorted({"out", small_topic}))
        return app

    driver = TestDriver(routed(2, "out"), now_ms=START)
    for cents in 1, 2, 3:
        driver.send("in", Account("a", cents), key="a", at=START + cents)
    driver.advance(HOUR)
    assert written(driver, "cents") == [("a", 3)]
    rebuild(driver, routed(0, "small"))
    driver.advance(HOUR)
    assert (written(driver, "cents"), written(driver, "cents", "small")) == ([], [("a", 1)])
