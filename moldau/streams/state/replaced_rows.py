"""Stores the rows of a joined table with their earlier versions, for lookups by time.

    Key                           Value
    "l" + key                     the key's latest version: time + flag + value
    "h" + key prefix + time       an earlier version: the time of its replacement + flag + value
    "x" + replaced + time + key   empty; these keys sort the versions by replacement time, for pruning
    "n"                           the number of "x" entries, as of the last `prune`
    "d" + time + key              empty; replaces the "x" entry of a deletion that outlives the history
    "e"                           the number of "d" entries, as of the last `prune`
    "p"                           the latest time at which a pruned version was replaced

The flag is 1 for a row, and 0 for a deletion, which has no value. Only replaced versions are pruned. If a key's last
version is a deletion, that version counts as replaced at its own time. In this way, deleted keys are pruned too. Times
are encoded with `time_key`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice

from moldau.streams.state.keyed_store import KeyedStore, key_prefix, key_time, prefix_end, time_key

Version = tuple[int, bytes | None]

_AFTER_TIMES = b"\xff" * 9
_BEFORE_TIMES = -(1 << 62)
_DELETED = b"\0"
_PRESENT = b"\1"


class RowHistory:
    """The versions of each key's row over time, stored under `prefix`.

    With `is_backdated`, a lookup for a time before a key's first row returns that first row. A row that was created
    again after a deletion must not be mistaken for a first row. Deletions are therefore kept longer than other
    versions, until the limit on the number of stored versions is reached.
    """

    def __init__(self, store: KeyedStore, prefix: bytes = b"", *, is_backdated: bool = True) -> None:
        self._store = store
        self._is_backdated = is_backdated
        self._latest = prefix + b"l"
        self._earlier = prefix + b"h"
        self._order = prefix + b"x"
        self._count = prefix + b"n"
        self._pruned = prefix + b"p"
        self._deleted = prefix + b"d"
        self._deleted_count = prefix + b"e"
        self._deletions = int(store.get(self._deleted_count) or 0)
        self.pruned_until = int(store.get(self._pruned) or _BEFORE_TIMES)  # the history is complete from this time on
        self.prunable = int(store.get(self._count) or 0)  # the number of replaced versions that are not pruned yet

    def put(self, key: bytes, time: int, value: bytes | None) -> None:
        """Add a version, or replace the one with the same time. None for `value` is a deletion."""
        at = time_key(time)
        data = _DELETED if value is None else _PRESENT + value
        latest = self._store.get(self._latest + key)
        if latest is not None:
            known = latest[:8]
            if at < known:
                self._forget_earlier(key, at)
                self._put_earlier(key, at, known, data)
                return
            if latest[8:] == _DELETED:
                self._unlist(key, known, known)
            if at > known:
                self._put_earlier(key, known, at, latest[8:])
        self._put_latest(key, at, data)

    def put_in_log_order(self, key: bytes, time: int, value: bytes | None) -> None:
        """Add a row version. This method is for tables whose rows take their time from a field.

        A deletion has no fields, so it gets its record's timestamp. That timestamp cannot be compared with the rows'
        times. So a deletion and the key's newest row are ordered by arrival instead of by time.
        """
        latest = self._store.get(self._latest + key)
        if latest is not None and key_time(latest) > time:
            if value is None:
                time = key_time(latest)
            elif latest[8:] == _DELETED:
                later = [version for version in self.versions_from(key, time) if version[0] > time]
                if all(row is None for _, row in later):
                    for deleted, _ in reversed(later):
                        self.forget(key, deleted)
        self.put(key, time, value)

    def put_as_newest(self, key: bytes, time: int, value: bytes | None) -> None:
        """Add a version as the key's newest, and remove any versions with a later time.

        This is used for database change events. The events arrive in the correct order, but their times may be out of
        order. The reason is that some events have only the time at which they were sent, and not the time of the
        change.
        """
        while (latest := self.latest_time(key)) is not None and latest > time:
            self.forget(key, latest)
        self.put(key, time, value)

    def versions_from(self, key: bytes, time: int) -> list[Version]:
        """Return the version that is valid at `time`, if any, and all later versions."""
        latest = self._store.get(self._latest + key)
        if latest is None:
            return []
        versions = [(key_time(latest), _value(latest))]
        if versions[0][0] > time:
            prefix = self._earlier + key_prefix(key)
            for entry, version in self._store.range(prefix, prefix + _AFTER_TIMES, reverse=True):
                versions.append((key_time(entry[-8:]), _value(version)))
                if versions[-1][0] <= time:
                    break
        return versions[::-1]

    def versions(self, key: bytes) -> Iterator[Version]:
        """Yield all versions of a key, oldest first."""
        if (latest := self._store.get(self._latest + key)) is not None:
            prefix = self._earlier + key_prefix(key)
            for entry, version in self._store.range(prefix, prefix + _AFTER_TIMES):
                yield key_time(entry[-8:]), _value(version)
            yield key_time(latest), _value(latest)

    def keys_with(self, prefix: bytes) -> Iterator[bytes]:
        start = self._latest + prefix
        return (entry[len(self._latest) :] for entry, _ in self._store.range(start, prefix_end(start)))

    def clear(self, most: int) -> bool:
        """Delete a batch of the history's store entries. Return whether the history is now empty.

        `most` limits the batch size.
        """
        kinds = (self._latest, self._earlier, self._order, self._count, self._pruned)
        entries = list(
            islice((entry for kind in kinds for entry, _ in self._store.range(kind, prefix_end(kind))), most)
        )
        for entry in entries:
            self._store.delete(entry)
        return len(entries) < most

    def latest_time(self, key: bytes) -> int | None:
        latest = self._store.get(self._latest + key)
        return None if latest is None else key_time(latest)

    def forget(self, key: bytes, time: int) -> None:
        """Remove a version, if it exists."""
        at = time_key(time)
        latest = self._store.get(self._latest + key)
        if latest is None or latest[:8] != at:
            self._forget_earlier(key, at)
            return
        self._store.delete(self._latest + key)
        if latest[8:] == _DELETED:
            self._unlist(key, at, at)
        prefix = self._earlier + key_prefix(key)
        for entry, version in islice(self._store.range(prefix, prefix + _AFTER_TIMES, reverse=True), 1):
            self._forget_earlier(key, entry[-8:])
            self._put_latest(key, entry[-8:], version[8:])

    def get_many(self, keys: Sequence[bytes | None], times: Sequence[int]) -> Iterator[bytes | None]:
        """Yield each key's value as of the given time. If that version was pruned, use the oldest known version."""
        distinct = [key for key in set(keys) if key is not None]
        stored = self._store.get_many([self._latest + key for key in distinct])
        latest: dict[bytes | None, tuple[int, bytes | None]] = {
            key: (key_time(data), _value(data)) for key, data in zip(distinct, stored, strict=True) if data
        }
        for key, time in zip(keys, times, strict=True):
            since, value = latest.get(key, (time, None))
            yield value if since <= time else self._get_earlier(key or b"", time)

    def prune(self, before: int, kept: int, most: int) -> list[tuple[bytes, int, int]]:
        """Remove old versions. `most` is an approximate limit on their number.

        A version is removed if its replacement time is earlier than the argument `before`. The oldest versions are also
        removed while their number exceeds the limit `kept`.

        Return the key, time and replacement time of each removed version.
        """
        pruned = self._prune_deletions(min(most, self.prunable + self._deletions - kept))
        pruned_until = self.pruned_until
        for entry, _ in islice(self._store.range(self._order, prefix_end(self._order)), most) if self.prunable else ():
            entry = entry[len(self._order) :]
            replaced = key_time(entry)
            time = key_time(entry[8:])
            key = entry[16:]
            if replaced >= before and self.prunable <= kept:
                break
            # Remove a deletion together with the key's earlier versions, or one of them would become the current row
            # again.
            versions = [at for at, _ in self.versions(key)] if replaced == time else [time]
            if replaced == time and self._is_backdated and self.prunable <= kept:
                at = time_key(versions.pop())
                self._unlist(key, at, at)
                self._store.put(self._deleted + at + key, b"")
                self._deletions += 1
            pruned_until = max(pruned_until, replaced)
            for version in versions:
                self.forget(key, version)
                pruned.append((key, version, replaced))
        if pruned_until > self.pruned_until:
            self.pruned_until = pruned_until
            self._store.put(self._pruned, b"%d" % self.pruned_until)
        for entry, count in ((self._count, self.prunable), (self._deleted_count, self._deletions)):
            if count != int(self._store.get(entry) or 0):
                self._store.put(entry, b"%d" % count)
        return pruned

    def _prune_deletions(self, most: int) -> list[tuple[bytes, int, int]]:
        """Remove the oldest deletion markers, which are kept longer than other versions. `most` limits their number."""
        if most <= 0:
            return []
        pruned = []
        for entry, _ in islice(self._store.range(self._deleted, prefix_end(self._deleted)), most):
            key = entry[len(self._deleted) + 8 :]
            for time, _ in list(self.versions(key)):
                self.forget(key, time)
                pruned.append((key, time, _BEFORE_TIMES))  # No replacement time: the version was already too old.
        return pruned

    def _get_earlier(self, key: bytes, time: int) -> bytes | None:
        """Return a key's value at a time before its latest version."""
        prefix = self._earlier + key_prefix(key)
        after = prefix + time_key(time + 1)
        for _, version in self._store.range(prefix, after, reverse=True):
            return _value(version)
        if self._is_backdated:
            return next((value for _, value in self.versions(key) if value is not None), None)
        first_time, value = next(self.versions(key))
        return value if first_time <= self.pruned_until else None

    def _put_latest(self, key: bytes, at: bytes, data: bytes) -> None:
        """Store the latest version of a key's row. `at` is the version's encoded time."""
        self._store.put(self._latest + key, at + data)
        if data == _DELETED:
            self._list(key, at, at)

    def _put_earlier(self, key: bytes, at: bytes, replaced: bytes, data: bytes) -> None:
        self._store.put(self._earlier + key_prefix(key) + at, replaced + data)
        self._list(key, at, replaced)

    def _forget_earlier(self, key: bytes, at: bytes) -> None:
        """Delete the earlier version of a key's row that has the encoded time `at`."""
        place = self._earlier + key_prefix(key) + at
        if (version := self._store.get(place)) is not None:
            self._store.delete(place)
            self._unlist(key, at, version[:8])

    def _list(self, key: bytes, at: bytes, replaced: bytes) -> None:
        """Add a version to the index from which `prune` picks old versions."""
        self._store.put(self._order + replaced + at + key, b"")
        self.prunable += 1

    def _unlist(self, key: bytes, at: bytes, replaced: bytes) -> None:
        """Remove a version from the pruning index, or from the index of remembered deletions."""
        if at == replaced and self._deletions and self._store.get(self._deleted + at + key) is not None:
            self._store.delete(self._deleted + at + key)
            self._deletions -= 1
            return
        self._store.delete(self._order + replaced + at + key)
        self.prunable -= 1


def _value(version: bytes) -> bytes | None:
    return version[9:] if version[8] else None
