"""Implements the as-of join. Each left row is paired with the nearest preceding right row in sort order.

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
from functools import partial
from itertools import islice
from typing import Any

import msgspec
import polars as pl

from moldau.core.base.decoding import prepared
from moldau.streams.aggregation.elements import sort_keys
from moldau.streams.columnar.batch import HEADERS, STREAM_TIME, TIME, evaluated, numbered_batch, signs
from moldau.streams.columnar.polars_expressions import to_polars
from moldau.streams.dsl.asof_joins import AsofJoinNode, check_event_time, time_units
from moldau.streams.dsl.join_results import LEFT, RIGHT
from moldau.streams.dsl.topology import REVISE_FOR
from moldau.streams.dsl.values.expressions import fields_of
from moldau.streams.dsl.windows import milliseconds
from moldau.streams.execution.error_handling import EXPIRED, LATE, reported_row
from moldau.streams.execution.operator import GROUP_KEY, VALUE, InputProgress, OperatorContext, Sender
from moldau.streams.operators.joins.pairs import outcomes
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
_REVISE_MS = milliseconds(REVISE_FOR, "revise_for")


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


class AsofJoin:
    """Joins each left row with the nearest right row, and corrects the result if a nearer row arrives."""

    def __init__(self, node: AsofJoinNode, context: OperatorContext) -> None:
        self._node = node
        self._context = context
        self._store = context.store
        self._is_timed = node.grace_ms is not None
        self._order = [to_polars(node.order[side], node.sides[side].value.schema) for side in (LEFT, RIGHT)]
        self._tiebreaks = b"2" if node.comparison.endswith("=") else b"0", b"1"
        self._state = msgspec.msgpack.decode(self._store.get(_STATE) or _encode(AsofState()), type=prepared(AsofState))
        self._queues = [RowQueue(context.store, name) for name in (b"0", b"1")]
        self._results = Results(context, node.combine)
        self._now_ms = 0
        # Used to detect that the two sides compare times in different units. It holds the units that each side may be
        # using.
        self._units: list[set[float]] = [set(), set()]

    def add(self, sender: Sender, frame: pl.DataFrame) -> None:
        self._queues[sender.input].append(frame)

    def advance(self, progress: InputProgress, now_ms: int) -> TimeProgress:
        """Process the queued rows, emit the results that are due, and return the time progress of the output."""
        self._now_ms, before = now_ms, _encode(self._state)
        time = progress.combined
        grace_ms = self._node.grace_ms or 0
        time = time._replace(shown=max(time.shown - grace_ms, UNKNOWN), closing=max(time.closing - grace_ms, UNKNOWN))
        # Use the time of the slowest input to decide which results are final. The combined `closing` time is not
        # enough, because it follows the fastest input when all inputs are idle. The other input may still be days
        # behind, if an upstream step is holding back its rows.
        slowest = min((side.closing for side in progress.inputs if side.closing >= 0), default=UNKNOWN) - grace_ms
        final = max(time.shown, min(time.closing, slowest) - _REVISE_MS)
        is_done = self._context.in_pieces(partial(self._work, time, final))
        if (state := _encode(self._state)) != before:
            self._store.put(_STATE, state)
        for queue in self._queues:
            queue.save()
        if not self._is_timed:
            return TimeProgress(idle=True)
        if is_done:
            return time
        pending = [queue.earliest - grace_ms for queue in self._queues if len(queue)]
        pending += [key_time(entry[1:]) for entry, _ in islice(self._starting(_WAITING), 1)]
        return TimeProgress(min([time.shown, *pending]), min([time.closing, *pending]))

    def _work(self, time: TimeProgress, final: int, most: int) -> int:
        """Do one batch of the as-of join's work, and return the number of rows. `most` limits the batch size.

        Queued input has priority, then emitting due results, and then deleting old state.
        """
        count = self._take(RIGHT, most) or self._take(LEFT, most)
        if self._is_timed and not count:
            count = self._release(time, most) or self._finalize(final, most) or self._prune(final, most)
        self._results.flush()
        return count

    # Input.

    def _take(self, side: int, most: int) -> int:
        """Apply a batch of queued rows of one side, correct the affected results, and return the row count.

        `most` limits the batch size.
        """
        if not len(queue := self._queues[side]):
            return 0
        frame = queue.peek(most)
        values = self._context.values(side, frame)
        orders = outcomes(lambda part: self._sort_keys(side, frame[part], values[part]), frame.height)
        keys, times, stream_times = (frame[name].to_list() for name in (GROUP_KEY, TIME, STREAM_TIME))
        headers = frame[HEADERS].to_list() if HEADERS in frame.columns else [None] * frame.height
        rows = map(
            AsofRow,
            keys,
            self._results.output.sides[side].canonical(frame[VALUE]).to_list(),
            times,
            stream_times,
            headers,
        )
        dropped: dict[str, list[int]] = {}
        # Collects the sort position and join key of each changed right row, so that the affected results can be
        # corrected.
        changed: dict[bytes, bytes] = {}
        for index, (row, order, sign) in enumerate(zip(rows, orders, signs(frame).tolist(), strict=True)):
            if isinstance(order, BaseException):
                if sign > 0:
                    self._context.fail(side, reported_row(frame, index), order)  # type: ignore[arg-type]
            elif row.key is not None and order is not None:
                place = key_prefix(row.key) + order + self._tiebreaks[side]
                if reason := self._apply(side, place, row, sign):
                    dropped.setdefault(reason, []).append(index)
                if side == RIGHT:
                    changed[place] = row.key
            elif side == LEFT:
                self._emit(row, sign)
        for place, key in changed.items():
            self._correct(key, place)
        for reason, indexes in dropped.items():
            self._context.drop(reason, frame[indexes])
        queue.consume(frame.height)
        return frame.height

    def _sort_keys(self, side: int, frame: pl.DataFrame, values: list[Any]) -> list[bytes | None]:
        """Return the sort key of each row's compared value, or None for null.

        If the values are event times, also check that they fit the timestamps. Both sides must also use the same unit.
        """
        batch = numbered_batch(frame, self._node.sides[side].value, values)
        columns = batch.with_fields(dict.fromkeys(fields_of(self._node.order[side])))
        order = evaluated(columns, [self._order[side]]).to_series()
        if self._node.checks_times[side]:
            for compared, time in zip(order.to_list(), frame[TIME].to_list(), strict=True):
                if compared is not None:
                    check_event_time(compared, time)
        if any(self._node.checks_times) and order.dtype.is_numeric() and len(order) and order[0] is not None:
            units = time_units(float(order[0]), frame[TIME][0])
            if units and self._units[1 - side] and units.isdisjoint(self._units[1 - side]):
                raise ValueError("by and right_by of an as-of join are times in different units: convert one of them")
            self._units[side] = units
        keys = iter(sort_keys(order.drop_nulls(), descending=self._node.comparison.startswith("<")))
        return [None if is_null else next(keys) for is_null in order.is_null().to_list()]

    def _apply(self, side: int, place: bytes, row: AsofRow, sign: int) -> str | None:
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
            self._emit(self._forget(emitted[0][1:]), -1)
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
        self._emit(row, 1)

    def _correct(self, key: bytes, place: bytes) -> None:
        """Correct the results of the left rows between the sort position `place` and the next right row."""
        start = prefix_end(place) or b""
        stop = prefix_end(key_prefix(key)) or b""
        if next(self._store.range(_EMITTED + start, _EMITTED + stop), None) is None:
            return
        stop = next((entry[1:] for entry, _ in self._store.range(_RIGHT + start, _RIGHT + stop)), stop)
        partner = self._nearest(key, start)
        for entry, stored in self._store.range(_EMITTED + start, _EMITTED + stop):
            if (row := _decode(stored)).partner != partner:
                self._emit(row, -1)
                row.partner = partner
                self._emit(row, 1)
                self._store.put(entry, _encode(row))

    def _emit(self, row: AsofRow, sign: int) -> None:
        """Buffer a left row's result, or its retraction if `sign` is -1. Only a left join emits unmatched rows."""
        if row.partner is not None or self._node.how == "left":
            times = (row.time, max(row.time, row.stream_time)) if self._is_timed else (self._now_ms, self._now_ms)
            self._results.add(Result(row.value, row.partner, row.key, *times, row.headers), sign)

    # These methods are used only with event time.

    def _release(self, time: TimeProgress, most: int) -> int:
        """Join and emit a batch of waiting left rows whose time has passed. Return their number.

        `most` limits the batch size.
        """
        released = FUTURE if time.ended and not self._node.grace_ms else time.closing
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
        return len(due)

    def _finalize(self, final: int, most: int) -> int:
        """Delete left rows that were kept so that their results could be corrected. Return their number.

        Rows earlier than the time `final` are deleted. Later rows are deleted too while the total size exceeds
        `revise_bytes`.
        """
        count = 0
        for entry, _ in islice(self._starting(_FINAL), most):
            if key_time(entry[1:]) >= final and self._state.revisable_bytes <= self._node.revise_bytes:
                break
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
