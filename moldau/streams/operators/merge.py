"""Merges streams in timestamp order."""

from __future__ import annotations

from functools import partial
from typing import Any

import polars as pl

from moldau.streams.columnar.batch import KEY, ROW_KEY
from moldau.streams.dsl.merging import MergeNode
from moldau.streams.execution.operator import InputProgress, OperatorContext, Sender
from moldau.streams.operators.ordered_buffer import OrderedBuffer, OrderedRows, input_values, whole_updates
from moldau.streams.state.time_progress import TimeProgress


class MergeOperator:
    def __init__(self, node: MergeNode, context: OperatorContext) -> None:
        self._context = context
        self._converts = any(
            source.step.value.type != context.plan.step.value.type for source in context.plan.inputs.values()
        )
        self._buffer = OrderedBuffer(context, waits=node.is_ordered)

    def add(self, sender: Sender, frame: pl.DataFrame) -> None:
        self._buffer.add(sender, frame)

    def advance(self, progress: InputProgress, now_ms: int) -> TimeProgress:  # noqa: ARG002
        self._context.in_pieces(partial(self._release, progress))
        return self._buffer.save(progress)

    def _release(self, progress: InputProgress, most: int) -> int:
        """Emit the next batch of rows in timestamp order, and return their number.

        `most` is the approximate batch size.
        """
        rows = self._buffer.peek(progress, max(most, 2))
        if rows is None:
            return 0
        if 0 < (whole := whole_updates(rows.frame)) < rows.frame.height:
            rows = OrderedRows(rows.frame[:whole], rows.times[:whole], rows.inputs[:whole])
        frame = _with_row_keys(rows) if self._context.plan.step.is_updating else rows.frame
        self._context.emit(frame, self._values(rows))
        self._buffer.consume(rows.frame.height)
        return rows.frame.height

    def _values(self, rows: OrderedRows) -> list[Any]:
        """Decode the values of the rows, and convert them to the output type if the input types differ."""
        values = input_values(self._context, rows)
        if not self._converts:
            return values
        value = self._context.plan.step.value
        names = [field.name for field in value.fields]
        return [value.type(*(getattr(row, name) for name in names)) for row in values]


def _with_row_keys(rows: OrderedRows) -> pl.DataFrame:
    """Prefix each row's identity with its input number, so that equal keys from different inputs stay distinct."""
    keys = pl.lit(pl.Series(rows.inputs).cast(pl.String).str.zfill(4).cast(pl.Binary))
    keys += pl.coalesce(*(name for name in (ROW_KEY, KEY) if name in rows.frame.columns)).fill_null(b"")
    return rows.frame.with_columns(keys.alias(ROW_KEY))
