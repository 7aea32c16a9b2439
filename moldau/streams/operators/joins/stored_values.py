"""Encodes the values of a join's two sides, and builds and emits the joined results."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from hashlib import blake2b
from typing import Any, NamedTuple

import polars as pl

from moldau.streams.columnar.batch import CHANGE, HEADERS, KEY, STREAM_TIME, TIME, ChangeKind
from moldau.streams.columnar.serde import ValueSerde
from moldau.streams.dsl.join_results import LEFT, RIGHT
from moldau.streams.operators.operator import GROUP_KEY, VALUE, OperatorContext, optional_values

BATCH_ROWS = 1 << 14
_SCHEMA = {KEY: pl.Binary, TIME: pl.Int64, STREAM_TIME: pl.Int64, HEADERS: pl.Binary, CHANGE: pl.Int8}


def digest(value: bytes) -> bytes:
    return blake2b(value, digest_size=16).digest()


def signs(frame: pl.DataFrame) -> list[int]:
    """Return 1 for each new row, and -1 for each retraction."""
    return frame[CHANGE].sign().to_list() if CHANGE in frame.columns else [1] * frame.height


class Result(NamedTuple):
    left: bytes | None
    right: bytes | None
    key: bytes | None
    time: int
    stream_time: int
    headers: bytes | None = None


class Results:
    """Collects changes, so that a result and its retraction cancel each other. Retractions are emitted first."""

    def __init__(self, context: OperatorContext, combine: Callable[[Any, Any], Any]) -> None:
        self._context = context
        self._serdes = [ValueSerde(context.plan.inputs[side].step.value) for side in (LEFT, RIGHT)]
        self._combine = combine
        self._counts: dict[Result, int] = defaultdict(int)

    def encoded(self, side: int, values: Sequence[Any]) -> list[bytes]:
        """Encode values in a canonical form, so that a retraction has the same bytes as its row."""
        return self._serdes[side].encode_column(values).to_list()

    def add(self, result: Result, count: int) -> None:
        """Buffer `count` copies of a result. A negative count retracts it."""
        self._counts[result] += count
        if len(self._counts) >= BATCH_ROWS:
            self.flush()

    def flush(self) -> None:
        """Emit the net changes of a join's results in batches, retractions first."""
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
        """Decode both sides of each result, combine them, and emit the joined values."""
        lefts = optional_values(self._context, LEFT, [result.left for result, _ in batch])
        rights = optional_values(self._context, RIGHT, [result.right for result, _ in batch])
        records, values = [], []
        for (result, change), left, right in zip(batch, lefts, rights, strict=True):
            try:
                values.append(self._combine(left, right))
                records.append((*result[2:], int(change)))
            except TypeError as error:  # Both sides have a field with the same name, but different values.
                if change > 0:
                    self._context.fail(LEFT, {GROUP_KEY: result.key, VALUE: result.left}, error)
        if records:
            frame = pl.DataFrame(dict(zip(_SCHEMA, zip(*records, strict=True), strict=True)), _SCHEMA)
            unused = [HEADERS] if frame[HEADERS].null_count() == frame.height else []
            self._context.emit(frame.drop(unused), values)
