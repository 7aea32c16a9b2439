"""How long cleaning sleeps."""

from __future__ import annotations

from moldau.core.log.cleaner.throttler import CleanerThrottler
from tests.support.manual_clock import ManualClock


def test_reading_above_the_rate_sleeps() -> None:
    clock = ManualClock()
    slept: list[float] = []

    def sleep(seconds: float) -> None:
        slept.append(seconds)
        clock.advance(round(seconds * 1000))

    throttle = CleanerThrottler(1000.0, clock, sleep)
    for _ in range(20):
        throttle.spent(500)
        clock.advance(100)
    took_s = clock.monotonic_ms() / 1000
    assert 9.0 <= took_s <= 11.0
    assert slept


def test_reading_below_the_rate_never_sleeps() -> None:
    clock = ManualClock()
    throttle = CleanerThrottler(1000.0, clock, lambda seconds: (_ for _ in ()).throw(AssertionError))
    for _ in range(20):
        throttle.spent(100)
        clock.advance(200)
