"""Holds one partition's changes for window functions until they are due, and then applies them by group.

It also deletes old rows.

    Key                                   Value
    "p" + due + group key + a row's key   a `_Pending` change in msgpack
    "r" + window + group key + ...        the rows; see `sorted_groups`
    "a" + due + group key                 an `_Applied` in msgpack: the group has non-final rows
    "s"                                   the total size in these entries
    "t"                                   the first due time that has not expired

A row's due time is its timestamp. With windows, it is the last millisecond of the row's window, and also identifies
that window. The row is processed once the stream time has passed its due time plus the grace period.

In the keys, `due` is 0 if the input has no event time, and `window` is 0 if there are no windows.
Times are encoded with `time_key`, and group keys with `key_prefix`.
"""

from __future__ import annotations

from collections import defaultdict
from itertools import islice
from operator import attrgetter
from typing import NamedTuple

import msgspec

from moldau.streams.dsl.over.step import OverNode
from moldau.streams.execution.operator import GROUP_KEY, OperatorContext, PartitionState
from moldau.streams.operators.over.results import Results
from moldau.streams.operators.over.rows import Row
from moldau.streams.operators.over.sorted_groups import RowChange, SortedGroups
from moldau.streams.state.keyed_store import key_prefix, key_time, prefix_end, time_key
from moldau.streams.state.time_progress import FUTURE, UNKNOWN

_PENDING = b"p"
_ROWS = b"r"
_APPLIED = b"a"
_APPLIED_BYTES = b"s"
_EXPIRED_BEFORE = b"t"
_ROW_BYTES = 100  # what a row and its "a" entry take besides the row's value


class _Pending(NamedTuple):
    group_key: bytes
    copies: int
    row: Row


class _Applied(NamedTuple):
    group_key: bytes
    applied_ms: int
    size: int = 0  # counts towards `revise_bytes`


_key_of = attrgetter("key")
_time_of = attrgetter("row.time")
_encode = msgspec.msgpack.Encoder().encode
_decode_pending = msgspec.msgpack.Decoder(_Pending).decode
_decode_applied = msgspec.msgpack.Decoder(_Applied).decode


class PendingChanges(PartitionState):
    """The changes and the rows of one partition. Its results are added to `results`, which all partitions share."""

    def __init__(self, node: OverNode, context: OperatorContext, results: Results) -> None:
        self._node = node
        self._context = context
        self.store = context.store
        self._failures: list[Exception] = []  # errors from the group that is being updated
        self.groups = SortedGroups(node, context.store, self._failures.append)
        self._results = results
        # The changes received since the last commit, by due time and group key, and then by the row's key.
        self.new: dict[tuple[int, bytes], dict[bytes, RowChange]] = defaultdict(dict)
        self._may_have_pending = True  # False saves a range scan in each commit.
        self._has_applied = node.is_timed  # whether the store may have "a" entries
        self._applied_bytes = key_time(self.store.get(_APPLIED_BYTES) or time_key(0))
        self.expired_before = key_time(self.store.get(_EXPIRED_BEFORE) or time_key(UNKNOWN))

    def is_due(self, _now_ms: int) -> bool:
        """Return whether any results can still be corrected, because that time ends by the clock."""
        if self._node.timing.rules.revises:
            return False
        self._has_applied = self._has_applied and any(self.store.range(_APPLIED, prefix_end(_APPLIED)))
        return self._has_applied

    def prepare(self) -> None:
        """Store the new changes, unless they are due at once and no earlier changes wait in the store."""
        if self._may_have_pending and not self._node.is_timed:
            self._may_have_pending = self.first_due(FUTURE) is not None
        if self._may_have_pending:
            self.store_new()
        elif self.new:
            self.new = defaultdict(dict, sorted(self.new.items(), reverse=True))

    def first_due(self, before: int) -> int | None:
        """Return the due time of the first stored change, or None if none is due before a time."""
        return next((key_time(key[1:]) for key, _ in self.store.range(_PENDING, _PENDING + time_key(before))), None)

    def store_new(self) -> None:
        """Move the buffered changes to the store, and add them to the pending changes of the same rows."""
        for (due, group_key), changes in self.new.items():
            self._may_have_pending = True
            prefix = _PENDING + time_key(due) + key_prefix(group_key)
            for key, change in changes.items():
                stored = self.store.get(prefix + key)
                copies = change.copies + (_decode_pending(stored).copies if stored else 0)
                self.store.put_or_delete(prefix + key, _encode((group_key, copies, change.row)) if copies else None)
        self.new.clear()

    def apply(self, before: int, now_ms: int, most_rows: int) -> int:
        """Apply about `most_rows` changes that are due before a time, buffer the results, and return the count."""
        count = 0
        applied: dict[bytes, _Applied] = {}
        if not (pending := self._take_pending(before, most_rows)):
            return 0
        updates = self.groups.update({group_prefix(*group): changes for group, changes in pending.items()})
        for update, ((window, group_key), changes) in zip(updates, pending.items(), strict=True):
            while self._failures:
                self._context.fail(0, {GROUP_KEY: group_key}, self._failures.pop())
            time = max(map(_time_of, changes))
            if update.old or update.new:
                self._results.add(group_key, update, time, self._context.partition)
            if self._node.is_timed:
                due = time if self._node.window is None else window
                size = sum(_ROW_BYTES + len(change.row.value) for change in changes)
                applied[_APPLIED + time_key(due) + key_prefix(group_key)] = _Applied(group_key, now_ms, size)
            count += len(changes)
        if applied:
            self._store_applied(applied)
        return count

    def _store_applied(self, applied: dict[bytes, _Applied]) -> None:
        """Store which groups have rows that are not final, and add the sizes to those of earlier changes."""
        self._has_applied = True
        if not self._node.timing.rules.revises:  # The size is not limited then.
            self.store.put_many(list(applied), [_encode(entry[:2]) for entry in applied.values()])
            return
        earlier = [_decode_applied(stored).size if stored else 0 for stored in self.store.get_many(list(applied))]
        totals = (entry._replace(size=entry.size + size) for entry, size in zip(applied.values(), earlier, strict=True))
        self.store.put_many(list(applied), list(map(_encode, totals)))
        added = sum(entry.size for entry in applied.values())
        self._count_bytes(added)
        self.store.add_waiting(added)

    def _count_bytes(self, added: int) -> None:
        self._applied_bytes += added
        self.store.put_or_delete(_APPLIED_BYTES, time_key(self._applied_bytes) if self._applied_bytes else None)

    def _take_pending(self, before: int, most_rows: int) -> dict[tuple[int, bytes], list[RowChange]]:
        """Remove about `most_rows` pending changes that are due, and return them by window and group.

        All changes with the same group and due time are taken together, so that no result reflects only some of them.
        """
        changes = defaultdict[tuple[int, bytes], list[RowChange]](list)
        prefix = b""
        count = 0
        while self.new and count < most_rows:
            group, new = self.new.popitem()  # `prepare` has put the lowest group key last.
            if new:
                changes[group] = sorted(new.values(), key=_key_of)
                count += len(new)
        if not self._may_have_pending:
            return changes
        for count, (key, data) in enumerate(self.store.range(_PENDING, _PENDING + time_key(before))):
            if count >= most_rows and not key.startswith(prefix):
                break
            group_key, copies, row = _decode_pending(data)
            prefix = key[:9] + key_prefix(group_key)
            window = 0 if self._node.window is None else key_time(key[1:])
            changes[window, group_key].append(RowChange(key[len(prefix) :], copies, row))
            self.store.delete(key)
        return changes

    def forget(self, closed: int, now_ms: int, most_groups: int) -> int:
        """Delete the rows whose results can no longer change. Return the number of groups handled.

        A result cannot change once it is final, or once a limit of the step's `Timing` is exceeded. A row is kept
        while it is still in the window frame of a later row.
        """
        timing = self._node.timing
        count = 0
        stop = _APPLIED + time_key(max(closed, self.expired_before))
        for key, data in islice(self.store.range(_APPLIED, stop), most_groups):
            due = key_time(key[1:])
            group_key, applied_ms, size = _decode_applied(data)
            if due >= self.expired_before:
                is_small = self._applied_bytes <= timing.revise_bytes
                if is_small and now_ms < applied_ms + timing.closed_age_ms:
                    break
                self._context.shorten(due)
            if size:
                self._count_bytes(-size)
            if self._node.window is None:
                self.groups.trim(group_prefix(0, group_key), due)
            else:
                self.store.delete_range(group_prefix(due, group_key), prefix_end(group_prefix(due, group_key)))
            self.store.delete(key)
            self.expire_before(due + 1)
            count += 1
        return count

    def expire_before(self, time: int) -> None:
        """Record that rows due before `time` are no longer accepted."""
        if time > self.expired_before:
            self.expired_before = time
            self.store.put(_EXPIRED_BEFORE, time_key(time))


def group_prefix(window: int, group_key: bytes) -> bytes:
    """Return the store key prefix for the rows of a group in a window."""
    return _ROWS + time_key(window) + key_prefix(group_key)
