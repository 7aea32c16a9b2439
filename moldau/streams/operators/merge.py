"""Merges streams in timestamp order."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

import polars as pl

from moldau.streams.columnar.batch import KEY, ROW_KEY
from moldau.streams.columnar.owners import with_tasks
from moldau.streams.columnar.records import Numbers
from moldau.streams.dsl.merging import MergeNode
from moldau.streams.execution.input_rows import InputRows
from moldau.streams.execution.operator import InputProgress, Operator, OperatorContext, StepContext
from moldau.streams.execution.step_kind import Traits
from moldau.streams.operators.ordered_buffer import (
    OrderedBuffer,
    OrderedInput,
    input_values,
    whole_updates,
)
from moldau.streams.state.time_progress import TimeProgress


class MergeOperator(Operator[OrderedBuffer]):
    """Emits the records of all inputs as one stream."""

    def __init__(self, node: MergeNode, context: StepContext) -> None:
        super().__init__(node, context)
        self._converts = any(
            source.step.value.type != context.plan.step.value.type for source in context.plan.inputs.values()
        )
        self._is_ordered = node.is_ordered

    @staticmethod
    def traits(node: MergeNode) -> Traits:
        return Traits(has_timers=node.is_ordered)

    def open(self, context: OperatorContext) -> OrderedBuffer:
        return OrderedBuffer(context)

    def advance(
        self, states: Mapping[int, OrderedBuffer], inputs: Sequence[InputRows], progress: InputProgress, _now_ms: int
    ) -> list[TimeProgress]:
        ordered = OrderedInput(states, inputs, progress, waits=self._is_ordered)
        self._context.in_pieces(partial(self._release, ordered))
        return [buffer.save(progress) for buffer in states.values()]

    def _release(self, ordered: OrderedInput, most: int) -> int:
        """Emit the next batch of rows in timestamp order, and return their number.

        `most` is the approximate batch size.
        """
        rows = ordered.peek(max(most, 2))
        if rows is None:
            return 0
        count = whole_updates(rows.frame) or rows.frame.height
        frame = with_tasks(rows.frame, rows.spans).slice(0, count)
        inputs = rows.inputs[:count]
        values = self._values(frame, inputs)
        self._context.emit(_with_row_keys(frame, inputs) if self._context.plan.step.is_updating else frame, values)
        ordered.consume(count)
        return count

    def _values(self, frame: pl.DataFrame, inputs: Numbers) -> list[Any]:
        """Decode the values of the rows, and convert them to the output type if the input types differ."""
        values = input_values(self._context, frame, inputs)
        if not self._converts:
            return values
        value = self._context.plan.step.value
        names = [field.name for field in value.fields]
        return [value.type(*(getattr(row, name) for name in names)) for row in values]


def _with_row_keys(frame: pl.DataFrame, inputs: Numbers) -> pl.DataFrame:
    """Prefix each row's identity with its input number, so that equal keys from different inputs stay distinct."""
    keys = pl.lit(pl.Series(inputs).cast(pl.String).str.zfill(4).cast(pl.Binary))
    keys += pl.coalesce(*(name for name in (ROW_KEY, KEY) if name in frame.columns)).fill_null(b"")
    return frame.with_columns(keys.alias(ROW_KEY))
