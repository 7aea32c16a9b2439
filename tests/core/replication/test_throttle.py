"""Throttled replicas are copied at their rate."""

from __future__ import annotations

import pytest

from moldau.core.base.options import LONG_MAX
from moldau.core.replication.throttle import ReplicationThrottle, is_throttled, parse_rate


@pytest.mark.parametrize(
    ("listed", "index", "broker", "throttled"),
    [
        ((), 0, 1, False),
        (("*",), 7, 9, True),
        (("0:1", "1:2"), 1, 2, True),
        (("0:1", "1:2"), 1, 1, False),
    ],
)
def test_the_replica_list_decides_what_is_throttled(
    listed: tuple[str, ...], index: int, broker: int, throttled: bool
) -> None:
    assert is_throttled(listed, index, broker) is throttled


def test_copied_bytes_count_against_the_rate() -> None:
    throttle = ReplicationThrottle()
    throttle.record(1 << 40, 0)
    assert not throttle.exceeded(0), "without a rate there is no limit"
    throttle.rate = 1000
    throttle.record(1500, 5000)
    assert throttle.exceeded(5499)
    assert not throttle.exceeded(5500)
    throttle.record(500, 5600)
    throttle.record(500, 5600)
    assert throttle.exceeded(6499)
    assert not throttle.exceeded(6500)


@pytest.mark.parametrize(("text", "rate"), [(None, LONG_MAX), ("5000", 5000), ("fast", LONG_MAX), ("-1", LONG_MAX)])
def test_a_missing_or_invalid_rate_means_no_limit(text: str | None, rate: int) -> None:
    assert parse_rate(text) == rate


def test_a_new_rate_applies_at_once() -> None:
    throttle = ReplicationThrottle()
    throttle.rate = 10
    throttle.record(1_000_000, 5000)
    throttle.rate = 10  # every metadata change sets it again
    assert throttle.exceeded(6000)
    throttle.rate = 100_000_000
    assert not throttle.exceeded(6000)
