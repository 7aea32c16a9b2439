"""Chooses the seeds of a simulation: the same ones in every `make test`, and new ones in each `make prove`.

A seed that fails runs again alone with SEED=... in the environment. The failure prints that command.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any

import pytest

from tests.support import scale


class Seeds:
    """The seeds of one test, which runs them in pieces. PROVE_<NAME> in the environment says how many."""

    def __init__(self, name: str, *, test: int, prove: int, piece: int) -> None:
        self.count = scale.amount(name, test=test, prove=prove)
        self.first = scale.first_seed()
        in_check = min(max(test // 5, 1), self.count)
        self._bounds = sorted({*range(0, self.count, piece), in_check, self.count})
        self._left = len(self._bounds) - 1  # pieces that have not passed

    def pieces(self) -> list[Any]:
        """Where each piece begins, to parametrize the test. `make test` runs the first: a fifth of `test` at most."""
        alone = os.environ.get("SEED")
        if alone:
            return [pytest.param(int(alone), id=alone)]
        return [
            pytest.param(self.first + at, id=str(at), marks=pytest.mark.slow if at else ()) for at in self._bounds[:-1]
        ]

    def run(self, first: int, world: Callable[[int], object], result: Callable[..., object] = dict) -> None:
        """Run one piece. `result` hears how many there were when all have passed."""
        if os.environ.get("SEED"):
            world(first)
            return
        end = self.first + self.count
        for seed in range(first, self.first + self._bounds[self._bounds.index(first - self.first) + 1]):
            try:
                world(seed)
            except AssertionError as error:
                test = os.environ.get("PYTEST_CURRENT_TEST", "").partition("[")[0]
                raise AssertionError(f"seed {seed}: {error}\nagain: SEED={seed} .venv/bin/pytest {test}") from error
        self._left -= 1
        if not self._left:
            result(schedules=self.count, last_seed=end - 1)
