"""Holds the rows of one partition of a join of two streams, and deletes them when they are no longer needed.

A record is stored for as long as a partner (a matching record of the other side) can arrive in time. After that, it is
kept for late partners, within the limits `revise_for` and `revise_bytes`. If later steps read only simple fields, only
these fields are stored.

    "s"        a `StreamJoinState` in msgpack
    "0", "1"   the rows of the left and of the right side, by their key's code
    "2", "3"   outer joins: rows without a partner so far, by the time at which they close
    "4", "5"   outer joins: rows that were emitted without a partner and may have to be retracted, by their key's code
               semi joins: the left rows that have no partner

Each numbered prefix belongs to a `SortedRows`, which sorts rows by an integer "code". An integer key is its own code,
so that keys that grow with time stay together. The code of any other key is its hash. Results that cannot be emitted
within a commit's time limit wait in a `RowQueue`.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from moldau.core.base.decoding import prepared
from moldau.streams.dsl.join_results import LEFT, RIGHT
from moldau.streams.dsl.stream_joins import StreamJoinNode
from moldau.streams.errors import StateMismatch
from moldau.streams.execution.operator import VALUE, OperatorContext, PartitionState
from moldau.streams.state.row_queue import RowQueue
from moldau.streams.state.sorted_rows import ChunkCache, SortedRows
from moldau.streams.state.time_progress import FUTURE, UNKNOWN, TimeProgress

_STATE_KEY = b"s"


class StreamJoinState(msgspec.Struct):
    sequence: int = 0
    final: int = UNKNOWN  # the watermark up to which unmatched results are final
    evicted: list[int] = msgspec.field(default_factory=lambda: [UNKNOWN, UNKNOWN])  # latest evicted time, by side
    columns: list[dict[str, str]] = msgspec.field(default_factory=lambda: [{}, {}])  # stored column types, by side


class JoinPartition(PartitionState):
    """The stored rows and the queued results of one partition. `columns` has the types to store, by side."""

    def __init__(self, node: StreamJoinNode, context: OperatorContext, columns: list[dict[str, str]]) -> None:
        self.partition = context.partition
        cache = ChunkCache()
        self._all = [SortedRows(context.store, b"%d" % number, cache) for number in range(6)]
        self.rows = self._all[:2]
        self.waiting = self._all[2:4]
        self.unmatched = self._all[4:]
        self.output = RowQueue(context.store, b"")
        self._kept = context.store.get(_STATE_KEY) or msgspec.msgpack.encode(StreamJoinState())
        self.counters = msgspec.msgpack.decode(self._kept, type=prepared(StreamJoinState))
        self._node = node
        self._bound = node.bound
        self._store = context.store
        self._columns = columns
        self._context = context
        # The size of the chunks that are kept only for corrections.
        self._closed_bytes = sum(info.size for rows in self.rows for info in rows.chunks.values() if info.closed_ms)
        self._checked_until = UNKNOWN
        self._check_columns()

    def is_due(self, _now_ms: int) -> bool:
        return bool(self._closed_bytes) and not self._bound.timing.rules.revises

    def save(self) -> None:
        """Write the new rows, the queued results and the counters to the store."""
        for rows in self._all:
            rows.save()
        self.output.save()
        if self.counters.sequence:
            self.counters.columns = self._columns
            if (stored := msgspec.msgpack.encode(self.counters)) != self._kept:
                self._kept = stored
                self._store.put(_STATE_KEY, stored)

    def evict(self, time: TimeProgress, now_ms: int, awaited: Sequence[bool]) -> None:
        """Delete the chunks of stored rows that no future record can match.

        A chunk is closed when only a late record can still match it. It is then kept until that record would be too
        late, or a limit is exceeded. `awaited` says for each side whether its rows are needed until those of the other
        side stop waiting.
        """
        timing = self._bound.timing
        # If late records revise, most chunks are closed, and they need no look until the horizon moves.
        checks_closed = not timing.rules.revises or time.shown > self._checked_until
        has_closed = False
        for side, rows in enumerate(self.rows):
            chunks = rows.chunks.items() if checks_closed else rows.open_chunks.items()
            oldest = min((info.last_time for _, info in chunks), default=FUTURE)
            if not (checks_closed and self._closed_bytes) and self._needed_until(side, oldest, awaited) >= time.closing:
                continue
            for number, info in list(chunks):
                needed = self._needed_until(side, info.last_time, awaited)
                if needed < time.shown:
                    self._drop(side, number)
                elif needed < time.closing:
                    has_closed |= not info.closed_ms
                    rows.set_closed(number, max(now_ms, 1))
                elif info.closed_ms and not timing.rules.revises:
                    rows.set_closed(number, None)
        self._checked_until = time.shown
        if has_closed or (checks_closed and self._closed_bytes):
            self._limit_closed(now_ms)
        for rows, evicted in zip(self.unmatched, self.counters.evicted, strict=True):
            for number in [number for number, info in rows.chunks.items() if info.last_time <= evicted]:
                rows.drop(number)

    def _limit_closed(self, now_ms: int) -> None:
        """Delete the oldest closed chunks, until the rest are within the limits on age and size."""
        timing = self._bound.timing
        closed = [
            (info.last_time, side, number, info.size, info.closed_ms)
            for side, rows in enumerate(self.rows)
            for number, info in rows.chunks.items()
            if info.closed_ms
        ]
        self._closed_bytes = size = 0
        for last_time, side, number, chunk_bytes, since_ms in sorted(closed, reverse=True):
            size += chunk_bytes
            if size > timing.revise_bytes or now_ms - since_ms >= timing.closed_age_ms:
                self._drop(side, number)
                self._context.shorten(last_time)
            else:
                self._closed_bytes += chunk_bytes

    def _needed_until(self, side: int, time: int, awaited: Sequence[bool]) -> int:
        """Return the last stream time at which a row with this timestamp can be needed."""
        latest = self._bound.latest(side, time)
        return int(self._bound.closing(1 - side, latest) if awaited[side] else self._bound.deadline(latest))

    def _drop(self, side: int, number: int) -> None:
        """Delete one chunk of a side's stored rows, and remember the latest evicted time."""
        self.counters.evicted[side] = max(self.counters.evicted[side], self.rows[side].chunks[number].last_time)
        self.rows[side].drop(number)

    def _check_columns(self) -> None:
        """Raise StateMismatch if the stored rows lack a field that the program now needs."""
        for side, stored, rows in zip((LEFT, RIGHT), self.counters.columns, self.rows, strict=True):
            needed = self._columns[side].items()
            lacking = [kind if name == VALUE else name for name, kind in needed if stored.get(name) != kind]
            if lacking and (rows.chunks or len(self.output)):
                which = "left" if side == LEFT else "right"
                raise StateMismatch(self._node.name, f"the stored rows of its {which} side lack {', '.join(lacking)}")
