"""Clocks that run on from where they were moved to."""

from __future__ import annotations

import pytest

from moldau.core.base.clock import SystemClock
from moldau.testing.moved_clock import MovedClock


def test_both_clocks_move_and_only_the_wall_clock_comes_back() -> None:
    clock = MovedClock()
    system = SystemClock()
    clock.move(1_000_000)
    clock.move(500_000)
    assert 1_499_000 < clock.wall_ms() - system.wall_ms() < 1_560_000
    assert 1_499_000 < clock.monotonic_ms() - system.monotonic_ms() < 1_560_000
    clock.right()
    assert abs(clock.wall_ms() - system.wall_ms()) < 60_000
    assert clock.monotonic_ms() - system.monotonic_ms() > 1_499_000


def test_time_does_not_go_back() -> None:
    with pytest.raises(ValueError, match="go back"):
        MovedClock().move(-1)
