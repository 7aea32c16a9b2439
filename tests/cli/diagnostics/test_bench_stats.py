"""Rates and latencies from numbers."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from moldau.cli.diagnostics.bench_stats import BenchResult, LatencyHistogram, records_due


@given(st.lists(st.floats(10, 1e8), min_size=1, max_size=200), st.sampled_from([0.0, 0.5, 0.9, 0.99, 1.0]))
def test_quantiles_are_within_a_twentieth(values: list[float], share: float) -> None:
    latencies = LatencyHistogram()
    for value in values:
        latencies.add(value)
    exact = sorted(values)[max(0, -int(-share * len(values) // 1) - 1)]
    assert exact <= latencies.quantile_us(share) * 1.0001
    assert latencies.quantile_us(share) <= exact * 1.0501
    assert latencies.largest_us == max(values)


def test_quantiles_handle_latencies_outside_the_buckets() -> None:
    latencies = LatencyHistogram()
    assert latencies.quantile_us(0.5) == 0
    latencies.add(1e12)
    assert latencies.quantile_us(0.5) == 1e12
    latencies.add(0.1)
    assert latencies.quantile_us(0.5) == 10


def test_a_result_row_has_rates_and_latencies() -> None:
    measured = BenchResult(records=1000, bytes=2_000_000, seconds=2.0)
    assert measured.row() == {
        "records": 1000,
        "failed": 0,
        "seconds": 2.0,
        "records_per_s": 500.0,
        "mb_per_s": 1.0,
    }
    measured.latencies.add(1500)
    assert measured.row()["max_ms"] == 1.5
    assert measured.row()["p50_ms"] == pytest.approx(1.5, rel=0.05)
    assert BenchResult().row()["records_per_s"] == 0


@pytest.mark.parametrize(
    ("now", "rate", "done", "owed"),
    [(10.0, None, 0, 50), (11.0, 20.0, 0, 20), (11.0, 20.0, 15, 5), (11.0, 20.0, 30, 0), (99.0, 20.0, 0, 50)],
)
def test_the_records_due_follow_the_rate_up_to_a_limit(now: float, rate: float | None, done: int, owed: int) -> None:
    assert records_due(10.0, now, rate, done, 50) == owed
