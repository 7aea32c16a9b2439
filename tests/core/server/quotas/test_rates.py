"""Rates over windows and buckets of tokens: numbers worked out by hand after Kafka's formulas."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from moldau.core.server.quotas.rates import TokenBucket, WindowedRate


def test_a_first_burst_is_spread_over_ten_windows() -> None:
    rate = WindowedRate(11, 1000)
    rate.record(10_000, 0)
    assert rate.wait_ms(1000, 0) == 0
    rate.record(10_000, 0)
    assert rate.wait_ms(1000, 0) == 10_000


def test_usage_older_than_the_window_is_forgotten() -> None:
    rate = WindowedRate(11, 1000)
    rate.record(50_000, 0)
    assert rate.wait_ms(1000, 5000) > 0
    assert not rate.idle(10_999)
    assert rate.idle(11_000)
    assert rate.wait_ms(1000, 11_000) == 0


@given(st.lists(st.tuples(st.integers(1, 5000), st.integers(0, 3000)), min_size=1, max_size=50))
def test_a_client_that_obeys_the_waits_stays_near_the_limit(uses: list[tuple[int, int]]) -> None:
    rate = WindowedRate(11, 1000)
    now = 0
    used = 0
    for amount, pause in uses:
        rate.record(amount, now)
        used += amount
        now += pause + rate.wait_ms(1000, now)
    assert used <= 1000 * (now / 1000 + 10) + 5000


def test_a_bucket_may_be_overdrawn_and_fills_again() -> None:
    bucket = TokenBucket(2.0, 11, 0)
    bucket.take(22, 2.0, 0)
    assert bucket.wait_ms(2.0, 0) == 0
    bucket.take(5, 2.0, 0)
    assert bucket.wait_ms(2.0, 0) == 2500
    assert bucket.wait_ms(2.0, 2500) == 0


@given(
    st.lists(st.tuples(st.integers(0, 3000), st.floats(0, 100)), max_size=30), st.integers(1, 11), st.floats(0.5, 100)
)
def test_the_fast_path_gives_the_same_waits_as_the_plain_one(
    steps: list[tuple[int, float]], samples: int, limit: float
) -> None:
    quick = WindowedRate(samples, 1000)
    plain = WindowedRate(samples, 1000)
    now_ms = 0
    for passed_ms, amount in steps:
        now_ms += passed_ms
        plain.record(amount, now_ms)
        wait_ms = 0 if quick.record_if_below(amount, limit, now_ms) else quick.use(amount, limit, now_ms)
        assert wait_ms == plain.wait_ms(limit, now_ms)
