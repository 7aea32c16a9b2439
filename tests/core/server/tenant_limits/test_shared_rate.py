"""Brokers that enforce one rate together, with clients that send whenever they are not muted."""

from __future__ import annotations

import random

import pytest

from moldau.core.server.tenant_limits.shared_rate import SharedRate

LIMIT = 100_000
BURST_MS = 1000
INTERVAL_MS = 500
STEP_MS = 10


class Brokers:
    def __init__(self, count: int, seed: int) -> None:
        self.random = random.Random(seed)
        self.rates = [SharedRate(BURST_MS) for _ in range(count)]
        for rate in self.rates:
            rate.set_limit(LIMIT, 0)
        self.now_ms = 0
        self._phases = [self.random.randrange(0, INTERVAL_MS, STEP_MS) for _ in range(count)]
        self._muted_until = [0] * count
        self._reports = [(0, 0.0)] * count  # the amount used, and the smoothed rate
        self._known = [[0] * count for _ in range(count)]
        self.longest_wait_ms = 0

    def run(self, seconds: int, busy: set[int], size: int) -> list[int]:
        """What each broker let through."""
        before = [rate.used for rate in self.rates]
        for _ in range(seconds * 1000 // STEP_MS):
            self.now_ms += STEP_MS
            for index, rate in enumerate(self.rates):
                if self.now_ms % INTERVAL_MS == self._phases[index]:
                    self._exchange(index)
                if index in busy and self.now_ms >= self._muted_until[index]:
                    rate.used += self.random.randint(size // 2, size)
                    wait_ms = rate.wait_ms(self.now_ms) if rate.used > rate.free_until else 0
                    self._muted_until[index] = self.now_ms + wait_ms
                    self.longest_wait_ms = max(self.longest_wait_ms, wait_ms)
        return [rate.used - old for rate, old in zip(self.rates, before, strict=True)]

    def _exchange(self, index: int) -> None:
        rate = self.rates[index]
        used, smoothed = self._reports[index]
        self._reports[index] = rate.used, (smoothed + (rate.used - used) * 1000 / INTERVAL_MS) / 2
        others = [each for each in range(len(self.rates)) if each != index]
        new = sum(self._reports[each][0] - self._known[index][each] for each in others)
        self._known[index] = [report[0] for report in self._reports]
        rate.learn(new, [self._reports[each][1] for each in others], self.now_ms)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_the_limit_holds_and_is_reached_wherever_the_load_moves(seed: int) -> None:
    brokers = Brokers(1 + seed % 6, seed)
    count = len(brokers.rates)
    total = 0
    seconds = 0
    for _ in range(3):
        busy = set(brokers.random.sample(range(count), brokers.random.randint(1, count)))
        size = brokers.random.choice([3000, 20_000])
        total += sum(brokers.run(20, busy, size))
        settled = brokers.run(30, busy, size)
        total = total + sum(settled)
        seconds = seconds + 50
        assert 0.85 <= sum(settled) / (30 * LIMIT) <= 1.1
        assert all(settled[index] >= 30 * LIMIT / len(busy) / 3 for index in busy)  # none starves
        assert total <= LIMIT * seconds + count * (2 * LIMIT + 20_000)


@pytest.mark.parametrize("count", [1, 3, 5])
def test_a_load_within_the_limit_is_never_throttled(count: int) -> None:
    brokers = Brokers(count, 0)
    brokers.run(20, set(range(count)), LIMIT * STEP_MS // 1000 // count)  # three quarters of it
    assert brokers.longest_wait_ms == 0


def test_a_changed_limit_forgives_the_debt() -> None:
    rate = SharedRate(BURST_MS)
    rate.set_limit(1000, 0)
    rate.used += 5000
    assert rate.wait_ms(0) == 4000
    rate.set_limit(1000, 0)
    assert rate.wait_ms(1000) == 3000
    rate.set_limit(2000, 1000)
    assert rate.wait_ms(1000) == 0
