"""A commit that cannot finish within the transaction timeout gets a longer one, instead of being repeated forever."""

from __future__ import annotations

import pytest

from moldau.streams.runtime.writing.transaction_timeout import SETTING, TransactionTimeout


class Worker:
    def __init__(self, settings: dict[str, str]) -> None:
        self.now_s = 0.0
        self.timeout = TransactionTimeout(settings, lambda: self.now_s)

    def work(self, seconds: float) -> bool:
        """Whether the transaction was committed."""
        with self.timeout.working():
            self.now_s += min(seconds, self.timeout.ms / 1000)
        fits = seconds * 1000 < self.timeout.ms
        (self.timeout.committed if fits else self.timeout.failed)()
        return fits


def test_a_long_commit_succeeds_and_the_default_returns() -> None:
    worker = Worker({})
    assert [worker.work(seconds) for seconds in (100, 0.1, 100, 0.1, 100, 100)] == [False, True] * 2 + [False, True]
    assert worker.timeout.ms == 160_000
    for _ in range(300):
        worker.work(0.1)
    assert worker.timeout.ms == 10_000


def test_rare_freezes_and_outages_change_nothing() -> None:
    worker = Worker({})
    for _ in range(3):
        worker.work(11)
        worker.now_s += 60
        worker.timeout.failed()
        assert worker.timeout.ms == 10_000
        for _ in range(300):
            worker.work(0.1)


def test_a_timeout_that_is_set_stays(caplog: pytest.LogCaptureFixture) -> None:
    worker = Worker({SETTING: "3000"})
    assert [worker.work(5) for _ in range(3)] == [False] * 3
    assert "transaction.timeout.ms is 3000: set it higher" in caplog.text


def test_a_large_program_starts_with_a_longer_timeout() -> None:
    assert [TransactionTimeout({}, stages=stages).ms for stages in (40, 120, 600)] == [10_000, 30_000, 60_000]
    assert TransactionTimeout({"transaction.timeout.ms": 5000}, stages=600).ms == 5000
