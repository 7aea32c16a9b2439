"""Chooses the cases of a test with two parameters that `make test-all` runs."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import pytest


def prove_off_diagonal(rows: Iterable[object], columns: Sequence[object]) -> list[object]:
    """Return all pairs. `make test-all` runs each row once, with the columns in turn, and `make prove` runs the rest.

    A tuple holds the values of several parameters.
    """
    return [
        pytest.param(*_values(row), *_values(column), marks=() if down % len(columns) == across else pytest.mark.prove)
        for down, row in enumerate(rows)
        for across, column in enumerate(columns)
    ]


def _values(case: object) -> tuple[object, ...]:
    return case if isinstance(case, tuple) else (case,)
