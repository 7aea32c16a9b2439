"""Throughput and latency statistics, and rate pacing, for `moldau bench`."""

from __future__ import annotations

from bisect import bisect_left
from dataclasses import dataclass, field
from typing import Any

# Upper bounds of the histogram buckets in microseconds, from 10 us to 100 s in steps of 5 %.
_BOUNDS = [10 * 1.05**step for step in range(331)]
_QUANTILES = ((0.5, "p50_ms"), (0.9, "p90_ms"), (0.99, "p99_ms"), (0.999, "p999_ms"))


@dataclass(slots=True)
class LatencyHistogram:
    """A latency histogram of constant size, accurate to 5 %."""

    counts: list[int] = field(default_factory=lambda: [0] * (len(_BOUNDS) + 1))
    number: int = 0
    largest_us: float = 0.0

    def add(self, latency_us: float) -> None:
        self.counts[bisect_left(_BOUNDS, latency_us)] += 1
        self.number += 1
        self.largest_us = max(self.largest_us, latency_us)

    def quantile_us(self, share: float) -> float:
        """Return the latency at quantile `share`, or 0 if the histogram is empty."""
        wanted = share * self.number
        seen = 0
        for index, count in enumerate(self.counts):
            seen += count
            if count and seen >= wanted:
                return min(_BOUNDS[index], self.largest_us) if index < len(_BOUNDS) else self.largest_us
        return 0.0


@dataclass(slots=True)
class BenchResult:
    """The result of one benchmark run. `bytes` counts keys and values."""

    records: int = 0
    bytes: int = 0
    failed: int = 0
    seconds: float = 0.0
    latencies: LatencyHistogram = field(default_factory=LatencyHistogram)

    def row(self) -> dict[str, Any]:
        """Return the benchmark's throughput and latencies as an output row."""
        seconds = max(self.seconds, 1e-9)
        row: dict[str, Any] = {
            "records": self.records,
            "failed": self.failed,
            "seconds": round(self.seconds, 3),
            "records_per_s": round(self.records / seconds, 1),
            "mb_per_s": round(self.bytes / seconds / 1e6, 3),
        }
        if self.latencies.number:
            row |= {name: round(self.latencies.quantile_us(share) / 1000, 3) for share, name in _QUANTILES}
            row["max_ms"] = round(self.latencies.largest_us / 1000, 3)
        return row


def records_due(started: float, now: float, rate: float | None, done: int, batch: int) -> int:
    """Return how many records to send now to keep up `rate` records per second, but at most `batch`.

    A rate of None is unlimited.
    """
    return batch if rate is None else max(0, min(batch, int((now - started) * rate) - done))
