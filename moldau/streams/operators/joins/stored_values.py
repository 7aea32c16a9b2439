"""Encodes the values of a join's two sides, and builds and emits the joined results."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from hashlib import blake2b
from typing import Any, NamedTuple

import numpy as np
import polars as pl

from moldau.streams.columnar.batch import CHANGE, HEADERS, KEY, STREAM_TIME, TIME, ChangeKind
from moldau.streams.columnar.encoded_rows import EncodedRows, Rows, joined_values
from moldau.streams.columnar.frames import constant_column, drop_columns, frame_of, set_columns, take_columns
from moldau.streams.columnar.owners import TASK
from moldau.streams.columnar.records import Numbers
from moldau.streams.dsl.join_results import LEFT, RIGHT
from moldau.streams.dsl.values.schema import ValueType
from moldau.streams.execution.operator import GROUP_KEY, VALUE, StepContext
from moldau.streams.operators.joins.changing_rows import Joined, summed

Sides = tuple[ValueType, ValueType]

BATCH_ROWS = 1 << 15
_SCHEMA: dict[str, Any] = dict.fromkeys(("left", "right", KEY), pl.Binary)
_SCHEMA |= {TIME: pl.Int64, STREAM_TIME: pl.Int64, HEADERS: pl.Binary, TASK: pl.Int64, "count": pl.Int64}


def digest(value: bytes) -> bytes:
    return blake2b(value, digest_size=16).digest()


def change_frame(keys: pl.Series, kinds: Numbers, time: int) -> pl.DataFrame:
    """Return the frame for emitting records with these keys and `ChangeKind`s, all with the same timestamp."""
    times = constant_column(TIME, time, pl.Int64, len(keys))
    return frame_of([keys.alias(KEY), times, pl.Series(CHANGE, kinds.astype(np.int8))])


class Result(NamedTuple):
    left: bytes | None
    right: bytes | None
    key: bytes | None
    time: int
    stream_time: int
    headers: bytes | None
    partition: int


class JoinOutput:
    """Emits the results of a join, given the encoded rows of both sides. A missing side is null."""

    def __init__(self, context: StepContext, combine: Callable[[Any, Any], Any], sides: Sides) -> None:
        self.sides = [EncodedRows(context.plan.what.name, side) for side in sides]
        self._context = context
        self._types = sides
        self._combine = combine

    def combined(self, lefts: Rows, rights: Rows) -> list[Any]:
        """Return the joined values. Two dicts give a TypeError if they have different values for the same field."""
        values = []
        ours, theirs = self.sides
        for left, right in zip(ours.decode(list(lefts)), theirs.decode(list(rights)), strict=True):
            try:
                values.append(self._combine(left, right))
            except TypeError as error:
                values.append(error)
        return values

    def emit(self, frame: pl.DataFrame, lefts: Rows, rights: Rows) -> None:
        """Emit one result for each record of `frame`, and report the new results that cannot be built."""
        if causes := self._context.clock.causes:
            frame = causes.attach_sides(self._context.plan.step, frame, lefts, rights)
        result = self._context.plan.step.value
        left = self.sides[LEFT].lazy(lefts)
        if result is self._types[LEFT]:  # a semi or anti join
            self._context.emit(frame, left)
        elif result.is_struct:
            right = self.sides[RIGHT].lazy(rights)
            self._context.emit(frame, joined_values(left, right, self._types, result, self._combine))
        else:
            values = self.combined(lefts, rights)
            kinds = frame[CHANGE].to_list()
            kept = []
            for at, value in enumerate(values):
                if not isinstance(value, TypeError):
                    kept.append(at)
                elif kinds[at] > 0:
                    task = {TASK: frame[TASK][at]} if TASK in frame.columns else {}
                    self._context.fail(LEFT, {GROUP_KEY: frame[KEY][at], VALUE: lefts[at], **task}, value)
                    if at and kinds[at - 1] == ChangeKind.UPDATE_BEFORE:
                        kinds[at - 1] = int(ChangeKind.DELETE)
            frame = set_columns(frame, [pl.Series(CHANGE, kinds, pl.Int8)])
            self._context.emit(frame[kept], [values[at] for at in kept])


class Results:
    """Collects changes, so that a result and its retraction cancel each other. Retractions are emitted first."""

    def __init__(self, context: StepContext, combine: Callable[[Any, Any], Any]) -> None:
        inputs = context.plan.inputs
        self.output = JoinOutput(context, combine, (inputs[LEFT].step.value, inputs[RIGHT].step.value))
        self._single: list[tuple[Any, ...]] = []
        self._parts: list[tuple[list[pl.Series], Numbers]] = []  # columns of results, and their counts

    def add(self, result: Result, count: int) -> None:
        """Buffer `count` copies of a result. A negative count retracts it."""
        self._single.append((*result, count))
        if len(self._single) >= BATCH_ROWS:
            self.flush()

    def extend(self, results: Joined, time: int) -> None:
        """Buffer results that have the same timestamp."""
        times = constant_column(TIME, time, pl.Int64, len(results.keys))
        self._parts.append(([results.lefts, results.rights, results.keys.alias(KEY), times], results.counts))
        if sum(len(counts) for _, counts in self._parts) >= BATCH_ROWS:
            self.flush()

    def _take(self) -> tuple[list[pl.Series], Numbers]:
        """Remove the buffered results, and return their columns and counts."""
        parts = self._parts
        self._parts = []
        if self._single:
            listed = zip(_SCHEMA.items(), zip(*self._single, strict=True), strict=True)
            frame = frame_of([pl.Series(name, values, dtype) for (name, dtype), values in listed])
            self._single = []
            if frame[HEADERS].null_count() == frame.height:
                frame = drop_columns(frame, HEADERS)
            *columns, counts = frame.get_columns()
            parts.append((columns, counts.to_numpy()))
        if len(parts) == 1:
            return parts[0]
        pieces = zip(*(columns for columns, _ in parts), strict=True)
        return [pl.concat(piece) for piece in pieces], np.concatenate([counts for _, counts in parts])

    def flush(self) -> None:
        """Emit the net changes of a join's results in batches, retractions first."""
        if not (self._single or self._parts):
            return
        columns, numbers = self._take()
        firsts, counts = summed(numbers, *columns)
        is_new = counts > 0
        order = is_new.argsort(kind="stable")
        for at in _repeated_in_batches(order, np.abs(counts[order])):
            lefts, rights, *rest = take_columns(columns, firsts[at])
            inserts = int(np.count_nonzero(is_new[at]))
            kinds = constant_column(CHANGE, int(ChangeKind.RETRACT), pl.Int8, len(at) - inserts)
            kinds.extend(constant_column(CHANGE, int(ChangeKind.INSERT), pl.Int8, inserts))
            self.output.emit(frame_of([*rest, kinds]), lefts, rights)


def _repeated_in_batches(indexes: Numbers, copies: Numbers) -> Iterator[Numbers]:
    """Repeat each index as often as `copies` says, and yield the result in pieces of at most `BATCH_ROWS`."""
    total = int(copies.sum())
    if 0 < total == len(indexes) <= BATCH_ROWS:
        yield indexes
        return
    ends = copies.cumsum()
    for start in range(0, total, BATCH_ROWS):
        yield indexes[ends.searchsorted(np.arange(start, min(start + BATCH_ROWS, total)), "right")]
