"""Runs a `PartitionOperator` once for the rows of several partitions, whose stores keep the state."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import repeat
from typing import cast

import numpy as np
import polars as pl

from moldau.streams.columnar.batch import KEY
from moldau.streams.columnar.owners import Owners, owner_at
from moldau.streams.engine.operator_services import StoreServices
from moldau.streams.engine.operator_task import OperatorTask
from moldau.streams.engine.subtopology import Subtopology
from moldau.streams.execution.error_handling import ErrorPolicy
from moldau.streams.execution.input_rows import InputRows, Sender
from moldau.streams.execution.operator import GROUP_KEY, InputProgress, Operator, PartitionOperator
from moldau.streams.execution.source_offsets import InputOffsets
from moldau.streams.execution.step_kind import Combination
from moldau.streams.operators.ordered_buffer import whole_updates
from moldau.streams.state.keyed_store import KeyedStore
from moldau.streams.state.routed_store import RoutedStore

_ALL_ROWS = 1 << 30


class CombinedTasks(StoreServices):
    """Runs a further instance of an operator on the stores of several tasks. None of them may have unfinished work."""

    def __init__(
        self,
        operator: Operator[PartitionOperator],
        tasks: Mapping[int, OperatorTask],
        combination: Combination,
        flow: Subtopology,
        policies: Sequence[ErrorPolicy],
    ) -> None:
        first = next(iter(tasks.values()))
        super().__init__(first.plan, first.partition, flow, policies)
        self._combination = combination
        self.routed = RoutedStore({number: task.store for number, task in tasks.items()}, combination.stored_key)
        self.store = cast(KeyedStore, self.routed)
        self.input_offsets = InputOffsets.of(self.plan, {})
        self._operator = operator.open(self)

    def run(self, inputs: Sequence[InputRows], progress: InputProgress, now_ms: int) -> Sequence[InputRows]:
        """Process rows, and return those for which the commit had no time."""
        if not self._combination.works_in_pieces:
            self._apply(inputs, progress, now_ms)
            return []
        # Apply a join's right side first, so that a left join emits fewer unmatched rows.
        pending = deque(sorted(inputs, key=lambda rows: -rows.input))
        super().in_pieces(lambda most: self._apply(_take(pending, most), progress, now_ms) if pending else 0)
        return pending

    def in_pieces(self, work: Callable[[int], int]) -> bool:
        """Do all of the work. `run` has already limited the input, because only a task can store unfinished work."""
        while work(_ALL_ROWS):
            pass
        return True

    def _apply(self, inputs: Sequence[InputRows], progress: InputProgress, now_ms: int) -> int:
        """Run the operator on rows, and return their number."""
        partitions = self.routed.partitions
        convert = self.traits.input_key
        partitions.clear()
        for input, frame, owners, senders in inputs:
            numbers = repeat(owners) if isinstance(owners, int) else owners.tolist()
            partitions.update(zip(_converted(frame.get_column(GROUP_KEY), convert), numbers, strict=False))
            self._operator.add(Sender(input, owner_at(senders, 0)), frame)
        self._operator.advance(progress, now_ms)
        return sum(rows.frame.height for rows in inputs)

    def _owners(self, results: pl.DataFrame) -> Owners:
        # Only the matches of a join by foreign key have unknown keys. Nothing depends on their partitions.
        keys = _converted(results.get_column(KEY), self.traits.result_key)
        return np.fromiter(map(self.routed.partitions.get, keys, repeat(self.partition)), np.int64, results.height)


def _converted(keys: pl.Series, convert: Callable[[bytes], bytes] | None) -> Iterable[bytes]:
    return keys.to_list() if convert is None else map(convert, keys.to_list())


def _take(pending: deque[InputRows], most: int) -> list[InputRows]:
    """Remove and return about `most` rows from the front of a queue. The two rows of an update stay together."""
    taken = []
    while pending and most > 0:
        rows = pending.popleft()
        size = min(most, rows.frame.height)
        while size < rows.frame.height and not whole_updates(rows.frame[size - 1 : size]):
            size += 1
        if size < rows.frame.height:
            pending.appendleft(rows.part(size, rows.frame.height))
            rows = rows.part(0, size)
        taken.append(rows)
        most -= rows.frame.height
    return taken
