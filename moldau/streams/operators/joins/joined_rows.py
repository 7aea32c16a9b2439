"""Stores the results of a table lookup. They can then be retracted even after the table has changed.

    time + digest of the key and the left value     msgpack: the results that have not been retracted

The preceding join adds the left value as the column LEFT. It passes on every retraction, even if the table has no
matching row. A result is kept until it is final or older than the join's history period. A retraction that arrives
after that is counted as `expired`.
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import blake2b
from typing import Any

import msgspec
import polars as pl

from moldau.streams.columnar.batch import CHANGE, KEY, TIME
from moldau.streams.columnar.serde import ValueSerde
from moldau.streams.dsl.table_lookups import JoinedRowsNode
from moldau.streams.dsl.topology import InputNode, Step
from moldau.streams.execution.error_handling import EXPIRED
from moldau.streams.execution.input_rows import Sender
from moldau.streams.execution.operator import VALUE, InputProgress, OperatorContext, PartitionOperator
from moldau.streams.state.keyed_store import key_prefix, time_key
from moldau.streams.state.time_progress import UNKNOWN, TimeProgress

LEFT = "\0left_value"


class RetractionMarker:
    """Prepares a join's output for a following `JoinedRows` operator. It does nothing if none follows."""

    def __init__(self, join: Step) -> None:
        operators = [step.what.operator.what for step in join.next if isinstance(step.what, InputNode)]
        self._serde = next((ValueSerde(node.left) for node in operators if isinstance(node, JoinedRowsNode)), None)

    def retractions(self, frame: pl.DataFrame) -> list[bool]:
        """Return for each row whether it is a retraction that the join must pass on even without a match."""
        if self._serde is None or CHANGE not in frame.columns:
            return [False] * frame.height
        return (frame[CHANGE] < 0).to_list()

    def marked(self, results: pl.DataFrame, left_values: Sequence[Any]) -> pl.DataFrame:
        """Add the encoded left values to the results, if a `JoinedRows` operator follows."""
        if self._serde is None:
            return results
        return results.with_columns(pl.Series(LEFT, list(map(self._serde.encode, left_values)), pl.Binary))


class JoinedRows(PartitionOperator):
    """Remembers join results, and makes each retraction carry the result that was originally emitted."""

    def __init__(self, node: JoinedRowsNode, context: OperatorContext) -> None:
        self._node = node
        self._context = context
        self._new: list[pl.DataFrame] = []
        self._kept_from = UNKNOWN

    def add(self, _sender: Sender, frame: pl.DataFrame) -> None:
        self._new.append(frame)

    def advance(self, progress: InputProgress, now_ms: int) -> TimeProgress:  # noqa: ARG002
        """Emit new join results and retractions, forget old results, and return the output's time progress."""
        new = self._new
        self._new = []
        for frame in new:
            self._pass_on(frame)
        time = progress.combined
        kept_from = time.shown if self._node.becomes_final else UNKNOWN
        # The input's horizon can be further behind than the history, for example while a backlog is read.
        if not (self._node.becomes_final and self._context.clock.rules.revises):
            kept_from = max(kept_from, time.closing - self._node.history_ms)
        if kept_from > self._kept_from:
            self._context.store.delete_range(time_key(self._kept_from), time_key(kept_from))
            self._kept_from = kept_from
        return time

    def _pass_on(self, frame: pl.DataFrame) -> None:
        """Store and emit new join results.

        For a retraction, emit the result that was stored for the original record.
        """
        store = self._context.store
        values = []
        changes = frame[CHANGE].to_list() if CHANGE in frame.columns else [1] * frame.height
        for (time, key, left, value), change in zip(frame[TIME, KEY, LEFT, VALUE].iter_rows(), changes, strict=True):
            place = time_key(time) + blake2b(key_prefix(key or b"") + left, digest_size=16).digest()
            stored = store.get(place)
            results = msgspec.msgpack.decode(stored) if stored else []
            if change < 0:
                values.append(results.pop() if results else None)
            else:
                values.append(value)
                results.append(value)
            store.put_or_delete(place, msgspec.msgpack.encode(results) if results and time >= self._kept_from else None)
        # A retraction finds no stored result if it is too old, or if its record had no match. Count only the first case
        # as expired.
        frame = frame.drop(LEFT).with_columns(pl.Series(VALUE, values, pl.Binary))
        if (expired := frame.filter(pl.col(VALUE).is_null() & (pl.col(TIME) < self._kept_from))).height:
            self._context.drop(EXPIRED, expired)
        frame = frame.drop_nulls(VALUE)
        self._context.emit(frame, self._context.values(0, frame))
