"""Merges the rows of all senders of an operator into timestamp order, regardless of how they were batched.

The order is (stream time, input, sender's partition, arrival). For source partitions, this is the order of Kafka
Streams, which always takes the oldest next record. A row is released when no active sender can send an earlier one.
Senders that are idle, drained or ended are not waited for.

A sender is one partition of one input. A source partition's stream time never decreases, so its rows form one queue. A
repartition topic mixes rows from several source partitions, so their times can go backwards. Each batch of such rows is
sorted, and the batches form as many ascending queues ("runs") as needed. An input with retractions is never sorted,
because a retraction must follow its record.

The queues use the store keys that start with "q" or "Q".
"""

from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np
import polars as pl

from moldau.streams.columnar.batch import CHANGE, ChangeKind
from moldau.streams.columnar.owners import Span
from moldau.streams.columnar.row_ranges import RowRange, gathered
from moldau.streams.dsl.plan import OperatorPlan
from moldau.streams.dsl.time_rules import TimeRules
from moldau.streams.dsl.topology import SourceNode
from moldau.streams.execution.input_rows import InputRows
from moldau.streams.execution.operator import InputProgress, OperatorContext, PartitionState, StepContext
from moldau.streams.execution.stream_time import Timestamps
from moldau.streams.state.row_queue import PEEK_BYTES, RowQueue
from moldau.streams.state.time_progress import FUTURE, UNKNOWN, TimeProgress

_NAME = struct.Struct(">HIQ")  # encodes a queue's name from its input, partition and run number
_LAST_RUN = 1 << 63
_IDLE_KEEP_MS = TimeRules().revise_ms

QueueId = tuple[int, int, int]
OrderKey = tuple[int, QueueId]


class OrderedRows(NamedTuple):
    """Rows in processing order, with each row's ordering time and its input number.

    `spans` says where each partition's rows are. The times never decrease within a span.
    """

    frame: pl.DataFrame
    times: Timestamps
    inputs: Timestamps
    spans: Sequence[Span]


class OrderedBuffer(PartitionState):
    """Holds the rows of one partition that wait for their turn."""

    def __init__(self, context: OperatorContext) -> None:
        self.store = context.store
        self.queues: dict[QueueId, RowQueue] = {
            _NAME.unpack(name): RowQueue(self.store, name) for name in RowQueue.names(self.store)
        }
        self.awaits_quiet = awaits_quiet(context)
        self.interleaved = _interleaved_inputs(context.plan)
        self._runs = {(input, partition): run for input, partition, run in sorted(self.queues)}

    def is_due(self, _now_ms: int) -> bool:
        return False

    def append(self, input: int, sender: int, rows: RowRange) -> None:
        """Append rows to their sender's queue. Repartitioned rows start a new queue if their times go backwards."""
        name = input, sender, self._runs.get((input, sender), 0)
        queue = self.queues.get(name)
        if input in self.interleaved and queue and rows.times[0] < queue.last_time:
            name = input, sender, name[2] + 1
            self._runs[input, sender] = name[2]
            queue = None
        if queue is None:
            queue = self.queues[name] = RowQueue(self.store, _NAME.pack(*name))
        queue.append_range(rows)

    @property
    def next_time(self) -> int:
        """The time of the first waiting row, or FUTURE."""
        return min([queue.first_time for queue in self.queues.values() if queue], default=FUTURE)

    def expired_before(self, progress: InputProgress) -> int:
        """Return the time before which no more records are expected. Older state may be deleted.

        An idle input partition may still deliver old records, so it holds this time back, but by at most a day. If
        quiet partitions are not awaited, even a busy one is often idle. It then holds the time until it has been quiet
        for a day.
        """
        time = progress.combined.closing - _IDLE_KEEP_MS
        if not self.awaits_quiet:
            times = (sent for sent in progress.senders.values() if sent.shown != UNKNOWN)
            time = min([time, *(sent.shown for sent in times if sent.closing - sent.shown < _IDLE_KEEP_MS)])
        return min(self.next_time, max(progress.combined.shown, time))

    def save(self, progress: InputProgress) -> TimeProgress:
        """Store the waiting rows, and return the input's time progress, capped at the earliest waiting row."""
        if not self.queues:
            return progress.combined
        for queue in self.queues.values():
            queue.save()
        self.queues = {name: queue for name, queue in self.queues.items() if queue}
        if not self.queues:
            return progress.combined
        return progress.combined.held_back(min([queue.earliest for queue in self.queues.values()]))


class OrderedInput:
    """Releases the rows of several partitions in timestamp order, during one commit.

    Call `peek` and `consume` any number of times, and then `save` of each buffer. Without `waits`, no row waits for a
    sender that is behind.
    """

    def __init__(
        self,
        buffers: Mapping[int, OrderedBuffer],
        inputs: Sequence[InputRows],
        progress: InputProgress,
        *,
        waits: bool = True,
    ) -> None:
        for rows in inputs:
            is_interleaved = rows.input in next(iter(buffers.values())).interleaved
            for owner, sender, part in rows.ranges(by_time=is_interleaved):
                buffers[owner].append(rows.input, sender, part)
        self._unfinished = {partition: buffer for partition, buffer in buffers.items() if buffer.queues}
        self._is_blocked = waits and not progress.is_complete
        senders = progress.senders.items() if waits and self._unfinished else ()
        # The lowest sort key that a future row of each active sender can have, if none of its rows is waiting.
        self._floors = sorted(
            (sent.closing, (*sender, _LAST_RUN))
            for sender, sent in senders
            if not (sent.idle or sent.ended or sent.drained)
        )
        self._peeked: list[RowQueue] = []
        self._origins: Timestamps = np.empty(0, np.int64)  # for each peeked row, the index of its queue in `_peeked`
        self._emptied: list[int] = []  # the partitions that have no rows to release after the peeked ones

    def peek(self, most: int) -> OrderedRows | None:
        """Return up to `most` of the next rows without removing them, or None if no row can be released yet."""
        if self._is_blocked:
            return None
        self._emptied = []
        heads: list[tuple[QueueId, RowQueue, list[RowRange]]] = []
        spans = []
        size = 0
        for partition, buffer in self._unfinished.items():
            released, is_all = self._released(buffer, most - size)
            count = sum([len(rows.times) for _, _, ranges in released for rows in ranges])
            if count:
                heads += released
                spans.append((partition, size, min(size + count, most)))
                size += count
            if is_all and size <= most:
                self._emptied.append(partition)
            if not is_all or size >= most:
                break
        return self._merged(heads, spans, size) if spans else None

    def consume(self, count: int) -> None:
        """Remove the first `count` rows that the last `peek` returned."""
        for queue, rows in zip(self._peeked, np.bincount(self._origins[:count]).tolist(), strict=False):
            if rows:
                queue.consume(rows)
        for partition in self._emptied if count == len(self._origins) else ():
            del self._unfinished[partition]

    def pause(self, partition: int) -> None:
        """Release no more rows of a partition in this commit."""
        self._unfinished.pop(partition, None)

    def _limit(self, buffer: OrderedBuffer) -> OrderKey:
        """Return the lowest sort key that a future row can have. Buffered rows up to that key can be released."""
        limit = FUTURE, (0, 0, 0)
        for floor in self._floors:
            if floor >= limit:
                break
            time, (input, sender, _) = floor
            queue = None if input in buffer.interleaved else buffer.queues.get((input, sender, 0))
            limit = min(limit, (max(time, queue.last_time), floor[1])) if queue else floor
        return limit

    def _released(
        self, buffer: OrderedBuffer, most: int
    ) -> tuple[list[tuple[QueueId, RowQueue, list[RowRange]]], bool]:
        """Return the leading rows of a partition's queues that can be released, and whether there are no others.

        The queues are sorted by name. Each gives at most `most` rows.
        """
        limit = self._limit(buffer)
        is_all = True
        heads = sorted([(queue.first_time, name) for name, queue in buffer.queues.items() if queue])
        peeked = []
        for head in heads:
            if head > limit:
                break
            queue = buffer.queues[head[1]]
            ranges = queue.peek_ranges(most, PEEK_BYTES // len(heads))
            peeked.append((head[1], queue, ranges))
            if sum([len(rows.times) for rows in ranges]) < len(queue):
                last = ranges[-1].times.item(-1), head[1]
                is_all = is_all and last > limit
                limit = min(limit, last)
        peeked.sort(key=lambda head: head[0])
        for name, _, ranges in peeked:
            _keep_until(ranges, limit[0] if name <= limit[1] else limit[0] - 1)
        return peeked, is_all

    def _merged(
        self, heads: Sequence[tuple[QueueId, RowQueue, list[RowRange]]], spans: list[Span], size: int
    ) -> OrderedRows:
        """Merge the `size` leading rows of several queues, partition by partition, up to the end of the last span."""
        ranges = [rows for _, _, ranges in heads for rows in ranges]
        self._peeked = [queue for _, queue, _ in heads]
        numbers = [number for number, head in enumerate(heads) for _ in head[2]]
        self._origins = np.array(numbers).repeat([len(rows.times) for rows in ranges])
        times = np.concatenate([rows.times for rows in ranges])
        order = None
        if len(heads) > 1 or size > spans[-1][2]:
            if len(spans) == 1:
                order = times.argsort(kind="stable")
            else:
                counts = np.diff([*(start for _, start, _ in spans), size])
                order = np.lexsort([times, np.arange(len(spans)).repeat(counts)])
            order = order[: spans[-1][2]]
            times = times[order]
            self._origins = self._origins[order]
        inputs = np.array([name[0] for name, _, _ in heads])[self._origins]
        return OrderedRows(gathered(ranges, order), times, inputs, spans)


def awaits_quiet(context: StepContext) -> bool:
    """Return whether a step waits for quiet partitions. It then follows only stream time, which the data decide."""
    return context.clock.rules.awaits_quiet or not context.has_idleness


def _interleaved_inputs(plan: OperatorPlan) -> set[int]:
    """Return the inputs whose senders mix the rows of several source partitions, and send no retractions."""
    return {
        index
        for index, source in plan.inputs.items()
        if not isinstance(source.root.what, SourceNode) and not source.step.is_updating
    }


def _keep_until(ranges: list[RowRange], time: int) -> None:
    """Remove the rows after `time` from the end of a queue's ranges."""
    while ranges and ranges[-1].times.item(-1) > time:
        last = ranges.pop()
        if count := int(last.times.searchsorted(time, "right")):
            ranges.append(last.head(count))


def whole_updates(frame: pl.DataFrame) -> int:
    """Return the frame's row count, not counting UPDATE_BEFORE rows at its end.

    Such a row must wait for its new value. Emitted alone, it would look like a deletion.
    """
    if CHANGE not in frame.columns:
        return frame.height
    return int(np.flatnonzero(frame[CHANGE].to_numpy() != ChangeKind.UPDATE_BEFORE).max(initial=-1)) + 1


def input_values(context: StepContext, frame: pl.DataFrame, inputs: Timestamps) -> list[Any]:
    """Decode the value of each row with the type of its input. `inputs` has each row's input number."""
    types = [source.step.value.type for source in context.plan.inputs.values()]
    if types.count(types[0]) == len(types):
        return context.values(0, frame)
    by_input = [iter(context.values(index, frame.filter(inputs == index))) for index in range(len(types))]
    return [next(by_input[index]) for index in inputs.tolist()]
