"""A result is final only when its period has passed both in event time and on the clock."""

from random import Random

import pytest

from moldau.streams.state.revision_horizon import RevisionHorizon
from moldau.streams.state.time_progress import UNKNOWN

PERIOD = 800


def note(horizon, time, now_ms, newest):
    horizon.hold(time, now_ms)
    if horizon.is_due:
        horizon.advance(newest, newest)


def test_a_backlog_that_is_read_quickly_makes_nothing_final():
    horizon = RevisionHorizon(PERIOD)
    for now_ms in range(PERIOD):
        note(horizon, now_ms * PERIOD, now_ms, now_ms * PERIOD)
    assert horizon.time == UNKNOWN


def test_the_clock_alone_makes_nothing_final():
    horizon = RevisionHorizon(PERIOD)
    for now_ms in range(0, 10 * PERIOD, 50):
        note(horizon, 5000, now_ms, 5000)
    assert horizon.time == 5000 - PERIOD


def test_the_horizon_follows_live_input_by_about_one_period():
    horizon = RevisionHorizon(PERIOD)
    for now_ms in range(10 * PERIOD):
        note(horizon, now_ms, now_ms, now_ms)
    assert PERIOD <= now_ms - horizon.time <= PERIOD * 10 / 8
    assert len(horizon.stored) <= 19


@pytest.mark.parametrize("seed", range(5))
def test_an_accepted_record_stays_revisable_for_a_period_across_restarts(seed):
    random = Random(seed)
    horizon = RevisionHorizon(PERIOD)
    accepted = []
    newest = 0
    for now_ms in range(0, 20 * PERIOD, 20):
        time = now_ms + random.choice([0] * 30 + [-PERIOD // 2, -PERIOD, 3 * PERIOD])
        newest = max(newest, time)
        if time >= horizon.time:
            accepted.append((now_ms, time))
            note(horizon, time, now_ms, newest)
        if random.random() < 0.1:
            stored, horizon = horizon.stored, RevisionHorizon(PERIOD)
            horizon.restore(stored)
        assert all(time >= horizon.time for at_ms, time in accepted[-PERIOD // 20 :] if now_ms - at_ms < PERIOD)
    assert horizon.time > 15 * PERIOD


def test_partitions_from_different_processes_get_the_earlier_horizon():
    horizon = RevisionHorizon(PERIOD)
    horizon.restore([300, 2000, 900])
    horizon.restore([200, 2000, 700, 2100, 950])
    assert horizon.stored == [200, 2000, 700, 2100, 950]
