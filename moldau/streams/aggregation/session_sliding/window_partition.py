"""Holds the state of one partition of sessions or sliding windows."""

from __future__ import annotations

from collections.abc import Callable

from moldau.streams.aggregation.session_sliding.timelines import (
    CLOSE_TIMERS,
    DELETE_TIMERS,
    EARLY_TIMERS,
    KeyTimers,
    Retention,
    Timelines,
)
from moldau.streams.execution.operator import OperatorContext, PartitionState
from moldau.streams.execution.table_queries import KeyWindows, QueryableWindows
from moldau.streams.state.keyed_store import KeyedStore
from moldau.streams.state.row_queue import RowQueue
from moldau.streams.state.time_progress import UNKNOWN


class WindowPartition(PartitionState, QueryableWindows):
    """The timelines, timers and queued records in a store, which is the partition's own or its committed view."""

    new_reader: Callable[[], KeyWindows]

    def __init__(self, context: OperatorContext, store: KeyedStore) -> None:
        self.context = context
        self.partition = context.partition
        self.timelines = Timelines(store)
        self.close_timers = KeyTimers(store, CLOSE_TIMERS)
        self.delete_timers = KeyTimers(store, DELETE_TIMERS)
        self.early_timers = KeyTimers(store, EARLY_TIMERS)
        self.retention = Retention.load(store)
        self.has_changed = False  # whether windows were closed or deleted since `retention` was saved
        self.waiting = RowQueue(store, b"")
        self.added_ms = UNKNOWN  # the processing time of the last record
        self.is_settled = False  # whether only input or a timer can change the output

    @property
    def is_waiting(self) -> bool:
        return bool(self.waiting)

    def is_due(self, now_ms: int) -> bool:
        return not self.is_settled or self.early_timers.first() <= now_ms

    def reader(self) -> KeyWindows:
        return self.new_reader()

    def save(self) -> None:
        """Write all changes to the store."""
        if self.has_changed:
            self.has_changed = False
            self.retention.save(self.context.store)
        self.timelines.flush()
        for timers in self.close_timers, self.delete_timers, self.early_timers:
            timers.flush()
