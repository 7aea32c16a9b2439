"""How often a recurring problem is logged."""

from __future__ import annotations

import logging

import pytest

from moldau.core.base.log_limiter import KEYS_MAX, LogLimiter

logger = logging.getLogger("limited")


def test_each_message_is_logged_once_whatever_its_arguments(caplog: pytest.LogCaptureFixture) -> None:
    limiter = LogLimiter(logger)
    for number in range(3):
        limiter.warn("late %d", number)
        limiter.warn("lost %d", number, level=logging.ERROR)
    assert caplog.record_tuples == [("limited", logging.WARNING, "late 0"), ("limited", logging.ERROR, "lost 0")]
    assert {record.pathname for record in caplog.records} == {__file__}


def test_a_message_is_logged_once_per_key(caplog: pytest.LogCaptureFixture) -> None:
    limiter = LogLimiter(logger)
    for partition in (0, 1, 0, 1):
        limiter.warn("partition %d", partition, key=partition)
    assert caplog.messages == ["partition 0", "partition 1"]
    assert list(limiter.logged) == [0, 1]


def test_a_message_is_logged_again_after_the_interval(caplog: pytest.LogCaptureFixture) -> None:
    limiter = LogLimiter(logger, interval_ms=10)
    for now_ms in (0, 9, 10, 19, 25):
        limiter.warn("at %d", now_ms, now_ms=now_ms)
    assert caplog.messages == ["at 0", "at 10", "at 25"]


def test_the_system_clock_is_the_default() -> None:
    limiter = LogLimiter(logger, interval_ms=3_600_000)
    assert [limiter.allow(key) for key in "aab"] == [True, False, True]


def test_keys_are_bounded_and_new_keys_are_still_logged() -> None:
    limiter = LogLimiter(logger)
    assert all(limiter.allow(key) for key in range(KEYS_MAX + 1))
    assert len(limiter.logged) <= KEYS_MAX
    assert not limiter.allow(KEYS_MAX)
