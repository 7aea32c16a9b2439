"""Which seeds a simulation runs: the same ones in every `make test`, and in each `make prove` those that come next.

`tests/proof_seeds.json` has where the last proofs ended. A seed that fails runs again alone with SEED=... in the
environment; the failure says how.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.support import scale

ENDS = Path(__file__).parents[3] / "tests" / "proof_seeds.json"

# Where the proofs of this session ended, by the name of their seeds.
proven: dict[str, int] = {}


class Seeds:
    """The seeds of one test, which runs them in pieces. PROVE_<NAME> in the environment says how many."""

    def __init__(self, name: str, *, test: int, prove: int, piece: int) -> None:
        self.name = name
        self.count = scale.amount(name, test=test, prove=prove)
        self.first = last_end(name) if scale.proving() else 0
        in_check = min(max(test // 5, 1), self.count)
        self._bounds = sorted({*range(0, self.count, piece), in_check, self.count})
        self._left = len(self._bounds) - 1  # pieces that have not passed

    def pieces(self) -> list[Any]:
        """Where each piece begins, to parametrize the test. `make check` runs the first: a fifth of `test` at most."""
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
            proven[self.name] = end
            result(schedules=self.count, last_seed=end - 1)


def last_end(name: str) -> int:
    """The first seed that no proof had yet."""
    return int(json.loads(ENDS.read_text()).get(name, 0)) if ENDS.exists() else 0


def remember(path: Path = ENDS) -> None:
    """Have the next proofs go on where those of this session ended."""
    if proven:
        before = json.loads(path.read_text()) if path.exists() else {}
        path.write_text(json.dumps({**before, **proven}, indent=2, sort_keys=True) + "\n")
