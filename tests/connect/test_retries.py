"""The retry policy of all sinks."""

from __future__ import annotations

import pytest

from moldau.connect import TargetUnavailable
from moldau.connect.retries import RetryPolicy


@pytest.fixture(autouse=True)
def stopped_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("moldau.connect.retries.time", type("Clock", (), {"monotonic": lambda: 0.0}))


def waits(policy: RetryPolicy, count: int) -> list[float]:
    return [policy.left_s for _ in range(count) if policy.failed(TargetUnavailable("down"))]


def test_waits_grow_and_stay_within_the_settings() -> None:
    policy = RetryPolicy(100, 1000)
    for _ in range(50):
        first, second, *_, last = series = waits(policy, 8)
        assert 0.1 <= first < second < 0.8 <= last <= max(series) <= 1
        policy.reset()
        assert (policy.left_s, policy.error) == (0, None)


@pytest.mark.parametrize("longest_ms", [3000, 10])
def test_a_fixed_wait_has_no_jitter_and_retries_run_out(longest_ms: int) -> None:
    assert waits(RetryPolicy(3000, longest_ms, 4), 9) == [3.0] * 4
    assert waits(RetryPolicy(3000, longest_ms, 0), 9) == []


@pytest.mark.parametrize(("after_s", "obeys", "wait_s"), [(60, False, 60), (1, False, 3), (1, True, 1), (0, True, 0)])
def test_the_wait_of_the_target_is_never_undercut(after_s: int, obeys: bool, wait_s: int) -> None:
    policy = RetryPolicy(3000, 3000)
    policy.failed(TargetUnavailable("busy", after_s), obeys=obeys)
    assert (policy.left_s, policy.allowed_s) == (wait_s, after_s)
