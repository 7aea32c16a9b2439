"""Merges the rows of all senders of an operator into timestamp order, regardless of how they were batched.

The order is (stream time, input, sender's partition, arrival). For source partitions, this is the order of Kafka
Streams, which always takes the oldest next record. A row is released when no active sender can send an earlier one.
Idle and ended senders are not waited for.

A sender is one partition of one input. A source partition's stream time never decreases, so its rows form one queue. A
repartition topic mixes rows from several source partitions, so their times can go backwards. Each batch of such rows is
sorted, and the batches form as many ascending queues ("runs") as needed. An input with retractions is never sorted,
because a retraction must follow its record.

The queues use the store keys that start with "q" or "Q".
"""

from __future__ import annotations

import struct
from typing import Any, NamedTuple

import numpy as np
import polars as pl

from moldau.streams.columnar.batch import CHANGE, STREAM_TIME, ChangeKind, concat_rows
from moldau.streams.dsl.topology import REVISE_FOR, SourceNode
from moldau.streams.execution.operator import InputProgress, OperatorContext, Sender
from moldau.streams.execution.stream_time import Timestamps
from moldau.streams.state.row_queue import PEEK_BYTES, RowQueue
from moldau.streams.state.time_progress import FUTURE, UNKNOWN, TimeProgress

_NAME = struct.Struct(">HIQ")  # encodes a queue's name from its input, partition and run number
_LAST_RUN = 1 << 63
_IDLE_KEEP_MS = int(REVISE_FOR.total_seconds() * 1000)

QueueId = tuple[int, int, int]
OrderKey = tuple[int, QueueId]


class OrderedRows(NamedTuple):
    """Rows in processing order, with each row's ordering time, which never decreases, and its input number."""

    frame: pl.DataFrame
    times: Timestamps
    inputs: Timestamps


class OrderedBuffer:
    """Buffers an operator's input, and releases it in timestamp order.

    In `advance`, call `peek` and `consume` any number of times, and then `save`.
    """

    def __init__(self, context: OperatorContext, *, waits: bool = True) -> None:
        self._waits = waits
        self._store = context.store
        self._queues: dict[QueueId, RowQueue] = {
            _NAME.unpack(name): RowQueue(self._store, name) for name in RowQueue.names(self._store)
        }
        self._runs = {Sender(input, partition): run for input, partition, run in sorted(self._queues)}
        self._interleaved = {
            index
            for index, source in context.plan.inputs.items()
            if not isinstance(source.root.what, SourceNode) and not source.step.is_updating
        }
        self._peeked: list[RowQueue] = []
        self._origins: Timestamps = np.empty(0, np.int64)  # for each peeked row, the index of its queue in `_peeked`

    def add(self, sender: Sender, frame: pl.DataFrame) -> None:
        """Append rows to the queue of the input partition that sent them.

        Repartitioned rows start a new queue if their times go backwards.
        """
        run = self._runs.get(sender, 0)
        if sender.input in self._interleaved:
            if not frame[STREAM_TIME].is_sorted():
                frame = frame.sort(STREAM_TIME, maintain_order=True)
            last = self._queues.get((*sender, run))
            if last and frame[STREAM_TIME][0] < last.last_time:
                run = self._runs[sender] = run + 1
        if (*sender, run) not in self._queues:
            self._queues[*sender, run] = RowQueue(self._store, _NAME.pack(*sender, run))
        self._queues[*sender, run].append(frame)

    def peek(self, progress: InputProgress, rows: int) -> OrderedRows | None:
        """Return up to `rows` of the next rows without removing them, or None if no row can be released yet."""
        limit = self._limit(progress) if self._waits else (FUTURE, (0, 0, 0))
        heads = sorted((queue.first_time, name) for name, queue in self._queues.items() if queue)
        heads = [head for head in heads if head <= limit]
        if not heads:
            return None
        peeked: dict[QueueId, tuple[pl.DataFrame, Timestamps]] = {}
        for head in heads:
            if head > limit:
                break
            queue = self._queues[head[1]]
            frame = queue.peek(rows, PEEK_BYTES // len(heads))
            times = np.maximum(np.maximum.accumulate(frame[STREAM_TIME].to_numpy()), queue.first_time)
            peeked[head[1]] = frame, times
            if frame.height < len(queue):
                limit = min(limit, (int(times[-1]), head[1]))
        return self._merged(dict(sorted(peeked.items())), limit, rows)

    def consume(self, rows: int) -> None:
        """Remove the first `rows` rows that the last `peek` returned."""
        for queue, count in zip(self._peeked, np.bincount(self._origins[:rows]).tolist(), strict=False):
            if count:
                queue.consume(count)

    @property
    def next_time(self) -> int:
        """The time of the first waiting row, or FUTURE."""
        return min((queue.first_time for queue in self._queues.values() if queue), default=FUTURE)

    def expired_before(self, progress: InputProgress) -> int:
        """Return the time before which no more records are expected. Older state may be deleted.

        An idle input partition may still deliver old records, so it holds this time back, but by at most REVISE_FOR.
        """
        return min(self.next_time, max(progress.combined.shown, progress.combined.closing - _IDLE_KEEP_MS))

    def save(self, progress: InputProgress) -> TimeProgress:
        """Store the waiting rows, and return the input's time progress, capped at the earliest waiting row."""
        for queue in self._queues.values():
            queue.save()
        self._queues = {name: queue for name, queue in self._queues.items() if queue}
        if not self._queues:
            return progress.combined
        return progress.combined.held_back(min(queue.earliest for queue in self._queues.values()))

    def _limit(self, progress: InputProgress) -> OrderKey:
        """Return the lowest sort key that a future row can have. Buffered rows up to that key can be released."""
        if not progress.is_complete:
            return UNKNOWN, (0, 0, 0)
        limit = FUTURE, (0, 0, 0)
        for sender, sent in progress.senders.items():
            if not sent.idle and not sent.ended:
                queue = None if sender.input in self._interleaved else self._queues.get((*sender, 0))
                time = max(sent.closing, queue.last_time) if queue else sent.closing
                limit = min(limit, (time, (*sender, _LAST_RUN)))
        return limit

    def _merged(
        self, peeked: dict[QueueId, tuple[pl.DataFrame, Timestamps]], limit: OrderKey, rows: int
    ) -> OrderedRows:
        """Merge the leading rows of several queues in order, up to the position `limit` and at most `rows` rows."""
        frames = []
        queue_times = []
        for name, (frame, times) in peeked.items():
            count = int(np.searchsorted(times, limit[0], "right" if name <= limit[1] else "left"))
            frames.append(frame[:count])
            queue_times.append(times[:count])
        self._peeked = [self._queues[name] for name in peeked]
        self._origins = np.repeat(np.arange(len(peeked)), [len(times) for times in queue_times])
        frame = frames[0]
        times = queue_times[0]
        if len(peeked) > 1:
            times = np.concatenate(queue_times)
            order = np.argsort(times, kind="stable")[:rows]
            frame = concat_rows(frames)[order]
            times = times[order]
            self._origins = self._origins[order]
        return OrderedRows(frame, times, np.array([name[0] for name in peeked])[self._origins])


def whole_updates(frame: pl.DataFrame) -> int:
    """Return the frame's row count, not counting UPDATE_BEFORE rows at its end.

    Such a row must wait for its new value. Emitted alone, it would look like a deletion.
    """
    if CHANGE not in frame.columns:
        return frame.height
    return int(np.flatnonzero(frame[CHANGE].to_numpy() != ChangeKind.UPDATE_BEFORE).max(initial=-1)) + 1


def input_values(context: OperatorContext, rows: OrderedRows) -> list[Any]:
    """Decode the value of each row with the type of its input."""
    types = [source.step.value.type for source in context.plan.inputs.values()]
    if types.count(types[0]) == len(types):
        return context.values(0, rows.frame)
    by_input = [iter(context.values(index, rows.frame.filter(rows.inputs == index))) for index in range(len(types))]
    return [next(by_input[index]) for index in rows.inputs.tolist()]
