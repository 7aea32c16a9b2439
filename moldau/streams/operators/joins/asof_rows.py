"""Stores the rows of one partition of an as-of join, and finds the nearest right row for each left row.

Each row has a "place": a byte string by which the rows are sorted. The store's keys contain these places.

A place is key_prefix(join key) + the sort key of the compared value + one byte. That byte breaks ties: a left row
normally sorts after the right rows with an equal value. If the comparison is strict (< or >), it sorts before them. A
left row's id is its place + digest(value and event time) + sequence. A right row's id is its place + sequence.

    Key        Value
    "s"        an `AsofState` in msgpack
    "r" + id   a right value
    "l" + id   an `AsofRow` in msgpack, whose result was emitted and may be corrected

With event time, also:

    Key               Value
    "w" + time + id   an `AsofRow` that waits for its time
    "f" + time + id   empty: the order in which the "l" rows become final
    "x" + time + id   the join key of a right row. It schedules the deletion of the key's earlier right rows.

Input that could not be processed within a commit's time limit waits in the `RowQueue`s "0" and "1".
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

import msgspec

from moldau.core.base.decoding import prepared
from moldau.streams.dsl.asof_joins import AsofJoinNode
from moldau.streams.dsl.join_results import LEFT, RIGHT
from moldau.streams.dsl.time_rules import Timing
from moldau.streams.execution.error_handling import EXPIRED, LATE
from moldau.streams.execution.operator import OperatorContext, PartitionState
from moldau.streams.operators.joins.stored_values import Result, Results, digest
from moldau.streams.state.keyed_store import key_prefix, key_time, prefix_end, time_key
from moldau.streams.state.row_queue import RowQueue
from moldau.streams.state.time_progress import FUTURE, UNKNOWN, TimeProgress

_STATE = b"s"
_RIGHT = b"r"
_EMITTED = b"l"
_WAITING = b"w"
_FINAL = b"f"
_REPLACING = b"x"
_ID = slice(9, None)  # extracts the row id from a "w", "f" or "x" key


class AsofState(msgspec.Struct):
    sequence: int = 0
    # Used to detect late rows. Some left rows can no longer be corrected, and this is the latest time among them.
    final: int = UNKNOWN
    pruned: int = UNKNOWN  # Used to detect expired rows. Right rows before this time may have been deleted.
    revisable_bytes: int = 0


class AsofRow(msgspec.Struct, array_like=True):
    key: bytes | None
    value: bytes
    time: int
    stream_time: int
    headers: bytes | None
    partner: bytes | None = None


_encode = msgspec.msgpack.encode
_decode = msgspec.msgpack.Decoder(AsofRow).decode


class AsofRows(PartitionState):
    """The stored rows of one partition. Its results are added to `results`, which all partitions share."""

    def __init__(self, node: AsofJoinNode, context: OperatorContext, results: Results) -> None:
        self.queues = [RowQueue(context.store, name) for name in (b"0", b"1")]
        self.now_ms = 0
        self._node = node
        self._partition = context.partition
        self._store = context.store
        self._context = context
        self._is_timed = node.timing is not None
        self._timing = node.timing or Timing()
        self._state = msgspec.msgpack.decode(self._store.get(_STATE) or _encode(AsofState()), type=prepared(AsofState))
        self._saved = _encode(self._state)
        self._results = results

    def is_due(self, _now_ms: int) -> bool:
        return False

    def save(self) -> None:
        """Write the counters and the queued input to the store."""
        if (state := _encode(self._state)) != self._saved:
            self._saved = state
            self._store.put(_STATE, state)
        for queue in self.queues:
            queue.save()

    def apply(self, side: int, place: bytes, row: AsofRow, sign: int) -> str | None:
        """Insert or retract one row. Return LATE or EXPIRED if it must be counted as dropped, otherwise None."""
        if side == LEFT:
            place += digest(row.value + (time_key(row.time) if self._is_timed else b""))
        if sign < 0:
            return self._remove_left(place, row) if side == LEFT else self._remove_right(place, row)
        self._state.sequence += 1
        identity = place + time_key(self._state.sequence)
        if side == RIGHT:
            self._store.put(_RIGHT + identity, row.value)
            if self._is_timed:
                self._store.put(_REPLACING + time_key(row.time) + identity, row.key or b"")
            return LATE if row.time <= self._state.final else None
        if row.time <= self._state.pruned:
            return EXPIRED
        if self._is_timed:
            self._store.put(_WAITING + time_key(row.time) + identity, _encode(row))
        else:
            self._join(identity, row)
            self._store.put(_EMITTED + identity, _encode(row))
        return None

    def _remove_left(self, start: bytes, row: AsofRow) -> str | None:
        """Remove a left row, and retract its result if it has one. Return EXPIRED if the row is not stored."""
        if waiting := next(self._starting(_WAITING + time_key(row.time) + start), None):
            self._store.delete(waiting[0])
        elif emitted := next(self._starting(_EMITTED + start), None):
            self.emit(self._forget(emitted[0][1:]), -1)
        else:
            return EXPIRED
        return None

    def _remove_right(self, place: bytes, row: AsofRow) -> str | None:
        """Remove a right row.

        Return EXPIRED if the row is not stored. Return LATE if final results may depend on the row.
        """
        entry = next((entry for entry, value in self._starting(_RIGHT + place) if value == row.value), None)
        if entry is None:
            return EXPIRED
        self._store.delete(entry)
        self._store.delete(_REPLACING + time_key(row.time) + entry[1:])
        return LATE if row.time <= self._state.final else None

    # Results.

    def _nearest(self, key: bytes | None, identity: bytes) -> bytes | None:
        """Return the value of the nearest preceding right row, or None.

        That row must have the same join key, and sort before `identity`.
        """
        earlier = self._store.range(_RIGHT + key_prefix(key or b""), _RIGHT + identity, reverse=True)
        return next((value for _, value in earlier), None)

    def _join(self, identity: bytes, row: AsofRow) -> None:
        """Find the nearest right row for a left row, and emit the result."""
        row.partner = self._nearest(row.key, identity)
        self.emit(row, 1)

    def correct(self, key: bytes, place: bytes) -> None:
        """Correct the results of the left rows between the sort position `place` and the next right row."""
        start = prefix_end(place) or b""
        stop = prefix_end(key_prefix(key)) or b""
        if next(self._store.range(_EMITTED + start, _EMITTED + stop), None) is None:
            return
        stop = next((entry[1:] for entry, _ in self._store.range(_RIGHT + start, _RIGHT + stop)), stop)
        partner = self._nearest(key, start)
        for entry, stored in self._store.range(_EMITTED + start, _EMITTED + stop):
            if (row := _decode(stored)).partner != partner:
                self.emit(row, -1)
                row.partner = partner
                self.emit(row, 1)
                self._store.put(entry, _encode(row))

    def emit(self, row: AsofRow, sign: int) -> None:
        """Buffer a left row's result, or its retraction if `sign` is -1. Only a left join emits unmatched rows."""
        if row.partner is not None or self._node.how == "left":
            times = (row.time, max(row.time, row.stream_time)) if self._is_timed else (self.now_ms, self.now_ms)
            self._results.add(Result(row.value, row.partner, row.key, *times, row.headers, self._partition), sign)

    # These methods are used only with event time.

    def pass_time(self, time: TimeProgress, final: int, most: int) -> int:
        """Emit the results that are due, and then delete old rows. Return the number of rows, at most `most`."""
        count = self._release(time, most)
        count += self._finalize(final, most - count)
        return count + self._prune(final, most - count)

    def held_back(self, time: TimeProgress) -> TimeProgress:
        """Return `time`, lowered to that of the earliest row that has not been joined."""
        pending = [queue.earliest - (self._node.grace_ms or 0) for queue in self.queues if len(queue)]
        pending += [key_time(entry[1:]) for entry, _ in islice(self._starting(_WAITING), 1)]
        return time.held_back(min(pending, default=FUTURE))

    def _release(self, time: TimeProgress, most: int) -> int:
        """Join and emit a batch of waiting left rows whose time has passed. Return their number.

        `most` limits the batch size.
        """
        released = FUTURE if time.ended and not self._timing.given_grace_ms else time.closing
        due = list(islice(self._before(_WAITING, released), most))
        for entry, stored in due:
            self._store.delete(entry)
            self._join(entry[_ID], row := _decode(stored))
            if row.time < time.shown:
                self._state.final = max(self._state.final, row.time)
            else:
                self._store.put(_EMITTED + entry[_ID], _encode(row))
                self._store.put(_FINAL + entry[1:], b"")
                self._state.revisable_bytes += len(row.value)
                self._store.add_waiting(len(row.value))
        return len(due)

    def _finalize(self, final: int, most: int) -> int:
        """Delete left rows that were kept so that their results could be corrected. Return their number.

        Rows earlier than the time `final` are deleted. Later rows are deleted too while the total size exceeds
        `revise_bytes`.
        """
        count = 0
        for entry, _ in islice(self._starting(_FINAL), most):
            if (time := key_time(entry[1:])) >= final:
                if self._state.revisable_bytes <= self._timing.revise_bytes:
                    break
                self._context.shorten(time)
            self._state.final = max(self._state.final, self._forget(entry[_ID]).time)
            count += 1
        return count

    def _forget(self, identity: bytes) -> AsofRow:
        """Delete an emitted left row from the store, and return it."""
        row = _decode(self._store.get(_EMITTED + identity) or b"")
        self._store.delete(_EMITTED + identity)
        if self._is_timed:
            self._store.delete(_FINAL + time_key(row.time) + identity)
            self._state.revisable_bytes -= len(row.value)
        return row

    def _prune(self, final: int, most: int) -> int:
        """Delete outdated right rows of the as-of join.

        A row is outdated if a newer row replaced it before `final - history_ms`. Return how many of these newer rows
        were handled. The argument `most` limits their number.
        """
        due = list(islice(self._before(_REPLACING, final - self._node.history_ms), most))
        for entry, key in due:
            self._store.delete(entry)
            for replaced, _ in self._store.range(_RIGHT + key_prefix(key), _RIGHT + entry[_ID]):
                self._store.delete(replaced)
                self._state.pruned = max(self._state.pruned, key_time(entry[1:]))
        return len(due)

    def _starting(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        return self._store.range(prefix, prefix_end(prefix))

    def _before(self, kind: bytes, time: int) -> Iterator[tuple[bytes, bytes]]:
        """Return the entries of the time index `kind` that are earlier than `time`."""
        return self._store.range(kind, kind + time_key(time))
