"""Waits grow, end at their bound, differ, and begin anew."""

from __future__ import annotations

import pytest

from moldau.core.base.backoff import Backoff


def test_waits_double_up_to_the_bound() -> None:
    backoff = Backoff(1.0, 10.0, lambda: 0.5)
    assert [backoff.failed() for _ in range(6)] == pytest.approx([1, 2, 4, 8, 10, 10])
    backoff.succeeded()
    assert backoff.failed() == pytest.approx(1)


def test_jitter_spreads_the_waits_by_20_percent() -> None:
    early = Backoff(1.0, 10.0, lambda: 0.0)
    late = Backoff(1.0, 10.0, lambda: 1.0)
    assert (early.failed(), late.failed()) == pytest.approx((0.8, 1.2))


def test_a_thousand_failures_are_no_overflow() -> None:
    backoff = Backoff(1.0, 10.0, lambda: 0.5)
    assert {round(backoff.failed(), 6) for _ in range(2000)} == {1, 2, 4, 8, 10}
