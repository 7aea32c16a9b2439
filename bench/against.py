"""Compares the working tree with an earlier commit: `python -m bench --against COMMIT ROW...`.

Each side runs its own benchmark, one round per process, so a row must measure the same thing in both. Rounds come in
pairs, whose order alternates. A row is repeated until the ratios of its CPU figures are known to within 10 %. CPU time
is preferred because other work on the machine changes it less than the clock. A row without a CPU figure is judged by
all of its figures.
"""

from __future__ import annotations

import json
import math
import os
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from statistics import fmean, median, stdev
from typing import Any, NamedTuple

from bench.applications import ROOT
from bench.figures import Better, aligned, amount
from bench.sides import ClientFailed
from moldau.core.base import defaults
from tests.support.brokers.earlier_releases import PINNED_LIBRARIES

PRECISION = 0.1
PAIRS_MIN = 4
PAIRS_MAX = 12
# Student's t for a confidence of 95 %, by the number of pairs. Later entries are close to the last one.
_T = {2: 12.71, 3: 4.30, 4: 3.18, 5: 2.78, 6: 2.57, 7: 2.45, 8: 2.36, 9: 2.31, 10: 2.26, 11: 2.23, 12: 2.20}


class Quantity(NamedTuple):
    """A figure that both commits measure."""

    name: str
    unit: str
    better: Better

    @property
    def is_cpu(self) -> bool:
        return "CPU" in self.name


Values = Mapping[Quantity, float]


class Comparison(NamedTuple):
    """The values of one figure in each pair of rounds, as (today, earlier)."""

    quantity: Quantity
    pairs: Sequence[tuple[float, float]]

    @property
    def ratio(self) -> float:
        """The geometric mean of today's value over the earlier one."""
        return math.exp(fmean(self._logarithms()))

    @property
    def error(self) -> float:
        """The fraction by which the true ratio may differ, with a confidence of 95 %."""
        count = len(self.pairs)
        if count < 2:
            return math.inf
        return math.expm1(_T[min(count, max(_T))] * stdev(self._logarithms()) / math.sqrt(count))

    @property
    def verdict(self) -> str:
        """Whether today's code is `better` or `WORSE` beyond the error, the `same`, or the rounds are too `noisy`."""
        if abs(math.log(self.ratio)) <= math.log1p(self.error):
            return "same" if self.error <= PRECISION else "noisy"
        return "better" if (self.ratio > 1) == (self.quantity.better is Better.HIGHER) else "WORSE"

    def _logarithms(self) -> list[float]:
        return [math.log(today / earlier) for today, earlier in self.pairs]


def compare(today: Callable[[], Values], earlier: Callable[[], Values], pairs_max: int = PAIRS_MAX) -> list[Comparison]:
    """Measure pairs of rounds until the preferred figures are precise, and return a comparison for each figure."""
    pairs: dict[Quantity, list[tuple[float, float]]] = defaultdict(list)
    for number in range(1, pairs_max + 1):
        order = (today, earlier) if number % 2 else (earlier, today)
        values = {side: side() for side in order}
        for quantity, value in values[today].items():
            if quantity in values[earlier]:
                pairs[quantity].append((value, values[earlier][quantity]))
        if not pairs:
            raise ClientFailed("the two commits have no figure in common")
        comparisons = [Comparison(*item) for item in pairs.items()]
        preferred = [comparison for comparison in comparisons if comparison.quantity.is_cpu] or comparisons
        if number >= PAIRS_MIN and all(comparison.error <= PRECISION for comparison in preferred):
            break
    return comparisons


def values_of(results: Sequence[Mapping[str, Any]]) -> Values:
    """Return the positive values in a round's results."""
    return {
        Quantity(result["name"], result["unit"], Better(result["better"])): result["moldau"]
        for result in results
        if (result["moldau"] or 0) > 0
    }


def run_against(commit: str, rows: Sequence[str], flags: Sequence[str], pairs_max: int | None) -> int:
    """Compare the named rows, print a table for each, and return the exit code. `flags` are passed to each round."""
    comparisons: list[Comparison] = []
    failed = []
    with tempfile.TemporaryDirectory(prefix="moldau-against-") as directory:
        checkout = Path(directory, "checkout")
        if problem := _check_out(commit, checkout):
            print(f"bench: {commit} cannot be checked out: {problem}", file=sys.stderr)
            return 2
        if _sqlglot_requirement(checkout) != _sqlglot_requirement(ROOT):
            shutil.copytree(PINNED_LIBRARIES, checkout, dirs_exist_ok=True)
        output = Path(directory, "round.json")
        for row in rows:
            print(f"{row}: comparing with {commit}", file=sys.stderr, flush=True)
            sides = [_round_in(tree, row, flags, output) for tree in (ROOT, checkout)]
            try:
                of_row = compare(sides[0], sides[1], pairs_max or PAIRS_MAX)
            except ClientFailed as error:
                print(f"{row}: {error}", file=sys.stderr)
                failed.append(row)
                continue
            # Print each row at once, because it takes minutes, and the run may be interrupted.
            print(_table(of_row, commit), end="\n\n", flush=True)
            comparisons += of_row
    print(f"error: of the ratio, with a confidence of 95 %. noisy: the error is still above {PRECISION:.0%}.")
    if failed:
        print(f"NOT MEASURED: {'; '.join(failed)}")
    is_worse = any(comparison.verdict == "WORSE" for comparison in comparisons)
    return 1 if failed or is_worse else 0


def _check_out(commit: str, checkout: Path) -> str:
    """Make a checkout of a commit. Return git's message if that fails."""

    def git(*arguments: object) -> str:
        command = ["git", *map(str, arguments)]
        return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout.strip()

    try:
        revision = git("rev-parse", "--verify", "--end-of-options", f"{commit}^{{commit}}")
        git("clone", "--quiet", "--shared", "--no-checkout", ROOT, checkout)
        git("-C", checkout, "checkout", "--quiet", revision)
    except subprocess.CalledProcessError as error:
        return str(error.stderr).strip()
    return ""


def _sqlglot_requirement(tree: Path) -> list[str]:
    """Return a source tree's pin of sqlglot. Its SQL parser may fail with another version."""
    extras = tomllib.loads((tree / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    return [name for name in extras.get("sql", ()) if name.startswith("sqlglot")]


def _round_in(tree: Path, row: str, flags: Sequence[str], output: Path) -> Callable[[], Values]:
    """Return a function that measures one round of a row with the package and the benchmark of a source tree."""
    command = [sys.executable, "-m", "bench", f"^{row}$", "--sides=moldau", "--rounds=1", f"--output={output}", *flags]
    environment = {**os.environ, "PYTHONPATH": str(tree)}
    environment.pop("PYTHONDONTWRITEBYTECODE", None)  # or a new checkout would compile its sources at every start
    # Both sides need the same set of defaults. A commit from before the sets has the oldest, and rejects the variable.
    if (tree / "moldau/core/base/defaults.py").exists():
        environment.setdefault(defaults.VARIABLE, defaults.SETS[0])

    def measure() -> Values:
        output.unlink(missing_ok=True)
        # The exit code says only whether the row has met its target.
        done = subprocess.run(command, cwd=tree, env=environment, capture_output=True, text=True, check=False)
        values = values_of(json.loads(output.read_text())) if output.exists() else {}
        if not values:
            raise ClientFailed(f"a round in {tree} has no result: {done.stderr.strip()[-500:]}")
        return values

    return measure


def _table(comparisons: Sequence[Comparison], commit: str) -> str:
    head = ("figure", "unit", "today", commit, "ratio", "error", "pairs", "")
    body = [
        (
            comparison.quantity.name,
            comparison.quantity.unit,
            *(amount(float(median(side))) for side in zip(*comparison.pairs, strict=True)),
            f"{comparison.ratio:.2f}",
            f"{comparison.error:.0%}",
            str(len(comparison.pairs)),
            comparison.verdict,
        )
        for comparison in comparisons
    ]
    return aligned(head, body)
