"""How long to wait before the next try: twice as long each time, up to a bound, and never all at once."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

_SPREAD = 0.2
_JITTER = Random()  # not the global generator: retries in the background must not disturb a program that seeds it


class Backoff:
    """The waits between the tries of one thing. `random` gives numbers from 0 to 1."""

    def __init__(self, first_s: float, longest_s: float, random: Callable[[], float] = _JITTER.random) -> None:
        self._first_s = first_s
        self.longest_s = longest_s
        self._random = random
        self.tries = 0  # that failed in a row

    def failed(self) -> float:
        """Count a failure; the seconds to wait before the next try."""
        # A power above that would only cost time to compute: the bound holds long before.
        wait_s: float = min(self.longest_s, self._first_s * 2 ** min(self.tries, 30))
        self.tries += 1
        return wait_s * (1 - _SPREAD + 2 * _SPREAD * self._random())

    def succeeded(self) -> None:
        self.tries = 0
