"""The encoded values of a join's two sides, and the results that are made of them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from hashlib import blake2b
from typing import Any, NamedTuple

import polars as pl

from moldau.streams.columnar.batch import CHANGE, HEADERS, KEY, STREAM_TIME, TIME, ChangeKind
from moldau.streams.columnar.serde import ValueSerde
from moldau.streams.dsl.join_results import LEFT, RIGHT
from moldau.streams.operators.operator import GROUP_KEY, VALUE, OperatorContext

BATCH_ROWS = 1 << 14
_SCHEMA = {KEY: pl.Binary, TIME: pl.Int64, STREAM_TIME: pl.Int64, HEADERS: pl.Binary, CHANGE: pl.Int8}


def digest(value: bytes) -> bytes:
    return blake2b(value, digest_size=16).digest()


def signs(frame: pl.DataFrame) -> list[int]:
    """Return 1 for each new row, and -1 for each retraction."""
    return frame[CHANGE].sign().to_list() if CHANGE in frame.columns else [1] * frame.height


class StoredValues:
    """A value may arrive in several forms: as it was read, or as a sender has encoded it."""

    def __init__(self, context: OperatorContext) -> None:
        self._context = context
        self._serdes = [ValueSerde(context.plan.inputs[side].step.value) for side in (LEFT, RIGHT)]

    def encoded(self, side: int, values: Sequence[Any]) -> list[bytes]:
        """Return the one form in which a retraction finds its row."""
        return self._serdes[side].encode_column(values).to_list()

    def decoded(self, side: int, values: Sequence[bytes | None]) -> list[Any]:
        present = pl.Series(VALUE, values, pl.Binary).drop_nulls()
        decoded = iter(self._context.values(side, present.to_frame()))
        return [None if value is None else next(decoded) for value in values]


class Result(NamedTuple):
    left: bytes | None
    right: bytes | None
    key: bytes | None
    time: int
    stream_time: int
    headers: bytes | None = None


class Results:
    """Collects changes, so that a result and its retraction cancel each other. Retractions are emitted first."""

    def __init__(self, context: OperatorContext, values: StoredValues, combine: Callable[[Any, Any], Any]) -> None:
        self._context = context
        self._values = values
        self._combine = combine
        self._counts: dict[Result, int] = defaultdict(int)

    def add(self, result: Result, count: int) -> None:
        """A negative `count` retracts."""
        self._counts[result] += count
        if len(self._counts) >= BATCH_ROWS:
            self.flush()

    def flush(self) -> None:
        counts, self._counts = self._counts, defaultdict(int)
        batch: list[tuple[Result, int]] = []
        for result, count in sorted(counts.items(), key=lambda change: change[1] > 0):
            for _ in range(abs(count)):
                batch.append((result, ChangeKind.INSERT if count > 0 else ChangeKind.RETRACT))
                if len(batch) == BATCH_ROWS:
                    self._emit(batch)
                    batch = []
        if batch:
            self._emit(batch)

    def _emit(self, batch: list[tuple[Result, int]]) -> None:
        lefts = self._values.decoded(LEFT, [result.left for result, _ in batch])
        rights = self._values.decoded(RIGHT, [result.right for result, _ in batch])
        records, values = [], []
        for (result, change), left, right in zip(batch, lefts, rights, strict=True):
            try:
                values.append(self._combine(left, right))
                records.append((*result[2:], int(change)))
            except TypeError as error:  # two dicts with the same key
                if change > 0:
                    self._context.fail(LEFT, {GROUP_KEY: result.key, VALUE: result.left}, error)
        if records:
            frame = pl.DataFrame(dict(zip(_SCHEMA, zip(*records, strict=True), strict=True)), _SCHEMA)
            unused = [HEADERS] if frame[HEADERS].null_count() == frame.height else []
            self._context.emit(frame.drop(unused), values)
