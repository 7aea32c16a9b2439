"""Says how much a long test does: little in `make test`, and much in `make prove`, which sets PROVE=1."""

from __future__ import annotations

import os
from collections.abc import Iterable

import pytest


def proving() -> bool:
    """Whether this is `make prove`."""
    return os.environ.get("PROVE", "") not in ("", "0")


def amount(name: str, *, test: int, prove: int) -> int:
    """How many rounds, frames, ... `name` asks for. PROVE_<NAME> in the environment overrides both figures.

    With PROVE_SHARE=0.02, `make prove` goes only that share of the way from `test` to `prove`.
    """
    given = os.environ.get(f"PROVE_{name.upper()}")
    if given:
        return int(given)
    share = float(os.environ.get("PROVE_SHARE") or 1) if proving() else 0
    return test + round((prove - test) * share)


def first_seed() -> int:
    """Return 0, or in `make prove` the random number that it has printed as PROVE_SEED."""
    return int(os.environ.get("PROVE_SEED") or 0)


def seed_range(name: str, *, test: int, prove: int) -> range:
    """Return `amount(name, ...)` seeds: the same ones in every `make test`, and new ones in each `make prove`."""
    return range(first_seed(), first_seed() + amount(name, test=test, prove=prove))


def examples(count: int) -> int:
    """How many examples Hypothesis tries for a property: `count`, and twenty times as many in `make prove`."""
    return amount("examples", test=count, prove=20 * count)


def only_in_prove(*variants: object) -> list[object]:
    """Values of one parameter that only `make prove` runs, because another value represents them elsewhere."""
    return [pytest.param(variant, marks=pytest.mark.prove) for variant in variants]


def prove_after_first(cases: Iterable[object]) -> list[object]:
    """Return the cases with all but the first marked `prove`. A tuple holds the values of several parameters."""
    first, *others = cases
    values = (case if isinstance(case, tuple) else (case,) for case in others)
    return [first, *(pytest.param(*case, marks=pytest.mark.prove) for case in values)]


def alone_in_prove() -> list[pytest.MarkDecorator]:
    """Return the marks of a test that measures time only in `make prove`, and needs the whole machine only there."""
    return [pytest.mark.alone] if proving() else []


def slow_after_first(variants: Iterable[object]) -> list[object]:
    """Values of one parameter, of which `make test` runs only the first. `make test-all` runs them all."""
    first, *others = variants
    return [first, *(pytest.param(variant, marks=pytest.mark.slow) for variant in others)]
