"""Keeps the first record of each id, and remembers the id for a while.

Key                        Value
"i" + id                   the stream time of the record that was kept (8 bytes), and its timestamp if that differs
"e" + time + the last id   a msgpack list of ids seen by `time`, used to delete them when they expire
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial

import msgspec
import polars as pl

from moldau.streams.columnar.batch import TIME
from moldau.streams.columnar.frames import filter_rows
from moldau.streams.columnar.owners import with_tasks
from moldau.streams.dsl.merging import DeduplicationNode
from moldau.streams.execution.input_rows import InputRows
from moldau.streams.execution.operator import GROUP_KEY, InputProgress, Operator, OperatorContext, StepContext
from moldau.streams.operators.ordered_buffer import OrderedBuffer, OrderedInput, awaits_quiet
from moldau.streams.state.keyed_store import key_time, time_key
from moldau.streams.state.time_progress import FUTURE, UNKNOWN, TimeProgress

DUPLICATE = "duplicate"  # the reason under which dropped duplicates are counted
_ID = b"i"
_EXPIRY = b"e"
# The ids that will expire are stored in lists (the "e" entries). This is the approximate size limit of one list.
_EXPIRY_BYTES = 1 << 16


class DeduplicationOperator(Operator["SeenIds"]):
    """Emits each record whose id is new."""

    def __init__(self, node: DeduplicationNode, context: StepContext) -> None:
        super().__init__(node, context)
        self._within_ms = node.within_ms

    def open(self, context: OperatorContext) -> SeenIds:
        return SeenIds(context, self._within_ms)

    def advance(
        self, states: Mapping[int, SeenIds], inputs: Sequence[InputRows], progress: InputProgress, _now_ms: int
    ) -> list[TimeProgress]:
        ordered = OrderedInput(states, inputs, progress)
        self._context.in_pieces(partial(self._work, states, ordered, progress))
        return [seen.save(progress) for seen in states.values()]

    def _work(self, states: Mapping[int, SeenIds], ordered: OrderedInput, progress: InputProgress, most: int) -> int:
        """Forget expired ids, and deduplicate a batch of records. Return 0 if there was nothing to do.

        `most` limits the batch size.
        """
        forgotten = sum([seen.forget(progress) for seen in states.values()])
        rows = ordered.peek(most)
        if rows is None:
            return forgotten
        frame = kept = with_tasks(rows.frame, rows.spans)
        ids = frame[GROUP_KEY].to_list()
        times = rows.times.tolist()
        # Comparing the records' own timestamps keeps one wrong clock from affecting the other ids.
        own = times if awaits_quiet(self._context) else frame[TIME].to_list()
        is_first = []
        for partition, start, stop in rows.spans:
            is_first += states[partition].remember(ids[start:stop], times[start:stop], own[start:stop])
        if not all(is_first):
            flags = pl.Series(is_first)
            kept = filter_rows(frame, flags)
            self._context.drop(DUPLICATE, filter_rows(frame, ~flags))
        self._context.emit(kept, self._context.values(0, kept))
        ordered.consume(frame.height)
        return frame.height


class SeenIds(OrderedBuffer):
    """The waiting records and the remembered ids of one partition."""

    def __init__(self, context: OperatorContext, within_ms: int) -> None:
        super().__init__(context)
        self._within_ms = within_ms
        self._budget = context.clock.budget
        self._oldest = UNKNOWN  # No "e" entry is earlier than this.

    def remember(self, ids: list[bytes | None], times: list[int], own_times: list[int]) -> list[bool]:
        """Return for each record whether its id is new within the deduplication period, and store the new ids.

        The period is measured in `own_times`. The stream times in `times` decide when an id is forgotten.
        """
        distinct = [id_ for id_ in dict.fromkeys(ids) if id_ is not None]
        stored = self.store.get_many([_ID + id_ for id_ in distinct])
        known = {id_: key_time(data[-8:]) for id_, data in zip(distinct, stored, strict=True) if data is not None}
        is_first = []
        expiring = []
        size = 0
        latest = UNKNOWN
        earliest = -FUTURE if self.awaits_quiet else -self._within_ms
        for id_, time, own in zip(ids, times, own_times, strict=True):
            is_new = id_ not in known or not earliest <= own - known[id_] <= self._within_ms
            is_first.append(is_new)
            if is_new and id_ is not None:
                known[id_] = own
                latest = time
                self.store.put(_ID + id_, time_key(time) if own == time else time_key(time) + time_key(own))
                expiring.append(id_)
                size += len(id_) + 2
                if size >= _EXPIRY_BYTES:
                    self._schedule(expiring, time)
                    expiring = []
                    size = 0
        if expiring:
            self._schedule(expiring, latest)
        return is_first

    def _schedule(self, ids: list[bytes], time: int) -> None:
        """Index ids under the time at which they were seen. The index is used to delete expired ids."""
        self._oldest = min(self._oldest, time)
        self.store.put(_EXPIRY + time_key(time) + ids[-1], msgspec.msgpack.encode(ids))

    def forget(self, progress: InputProgress) -> int:
        """Delete the expired ids, within the commit's time budget. Return the number examined."""
        if progress.combined.closing - self._within_ms <= self._oldest:
            return 0
        before = self.expired_before(progress) - self._within_ms
        count = 0
        for key, data in self.store.range(_EXPIRY, _EXPIRY + time_key(FUTURE)) if before > self._oldest else ():
            self._oldest = key_time(key[1:])
            if self._oldest >= before or (count and self._budget.is_spent):
                break
            ids = [_ID + id_ for id_ in msgspec.msgpack.decode(data)]
            for id_key, time in zip(ids, self.store.get_many(ids), strict=True):
                if time is not None and key_time(time) < before:
                    self.store.delete(id_key)
            self.store.delete(key)
            count += len(ids)
        return count
