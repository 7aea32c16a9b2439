"""When keys are fetched."""

from __future__ import annotations

from moldau.security.jwt.key_refresh import UNKNOWN_KEY_MS, KeyRefreshSchedule


def test_keys_are_refreshed_periodically_with_backoff_after_failures() -> None:
    times = KeyRefreshSchedule(refresh_ms=1000, backoff_ms=100, backoff_max_ms=300)
    assert times.begin(0)
    assert not times.begin(5000)  # one at a time
    waits = []
    now_ms = 0
    for _ in range(4):
        times.failed(now_ms)
        waits.append(times.due_ms - now_ms)
        now_ms = times.due_ms
        assert not times.begin(now_ms - 1)
        assert times.begin(now_ms)
    assert waits == [100, 200, 300, 300]
    times.succeeded(now_ms)
    assert times.due_ms == now_ms + 1000
    times.begin(times.due_ms)
    times.failed(0)
    assert times.due_ms == 100


def test_keys_that_do_not_exist_cause_one_fetch_in_a_while() -> None:
    times = KeyRefreshSchedule(refresh_ms=3_600_000, backoff_ms=100, backoff_max_ms=300)
    times.begin(0)
    assert times.unknown_key(0)  # the answer on its way may have it
    times.succeeded(0)
    fetches = 0
    for now_ms in range(0, 10 * UNKNOWN_KEY_MS, 100):
        times.unknown_key(now_ms)
        if times.begin(now_ms):
            fetches += 1
            times.succeeded(now_ms)
    assert fetches == 10
