"""Orders the events of a captured table around truncates and the ends of snapshots. Both are called cutoffs.

The order does not affect the table's current rows. It does affect the row history, so events are ordered only if a
stream-table join uses that history. For a correct history, a cutoff must be applied after all earlier cutoffs and
changes, from every source partition.

When a cutoff arrives, the topic's end offsets are therefore recorded. The cutoff and the later events of its partition
wait until these offsets are reached. They wait in a `RowQueue` whose name is the partition number (u32).
"""

from __future__ import annotations

import polars as pl

from moldau.streams.execution.operator import GROUP_KEY, VALUE, OperatorContext
from moldau.streams.execution.source_offsets import Offsets, has_reached
from moldau.streams.state.captured_rows import CapturedRows
from moldau.streams.state.formats.captured_format import decode_message
from moldau.streams.state.row_queue import RowQueue


class CutoffAlignment:
    """Holds back truncates and snapshot ends until the other source partitions have caught up."""

    def __init__(self, context: OperatorContext, rows: CapturedRows) -> None:
        self._context = context
        self._rows = rows
        self._topics = context.plan.awaited_topics
        self._queues = {name: RowQueue(context.store, name) for name in RowQueue.names(context.store)}
        self._awaited: Offsets = {}

    @property
    def is_holding(self) -> bool:
        return any(self._queues.values())

    def holds(self, partition: int, frame: pl.DataFrame) -> bool:
        """Queue the events if they have to wait, and return whether they were queued.

        Events wait if they include a new truncate or end of a snapshot, and a lookup needs the table's history. They
        also wait if their partition already has waiting events.
        """
        name = partition.to_bytes(4)
        has_cutoff = bool(self._topics) and self._first_cutoff(frame) is not None
        if has_cutoff:
            self._awaited = {}
            if name not in self._queues:
                self._queues[name] = RowQueue(self._context.store, name)
        elif not self._queues.get(name):
            return False
        self._queues[name].append(frame)
        return True

    def take(self, most: int) -> pl.DataFrame | None:
        """Remove and return the next queued events that may be applied, or None.

        A truncate or the end of a snapshot removes rows from the table. The caller must finish deleting those rows
        before it calls this method again.
        """
        cutoffs = []
        for name, queue in self._queues.items():
            if len(queue):
                index, time = self._first_cutoff(queue.peek(most)) or (most, 0)
                if index:
                    return queue.take(index)
                cutoffs.append((time, name))
        self._awaited = self._awaited or dict(self._context.source_ends)
        if cutoffs and has_reached(self._context.input_offsets.combined(), self._awaited, self._topics):
            return self._queues[min(cutoffs)[1]].take(1)
        return None

    def save(self) -> None:
        for queue in self._queues.values():
            queue.save()

    def _first_cutoff(self, frame: pl.DataFrame) -> tuple[int, int] | None:
        """Return the index and time of the first new truncate or snapshot end in `frame`, or None."""
        for index in frame[GROUP_KEY].is_null().arg_true():
            if self._rows.is_new_cutoff(message := decode_message(frame[VALUE][index])):
                return index, message.origin.snapshot or message.origin.order[0]
        return None
