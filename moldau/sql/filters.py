"""Represents the conditions on timestamp, partition and offset that DuckDB pushes down to a scan.

Times are in microseconds.
"""

from __future__ import annotations

import math
import operator
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import reduce
from typing import Any

import numpy as np
import numpy.typing as npt

TIMESTAMP = "_timestamp"
PARTITION = "_partition"
OFFSET = "_offset"
NULL = -(2**63)  # stands for NULL in an array of integers

Mask = npt.NDArray[np.bool_]
Columns = Mapping[str, npt.NDArray[np.int64]]
Bounds = tuple[float, float]  # both inclusive

_ALL: Bounds = (-math.inf, math.inf)
_NONE: Bounds = (math.inf, -math.inf)
_TESTS: dict[str, Callable[[Any, Any], Any]] = {
    "=": np.isin,
    "!=": operator.ne,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}


@dataclass(frozen=True)
class Comparison:
    """A filter that compares a column with a constant. With `=`, several values mean IN."""

    column: str
    operator: str
    values: Sequence[int]

    @property
    def columns(self) -> set[str]:
        return {self.column}

    def matches(self, columns: Columns) -> Mask:
        numbers = columns[self.column]
        return np.asarray(_TESTS[self.operator](numbers, self.values) & (numbers != NULL))

    def bounds(self, column: str, partition: int) -> Bounds:
        """Return an inclusive range of a column's values outside which no record of this partition matches."""
        if self.column == PARTITION:
            return _ALL if self.matches({PARTITION: np.array([partition])})[0] else _NONE
        if self.column != column or self.operator == "!=":
            return _ALL
        low = -math.inf if "<" in self.operator else min(self.values) + (self.operator == ">")
        high = math.inf if ">" in self.operator else max(self.values) - (self.operator == "<")
        return low, high


@dataclass(frozen=True)
class Junction:
    """A filter that combines other filters with AND or OR."""

    is_and: bool
    parts: Sequence[RecordFilter]

    @property
    def columns(self) -> set[str]:
        return {column for part in self.parts for column in part.columns}

    def matches(self, columns: Columns) -> Mask:
        return reduce(operator.and_ if self.is_and else operator.or_, (part.matches(columns) for part in self.parts))

    def bounds(self, column: str, partition: int) -> Bounds:
        lows, highs = zip(*(part.bounds(column, partition) for part in self.parts), strict=True)
        return (max(lows), min(highs)) if self.is_and else (min(lows), max(highs))


RecordFilter = Comparison | Junction
