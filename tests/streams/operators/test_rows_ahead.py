"""During a backlog, the rows of sessions wait for the watermark, and the results stay the same."""

import itertools
import random
from datetime import timedelta

import msgspec
import pytest

from moldau.streams import App, TestDriver, count, session, sum
from moldau.streams.aggregation.session_sliding import fragments, rows_ahead
from moldau.streams.engine import operator_services
from moldau.streams.execution.work_budget import WorkBudget
from tests.support.scale import seed_range
from tests.support.separate_tasks import SeparateTasksDriver

NOW = 1_700_000_000_000


class Bid(msgspec.Struct):
    user: int
    at: int
    price: int = 1


@pytest.fixture(autouse=True)
def few_rows_are_a_batch(monkeypatch):
    monkeypatch.setattr(rows_ahead, "ROWS_MIN", 1)
    monkeypatch.setattr(fragments, "_ROWS_MIN", 4)


def visits(idle=None, emit="close", **aggregates):
    app = App("app")
    bids = app.stream("bids", value=Bid, timestamp="at", idle=idle)
    windows = bids.group_by("user").window(session(timedelta(milliseconds=10)), timedelta(milliseconds=5), emit=emit)
    table = windows.aggregate("visits", n=count(), **aggregates)
    table.to("out")
    return app, table


def lagging(app, kind=TestDriver):
    """Return a driver in a backlog, whose partition 0 has bids of 50 users that partition 1 has not reached yet."""
    driver = kind(app, partitions=2, now_ms=NOW)
    driver._clock.is_lagging = True
    driver.put("bids", Bid(0, 0), partition=1)
    for user in range(1, 51):
        driver.put("bids", Bid(user, 100 + user), partition=0)
    driver.run()
    return driver


def finish(driver):
    """Close all windows, and return the results."""
    for partition in range(2):
        driver.put("bids", Bid(-1, 10_000), partition=partition)
    driver.run()
    return [record.json() for record in driver.read("out")]


def logged_sessions(driver):
    return [record.key for record in driver.read("app-visits-changelog") if record.key.startswith(b"kk")]


@pytest.mark.old_defaults
def test_sessions_ahead_of_the_watermark_are_not_logged_and_survive_a_restart():
    driver = lagging(visits()[0])
    assert logged_sessions(driver) == [b"kk0"]
    driver.restart()
    driver.put("bids", Bid(7, 108), partition=1)
    assert {row["user"]: row["n"] for row in finish(driver)} == dict.fromkeys(range(51), 1) | {7: 2}
    assert set(logged_sessions(driver)) <= {b"kk0", b"kk-1"}


def test_the_end_of_the_backlog_stores_the_waiting_rows_without_new_input():
    driver = lagging(visits()[0])
    driver._clock.is_lagging = False
    driver.run()
    assert len(logged_sessions(driver)) == 51


def test_no_row_waits_once_a_run_has_read_all_its_input():
    driver = lagging(visits()[0])
    driver._clock.once = True
    for partition in range(2):
        driver._engine.wait("bids", partition, NOW)
    driver.run()
    assert len(logged_sessions(driver)) == 51


def test_early_results_do_not_wait():
    assert len(lagging(visits(emit="update")[0]).read("out")) == 51


def test_a_full_queue_takes_no_more_rows(monkeypatch):
    monkeypatch.setattr(rows_ahead, "_QUEUED_ROWS_MAX", 5)
    assert len(logged_sessions(lagging(visits()[0]))) == 51


def test_waiting_rows_survive_an_added_aggregate():
    driver = lagging(visits()[0])
    driver.restart(visits(total=sum("price"))[0], keep_state=True)
    assert [row["n"] for row in finish(driver)] == [1] * 51


def test_windows_stay_open_if_a_commit_has_no_time_for_all_waiting_rows(monkeypatch):
    monkeypatch.setattr(operator_services, "_FIRST_PIECE", 2)
    driver = lagging(visits()[0])
    driver._clock.budget = WorkBudget(itertools.count().__next__)
    for user in range(1, 51):
        driver.put("bids", Bid(user, 101 + user), partition=1)
    assert sorted(row["n"] for row in finish(driver)) == [1] + [2] * 50


def play(seed, *, lags):
    """Return the results of each commit, for two partitions that overtake each other."""
    dice = random.Random(seed)
    app, _ = visits(dice.choice([None, timedelta(milliseconds=10)]), total=sum("price"))
    driver = dice.choice([TestDriver, SeparateTasksDriver])(app, partitions=2, now_ms=NOW)
    times = [20, 20]
    commits = []
    for _ in range(8):
        for partition in dice.choices(range(2), k=2):
            for _ in range(dice.randrange(12)):
                times[partition] += dice.randrange(8)
                bid = Bid(dice.randrange(4), times[partition] - dice.choice([0, 0, 3, 20]), dice.randrange(9))
                driver.put("bids", bid, partition=partition)
        driver._clock.is_lagging = dice.random() < 0.8 and lags
        driver.advance(timedelta(milliseconds=dice.choice([0, 0, 0, 40])))
        commits.append(sorted(str((record.value, record.headers)) for record in driver.read("out")))
        if dice.random() < 0.3:
            driver.restart()
    return commits, sorted(map(str, finish(driver)))


@pytest.mark.parametrize("seed", [16, 24, *seed_range("rows_ahead", test=1, prove=300)])
@pytest.mark.parametrize("_defaults", ["newest", pytest.param("old", marks=pytest.mark.old_defaults)])
def test_each_commit_has_the_same_results_as_without_waiting(seed, _defaults):
    assert play(seed, lags=True) == play(seed, lags=False)
