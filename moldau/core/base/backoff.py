"""Exponential backoff, with and without jitter."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from random import Random

_SPREAD = 0.2
# Jitter has its own generator, so that background retries do not disturb a program that seeds the global generator.
_JITTER = Random()


def doubling_pauses(first_s: float, longest_s: float) -> Iterator[float]:
    """Yield the pauses between retries without end. Each is twice as long as the one before, up to `longest_s`.

    Unlike `Backoff`, this adds no jitter.
    """
    pause_s = first_s
    while True:
        yield pause_s
        pause_s = min(2 * pause_s, longest_s)


class Backoff:
    """Computes growing delays between the retries of one operation. `random` must return numbers from 0 to 1."""

    def __init__(self, first_s: float, longest_s: float, random: Callable[[], float] = _JITTER.random) -> None:
        self._first_s = first_s
        self.longest_s = longest_s
        self._random = random
        self.tries = 0  # consecutive failures

    def failed(self) -> float:
        """Count a failure and return the seconds to wait before the retry."""
        # The exponent is capped to keep the number small; `longest_s` is reached long before.
        wait_s: float = min(self.longest_s, self._first_s * 2 ** min(self.tries, 30))
        self.tries += 1
        return wait_s * (1 - _SPREAD + 2 * _SPREAD * self._random())

    def succeeded(self) -> None:
        self.tries = 0
