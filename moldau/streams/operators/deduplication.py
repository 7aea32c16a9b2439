"""Keeps the first record of each id, and remembers the id for a while.

Key                        Value
"i" + id                   the stream time of the record that was kept (8 bytes)
"e" + time + the last id   a msgpack list of ids seen by `time`, used to delete them when they expire
"""

from __future__ import annotations

from functools import partial

import msgspec
import polars as pl

from moldau.streams.dsl.merging import DeduplicationNode
from moldau.streams.execution.operator import GROUP_KEY, InputProgress, OperatorContext, Sender
from moldau.streams.operators.ordered_buffer import OrderedBuffer
from moldau.streams.state.keyed_store import key_time, time_key
from moldau.streams.state.time_progress import TimeProgress

DUPLICATE = "duplicate"  # the reason under which dropped duplicates are counted
_ID = b"i"
_EXPIRY = b"e"
# The ids that will expire are stored in lists (the "e" entries). This is the approximate size limit of one list.
_EXPIRY_BYTES = 1 << 16


class DeduplicationOperator:
    def __init__(self, node: DeduplicationNode, context: OperatorContext) -> None:
        self._within_ms = node.within_ms
        self._context = context
        self._store = context.store
        self._buffer = OrderedBuffer(context)

    def add(self, sender: Sender, frame: pl.DataFrame) -> None:
        self._buffer.add(sender, frame)

    def advance(self, progress: InputProgress, now_ms: int) -> TimeProgress:  # noqa: ARG002
        self._context.in_pieces(partial(self._work, progress))
        return self._buffer.save(progress)

    def _work(self, progress: InputProgress, most: int) -> int:
        """Forget expired ids, and deduplicate a batch of records. Return 0 if there was nothing to do.

        `most` limits the batch size.
        """
        forgotten = self._forget(self._buffer.expired_before(progress) - self._within_ms)
        rows = self._buffer.peek(progress, most)
        if rows is None:
            return forgotten
        is_first = pl.Series(self._remember(rows.frame[GROUP_KEY].to_list(), rows.times.tolist()))
        kept = rows.frame.filter(is_first)
        if kept.height < rows.frame.height:
            self._context.drop(DUPLICATE, rows.frame.filter(~is_first))
        self._context.emit(kept, self._context.values(0, kept))
        self._buffer.consume(rows.frame.height)
        return rows.frame.height

    def _remember(self, ids: list[bytes | None], times: list[int]) -> list[bool]:
        """Return for each record whether its id is new within the deduplication period, and store the new ids."""
        distinct = [id_ for id_ in dict.fromkeys(ids) if id_ is not None]
        stored = self._store.get_many([_ID + id_ for id_ in distinct])
        known = {id_: key_time(data) for id_, data in zip(distinct, stored, strict=True) if data is not None}
        is_first = []
        expiring = []
        size = 0
        for id_, time in zip(ids, times, strict=True):
            is_new = id_ not in known or time - known[id_] > self._within_ms
            is_first.append(is_new)
            if is_new and id_ is not None:
                known[id_] = time
                self._store.put(_ID + id_, time_key(time))
                expiring.append(id_)
                size += len(id_) + 2
                if size >= _EXPIRY_BYTES:
                    self._schedule(expiring, time)
                    expiring = []
                    size = 0
        if expiring:
            self._schedule(expiring, known[expiring[-1]])
        return is_first

    def _schedule(self, ids: list[bytes], time: int) -> None:
        """Index ids under the time at which they were seen. The index is used to delete expired ids."""
        self._store.put(_EXPIRY + time_key(time) + ids[-1], msgspec.msgpack.encode(ids))

    def _forget(self, before: int) -> int:
        """Delete the ids stored before a time, within the commit's time budget. Return the number examined."""
        count = 0
        for key, data in self._store.range(_EXPIRY, _EXPIRY + time_key(before)):
            ids = [_ID + id_ for id_ in msgspec.msgpack.decode(data)]
            for id_key, time in zip(ids, self._store.get_many(ids), strict=True):
                if time is not None and key_time(time) < before:
                    self._store.delete(id_key)
            self._store.delete(key)
            count += len(ids)
            if self._context.clock.budget.is_spent:
                break
        return count
