"""Declares each kind of aggregate: what it takes, what it returns, and which algorithm computes it.

A new kind needs an entry in `KINDS`, and a public function in `aggregates`. The engines choose their implementation by
its `Algorithm`. They match exhaustively, so the type checker names the places where a new algorithm is missing.

A kind's name is part of fingerprints and stored shapes, so it must never change. Nothing else here is stored.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto

from moldau.streams.dsl.values.schema import FieldType


class Algorithm(Enum):
    """How an aggregate is computed. Kinds that differ only in their order share an algorithm."""

    COUNT = auto()
    SUM = auto()
    MEAN = auto()
    EXTREME = auto()
    RANKING = auto()
    COLLECT = auto()
    DISTINCT = auto()
    QUANTILE = auto()
    HYPERLOGLOG = auto()
    DDSKETCH = auto()
    ACCUMULATOR = auto()
    REDUCE = auto()


class Takes(Enum):
    """What an aggregate needs of its argument."""

    PRESENCE = auto()  # only whether it is null
    NUMBERS = auto()
    COMPARABLES = auto()
    VALUES = auto()  # values of any type or whole records, which it passes on unchanged
    RECORDS = auto()  # whole records as Python objects; it has no argument


@dataclass(frozen=True, slots=True)
class AggregateKind:
    """The properties of one aggregate function.

    Attributes:
        result: The type of the result, or None if it follows from the argument.
        is_columnar: Whether its state is a few plain columns, which polars can merge in any order.
        grows: Whether its state has an entry for each value, even if no value is ever retracted.
        is_descending: Whether the highest or latest value ranks first.
        ranks_by_time: Whether values are ranked by timestamp, partition and offset.
        exact: For an estimate, the name of the kind that computes the exact result.
    """

    algorithm: Algorithm
    takes: Takes
    result: FieldType | None = None
    is_columnar: bool = False
    grows: bool = False
    is_descending: bool = False
    ranks_by_time: bool = False
    exact: str | None = None


KINDS = {
    "count": AggregateKind(Algorithm.COUNT, Takes.PRESENCE, FieldType.INT, is_columnar=True),
    "sum": AggregateKind(Algorithm.SUM, Takes.NUMBERS, is_columnar=True),
    "mean": AggregateKind(Algorithm.MEAN, Takes.NUMBERS, FieldType.FLOAT, is_columnar=True),
    "min": AggregateKind(Algorithm.EXTREME, Takes.COMPARABLES, is_columnar=True),
    "max": AggregateKind(Algorithm.EXTREME, Takes.COMPARABLES, is_columnar=True, is_descending=True),
    "first": AggregateKind(Algorithm.RANKING, Takes.VALUES, ranks_by_time=True),
    "last": AggregateKind(Algorithm.RANKING, Takes.VALUES, ranks_by_time=True, is_descending=True),
    "bottom": AggregateKind(Algorithm.RANKING, Takes.VALUES),
    "top": AggregateKind(Algorithm.RANKING, Takes.VALUES, is_descending=True),
    "collect": AggregateKind(Algorithm.COLLECT, Takes.VALUES, grows=True),
    "count_distinct": AggregateKind(Algorithm.DISTINCT, Takes.COMPARABLES, FieldType.INT, grows=True),
    "quantile": AggregateKind(Algorithm.QUANTILE, Takes.NUMBERS, FieldType.FLOAT, grows=True),
    "approx_count_distinct": AggregateKind(
        Algorithm.HYPERLOGLOG, Takes.COMPARABLES, FieldType.INT, exact="count_distinct"
    ),
    "approx_quantile": AggregateKind(Algorithm.DDSKETCH, Takes.NUMBERS, FieldType.FLOAT, exact="quantile"),
    "accumulate": AggregateKind(Algorithm.ACCUMULATOR, Takes.VALUES),
    "reduce": AggregateKind(Algorithm.REDUCE, Takes.RECORDS),
}
