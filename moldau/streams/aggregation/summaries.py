"""Implements the aggregates whose state is one mergeable value per group, stored as bytes.

For first, last, top, bottom, collect, count_distinct and quantile, the state is a sorted msgpack map from each encoded
value to its count. For `accumulate`, it is the state of the user's accumulator, as JSON.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import reduce
from typing import Any, Protocol, assert_never

import msgspec
import numpy as np
import polars as pl

from moldau.streams.aggregation.elements import (
    GROUP,
    SIGN,
    Arguments,
    Counts,
    Elements,
    GroupedRows,
    added,
    interpolated,
    json_decoder,
    key_float,
    value_counts,
)
from moldau.streams.aggregation.sketches import DDSketch, HyperLogLog
from moldau.streams.columnar.polars_expressions import DTYPES
from moldau.streams.columnar.serde import Broken, to_json
from moldau.streams.dsl.aggregate_kinds import Algorithm
from moldau.streams.dsl.aggregates import Aggregate, return_type
from moldau.streams.dsl.values.field_annotations import is_plain, without_none
from moldau.streams.dsl.values.schema import ValueType, value_type
from moldau.streams.errors import StateMismatch, TaskFailed
from moldau.worker.user_code import describe_failure

STATE_BYTES_MAX = 1 << 19  # Half of Kafka's default record limit, because a state must fit into one record.

encode_counts = msgspec.msgpack.encode
decode_counts = msgspec.msgpack.Decoder(Counts).decode


class ResultFailed(TaskFailed):
    """An accumulator failed to compute a group's result. If failures are tolerated, the column is null."""


class Summary(Protocol):
    """An aggregate whose state is one mergeable byte string per group."""

    def partial(self, rows: GroupedRows) -> dict[int, bytes]:
        """Return the state of each group that has values."""

    def merge(self, states: Sequence[bytes]) -> bytes:
        """Combine several states of one group into one state."""

    def result(self, state: bytes | None) -> Any:
        """Return the aggregate's value for a state. None is the state of a group without values."""


@contextmanager
def stored_values(table: str) -> Iterator[None]:
    """Turn errors from decoding a table's stored values into StateMismatch."""
    try:
        yield
    except (Broken, msgspec.ValidationError) as error:
        raise StateMismatch(table, f"a stored value has another type: {error}") from None


def create_summary(aggregate: Aggregate, value: ValueType) -> Summary:
    """Create the implementation of an aggregate whose state is one mergeable byte string per group."""
    match aggregate.traits.algorithm:
        case Algorithm.ACCUMULATOR:
            return Accumulation(aggregate, value)
        case Algorithm.HYPERLOGLOG:
            return HyperLogLog(Arguments(aggregate, value))
        case Algorithm.DDSKETCH:
            return DDSketch(aggregate, Arguments(aggregate, value))
        case Algorithm.DISTINCT | Algorithm.QUANTILE:
            return AllValues(aggregate, value)
        case Algorithm.RANKING | Algorithm.COLLECT:
            return BestElements(aggregate, value)
        case Algorithm.COUNT | Algorithm.SUM | Algorithm.MEAN | Algorithm.EXTREME | Algorithm.REDUCE:
            raise ValueError(f"{aggregate!r} has no summary")
        case unknown:
            assert_never(unknown)


def result_column(name: str, annotation: Any, values: Sequence[Any]) -> pl.Series:
    """Build a column of aggregate results with the given type.

    Lists, records and similar values stay Python objects. A batch converts them when an expression needs them.
    """
    if not is_plain(annotation := without_none(annotation)):
        # Prepend a dummy object, because polars would otherwise infer the column type from the first value.
        return pl.Series(name, np.fromiter([object(), *values], object, len(values) + 1), pl.Object)[1:]
    (kind,) = value_type(annotation).schema.values()
    return pl.Series(name, values, DTYPES[kind])


def bounded(state: bytes, aggregate: Aggregate) -> bytes:
    """Return the state, or raise OverflowError if it is too large for a changelog record.

    Aggregates whose state grows without limit, such as `collect`, are not checked. Their state is stored as one value
    only in sessions and sliding windows, whose stores accept values of any size.
    """
    if len(state) > STATE_BYTES_MAX and not aggregate.grows:
        hint = "keep fewer or smaller values"
        raise OverflowError(f"the state of {aggregate!r} for one group exceeds {STATE_BYTES_MAX >> 10} KiB: {hint}")
    return state


class BestElements:
    """Computes first, last, top, bottom and collect. Its state holds the elements that form the result."""

    def __init__(self, aggregate: Aggregate, value: ValueType) -> None:
        self._aggregate = aggregate
        self._elements = Elements(aggregate, value)

    def partial(self, rows: GroupedRows) -> dict[int, bytes]:
        return {group: self._state([counts]) for group, counts in self._elements.counts(rows, best_only=True).items()}

    def merge(self, states: Sequence[bytes]) -> bytes:
        return self._state(list(map(decode_counts, states)))

    def result(self, state: bytes | None) -> Any:
        return self._elements.result(decode_counts(state) if state else {})

    def _state(self, all_counts: Sequence[Counts]) -> bytes:
        """Add up the element counts, keep the best-ranked elements, and encode them as the new state."""
        return bounded(encode_counts(self._elements.best(added(all_counts))), self._aggregate)


class AllValues:
    """Computes exact distinct counts and quantiles where a group's state must be one value, as in sessions.

    The state holds every value with its count.
    """

    def __init__(self, aggregate: Aggregate, value: ValueType) -> None:
        self._aggregate = aggregate
        self._arguments = Arguments(aggregate, value)

    def partial(self, rows: GroupedRows) -> dict[int, bytes]:
        """Count how often each value occurs in each group of a batch, and return the encoded counts by group."""
        by_group = value_counts(self._arguments, rows, as_floats=self._aggregate.q is not None)
        return {group: self._state([counts]) for group, counts in by_group.items()}

    def merge(self, states: Sequence[bytes]) -> bytes:
        return self._state(list(map(decode_counts, states)))

    def result(self, state: bytes | None) -> Any:
        """Return the number of distinct values, or the interpolated quantile."""
        counts = decode_counts(state) if state else {}
        if self._aggregate.q is None:
            return len(counts)
        if not counts:
            return None
        place = self._aggregate.q * (sum(counts.values()) - 1)
        return interpolated(_at(counts, math.floor(place)), _at(counts, math.ceil(place)), place % 1)

    def _state(self, all_counts: Sequence[Counts]) -> bytes:
        """Add up the value counts, and encode them as the new state."""
        return bounded(encode_counts(dict(added(all_counts))), self._aggregate)


def _at(counts: Counts, place: int) -> float:
    """Return the value at index `place` in sorted order. `counts` maps encoded values to their frequencies."""
    for key, count in counts.items():
        place -= count
        if place < 0:
            return key_float(key)
    raise IndexError(place)


class Accumulation:
    """Runs a user's accumulator, and stores its state as JSON."""

    def __init__(self, aggregate: Aggregate, value: ValueType) -> None:
        """Prepare to run a user-defined accumulator, whose state is stored as JSON."""
        assert aggregate.accumulator is not None
        self._aggregate = aggregate
        self._accumulator: Any = aggregate.accumulator
        self._arguments = Arguments(aggregate, value)
        self._decode = json_decoder(return_type(aggregate.accumulator, "create"))
        self._result_type = without_none(return_type(aggregate.accumulator, "result"))

    def partial(self, rows: GroupedRows) -> dict[int, bytes]:
        return {group: self.applied(None, changes) for group, changes in self.changes(rows).items()}

    def changes(self, rows: GroupedRows) -> dict[int, list[tuple[Any, int]]]:
        """Return the values of each group, each with 1 for an insert or -1 for a retraction."""
        frame = self._arguments.selected(rows)
        by_group = defaultdict(list)
        values = self._arguments.values(frame, rows.batch)
        for group, value, sign in zip(frame[GROUP].to_list(), values, frame[SIGN].to_list(), strict=True):
            by_group[group].append((value, sign))
        return by_group

    def applied(self, stored: bytes | None, changes: Sequence[tuple[Any, int]]) -> bytes:
        """Add and retract values in an encoded accumulator state, and return the new encoded state."""
        accumulator = self._accumulator
        state = accumulator.create() if stored is None else self._decode(stored)
        for value, sign in changes:
            state = accumulator.add(state, value) if sign > 0 else accumulator.retract(state, value)
        return self._stored(state)

    def merge(self, states: Sequence[bytes]) -> bytes:
        return self._stored(reduce(self._accumulator.merge, map(self._decode, states)))

    def result(self, state: bytes | None) -> Any:
        """Return the accumulator's result for a state.

        Raise ResultFailed if the accumulator raises an exception or returns a value of the wrong type.
        """
        decoded = self._accumulator.create() if state is None else self._decode(state)
        try:
            result = self._accumulator.result(decoded)
            is_usual = type(result) is self._result_type and not (isinstance(result, int) and abs(result) >> 63)
            if is_usual or result is None or not is_plain(self._result_type):
                return result
            return result_column("result", self._result_type, [result])[0]
        except Exception as error:
            raise ResultFailed(f"the result of {self._aggregate!r} failed: {describe_failure(error)}") from error

    def _stored(self, state: Any) -> bytes:
        """Encode an accumulator state, and check its size and type."""
        stored = bounded(to_json(state), self._aggregate)
        try:
            self._decode(stored)
        except msgspec.ValidationError as error:  # For example, a method mutated the state and returned None.
            raise TypeError(f"{self._aggregate!r} must return the same type of state as create(): {error}") from None
        return stored
