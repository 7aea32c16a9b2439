"""The operator for window functions.

It holds changes until they are due, and then applies them by group. It also deletes old rows.

    Key                                   Value
    "p" + due + group key + a row's key   a `_Pending` change in msgpack
    "r" + window + group key + ...        the rows; see `sorted_groups`
    "a" + due + group key                 a msgpack array [the group key, the clock's time]: the group has non-final
                                          rows
    "t"                                   the first due time that has not expired

A row's due time is its timestamp. With windows, it is the last millisecond of the row's window, and also identifies
that window. The row is processed once the stream time has passed its due time plus the grace period.

In the keys, `due` is 0 if the input has no event time, and `window` is 0 if there are no windows.
Times are encoded with `time_key`, and group keys with `key_prefix`.
"""

from __future__ import annotations

from collections import defaultdict
from functools import partial
from itertools import groupby, islice, repeat
from operator import attrgetter
from typing import Any, NamedTuple

import msgspec
import numpy as np
import polars as pl

from moldau.streams.columnar.batch import CHANGE, STREAM_TIME, TIME, concat_rows, deferred_values
from moldau.streams.columnar.frames import QUERY_ROWS, cells, take_rows
from moldau.streams.columnar.grouping import find_groups, sort_order
from moldau.streams.dsl.over.step import OverNode
from moldau.streams.execution.error_handling import EXPIRED, LATE, RECORD_ERRORS, reported_row
from moldau.streams.execution.operator import GROUP_KEY, VALUE, InputProgress, OperatorContext, Sender
from moldau.streams.operators.over.candidates import due_times
from moldau.streams.operators.over.results import Results
from moldau.streams.operators.over.rows import Row, RowBuilder
from moldau.streams.operators.over.sorted_groups import RowChange, SortedGroups
from moldau.streams.operators.over.trailing_rows import store_trailing
from moldau.streams.state.keyed_store import key_prefix, key_time, prefix_end, time_key
from moldau.streams.state.time_progress import FUTURE, UNKNOWN, TimeProgress

_PENDING = b"p"
_ROWS = b"r"
_APPLIED = b"a"
_EXPIRED_BEFORE = b"t"


class _Pending(NamedTuple):
    group_key: bytes
    copies: int
    row: Row


_key_of = attrgetter("key")
_time_of = attrgetter("row.time")
_encode = msgspec.msgpack.Encoder().encode
_decode_pending = msgspec.msgpack.Decoder(_Pending).decode
_decode_applied = msgspec.msgpack.Decoder(tuple[bytes, int]).decode


class OverOperator:
    """Computes the window functions of `Stream.over` for one partition."""

    def __init__(self, node: OverNode, context: OperatorContext) -> None:
        self._node = node
        self._context = context
        self._store = context.store
        self._builder = RowBuilder(node)
        self._failures: list[Exception] = []  # errors from the group that is being updated
        self._groups = SortedGroups(node, context.store, self._failures.append)
        self._results = Results(node, context)
        # The changes received since the last commit, by due time and group key, and then by the row's key.
        self._new: dict[tuple[int, bytes], dict[bytes, RowChange]] = defaultdict(dict)
        self._frames: list[pl.DataFrame] = []  # input that is not in `_new` yet, because larger batches are faster
        self._may_have_pending = True  # False saves a range scan in each commit.
        self._expired_before = key_time(self._store.get(_EXPIRED_BEFORE) or time_key(UNKNOWN))

    def add(self, sender: Sender, frame: pl.DataFrame) -> None:  # noqa: ARG002
        """Queue rows for the window functions of `Stream.over`, dropping late and expired rows."""
        node = self._node
        if node.is_timed:
            # With retractions, treat no row as late. Otherwise a row could be accepted and its retraction dropped.
            if not node.takes_retractions:
                frame = self._without(LATE, frame, due_times(node, frame[TIME]) < frame[STREAM_TIME] - node.grace_ms)
            frame = self._without(EXPIRED, frame, due_times(node, frame[TIME]) < self._expired_before)
        if frame.height and node.ranks_changing_rows:
            self._frames.append(frame)
        elif frame.height:
            self._hold(_by_group(frame))

    def advance(self, progress: InputProgress, now_ms: int) -> TimeProgress:
        """Apply the changes that are due, delete unneeded rows, and return the time progress of the output."""
        times = progress.combined
        node = self._node
        frames = self._frames
        self._frames = []
        for _, alike in groupby(frames, lambda frame: VALUE in frame.columns):
            if (frame := self._without_trailing(concat_rows(list(alike)))).height:
                self._hold(_by_group(frame))
        if self._may_have_pending and not node.is_timed:
            self._may_have_pending = any(self._store.range(_PENDING, prefix_end(_PENDING)))
        # Changes without event time are due at once, so they bypass the store unless earlier changes are waiting there.
        if self._may_have_pending:
            self._store_new()
        if not node.is_timed:
            self._new = defaultdict(dict, sorted(self._new.items(), reverse=True))
            is_done = self._context.in_pieces(partial(self._apply, FUTURE, now_ms))
            self._store_new()
            return times if is_done else TimeProgress()
        final, closed = (self._window_start(time - node.grace_ms) for time in (times.shown, times.closing))
        times = times._replace(shown=final, closing=closed)
        released = FUTURE if times.ended and node.window is None and not node.grace_ms else closed
        self._context.in_pieces(partial(self._apply, released, now_ms))
        for key, _ in self._store.range(_PENDING, _PENDING + time_key(released)):
            return times.held_back(self._window_start(key_time(key[1:])))
        self._expire_before(final)
        self._context.in_pieces(partial(self._forget, closed, now_ms))
        return times

    def _window_start(self, time: int) -> int:
        """Return the start of the window that contains `time`, or `time` itself if the step has no window."""
        return max(UNKNOWN, time if self._node.window is None else self._node.window.start(time))

    def _without(self, reason: str, frame: pl.DataFrame, is_dropped: pl.Series) -> pl.DataFrame:
        """Count the marked rows as dropped for `reason`, and return the other rows."""
        if not is_dropped.any():
            return frame
        self._context.drop(reason, frame.filter(is_dropped))
        return frame.filter(~is_dropped)

    def _without_trailing(self, frame: pl.DataFrame) -> pl.DataFrame:
        """Store the changes of a large batch that cannot affect the top-N, and return the other changes."""
        if frame.height < QUERY_ROWS or not self._groups.cutoffs or not self._builder.has_columns:
            return frame
        groups = find_groups(frame[GROUP_KEY].to_frame())
        if 2 * len(groups.firsts) > frame.height:  # At least one change of each group would remain.
            return frame
        group_keys = frame[GROUP_KEY].gather(groups.firsts).to_list()
        lazy = deferred_values(lambda: self._values(frame), frame.height)
        values = self._values(frame) if VALUE in frame.columns else lazy
        try:
            rows = self._builder.columns(frame, values)
            self._check_size(int(rows.keys.sizes.max()), group_keys)
        except RECORD_ERRORS:
            return frame  # `_hold` finds and reports the bad records.
        kinds = frame[CHANGE].to_numpy() if CHANGE in frame.columns else np.ones(frame.height)
        prefixes = [_group(0, group_key) for group_key in group_keys]
        cutoffs = list(map(self._groups.cutoffs.get, prefixes))
        signs = np.where(kinds > 0, 1, -1)
        return take_rows(frame, store_trailing(self._store, rows, signs, groups, prefixes, cutoffs))

    def _values(self, frame: pl.DataFrame) -> list[Any]:
        return self._context.values(0, frame) if VALUE in frame.columns else self._node.of.from_columns(frame)

    def _check_size(self, row_key_bytes: int, group_keys: list[bytes]) -> None:
        # Allow for three times the key's size, because the stored value repeats most of the key.
        self._context.clock.size_limit.check(3 * (row_key_bytes + max(map(len, group_keys))), self._node.name)

    def _hold(self, frame: pl.DataFrame) -> None:
        """Buffer input records as changes. A retraction cancels a buffered insert of the same row."""
        node = self._node
        values = self._values(frame)
        signs = [1 if kind > 0 else -1 for kind in cells(frame, CHANGE, 1)]
        group_keys = frame[GROUP_KEY].to_list()
        try:
            row_keys, rows = self._builder.rows(frame, values)
            self._check_size(max(map(len, row_keys)), group_keys)
        except RECORD_ERRORS as error:
            if frame.height > 1:
                self._hold(frame[: frame.height // 2])
                self._hold(frame[frame.height // 2 :])
            # Report only inserts. A failing retraction was already reported when its row was inserted.
            elif signs[0] > 0:
                self._context.fail(0, reported_row(frame, 0), error)
            return
        dues = due_times(node, frame[TIME]).to_list() if node.is_timed else repeat(0)
        for row_key, row, group_key, due, sign in zip(row_keys, rows, group_keys, dues, signs, strict=False):
            changes = self._new[due, group_key]
            if row_key not in changes:
                changes[row_key] = RowChange(row_key, sign, row)
            elif copies := sign + changes.pop(row_key).copies:
                changes[row_key] = RowChange(row_key, copies, row)

    def _store_new(self) -> None:
        """Move the buffered changes to the store, and add them to the pending changes of the same rows."""
        for (due, group_key), changes in self._new.items():
            self._may_have_pending = True
            prefix = _PENDING + time_key(due) + key_prefix(group_key)
            for key, change in changes.items():
                stored = self._store.get(prefix + key)
                copies = change.copies + (_decode_pending(stored).copies if stored else 0)
                self._store.put_or_delete(prefix + key, _encode((group_key, copies, change.row)) if copies else None)
        self._new.clear()

    def _apply(self, before: int, now_ms: int, most_rows: int) -> int:
        """Apply about `most_rows` changes that are due before a time, emit the results, and return the count."""
        count = 0
        pending = self._take_pending(before, most_rows)
        updates = self._groups.update({_group(*group): changes for group, changes in pending.items()})
        for update, ((window, group_key), changes) in zip(updates, pending.items(), strict=True):
            while self._failures:
                self._context.fail(0, {GROUP_KEY: group_key}, self._failures.pop())
            time = max(map(_time_of, changes))
            if update.old or update.new:
                self._results.add(group_key, update, time)
            if self._node.is_timed:
                due = time if self._node.window is None else window
                self._store.put(_APPLIED + time_key(due) + key_prefix(group_key), _encode((group_key, now_ms)))
            count += len(changes)
        self._results.flush()
        return count

    def _take_pending(self, before: int, most_rows: int) -> dict[tuple[int, bytes], list[RowChange]]:
        """Remove about `most_rows` pending changes that are due, and return them by window and group.

        All changes with the same group and due time are taken together, so that no result reflects only some of them.
        """
        changes = defaultdict[tuple[int, bytes], list[RowChange]](list)
        prefix = b""
        count = 0
        while self._new and count < most_rows:
            group, new = self._new.popitem()  # `advance` has put the lowest group key last.
            if new:
                changes[group] = sorted(new.values(), key=_key_of)
                count += len(new)
        if not self._may_have_pending:
            return changes
        for count, (key, data) in enumerate(self._store.range(_PENDING, _PENDING + time_key(before))):
            if count >= most_rows and not key.startswith(prefix):
                break
            group_key, copies, row = _decode_pending(data)
            prefix = key[:9] + key_prefix(group_key)
            window = 0 if self._node.window is None else key_time(key[1:])
            changes[window, group_key].append(RowChange(key[len(prefix) :], copies, row))
            self._store.delete(key)
        return changes

    def _forget(self, closed: int, now_ms: int, most_groups: int) -> int:
        """Delete the rows whose results can no longer change. Return the number of groups handled.

        A result cannot change once it is final, or once its time for corrections (`revise_ms`) has passed. A row is
        kept while it is still in the window frame of a later row.
        """
        count = 0
        stop = _APPLIED + time_key(max(closed, self._expired_before))
        for key, data in islice(self._store.range(_APPLIED, stop), most_groups):
            due = key_time(key[1:])
            group_key, applied_ms = _decode_applied(data)
            if due >= self._expired_before and now_ms < applied_ms + self._node.revise_ms:
                break
            if self._node.window is None:
                self._groups.trim(_group(0, group_key), due)
            else:
                self._store.delete_range(_group(due, group_key), prefix_end(_group(due, group_key)))
            self._store.delete(key)
            self._expire_before(due + 1)
            count += 1
        return count

    def _expire_before(self, time: int) -> None:
        """Record that rows due before `time` are no longer accepted."""
        if time > self._expired_before:
            self._expired_before = time
            self._store.put(_EXPIRED_BEFORE, time_key(time))


def _by_group(frame: pl.DataFrame) -> pl.DataFrame:
    """Put the rows of each group together, in their order. Their objects are then close together in memory."""
    if frame.height < QUERY_ROWS:
        return frame
    return take_rows(frame, sort_order(find_groups(frame[GROUP_KEY].to_frame()).numbers))


def _group(window: int, group_key: bytes) -> bytes:
    """Return the store key prefix for the rows of a group in a window."""
    return _ROWS + time_key(window) + key_prefix(group_key)
