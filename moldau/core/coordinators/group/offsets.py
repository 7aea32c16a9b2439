"""Stores the committed offsets of one shard, which is one partition of `__consumer_offsets`.

Values are kept in their encoded form and decoded on demand, because commits far outnumber fetches. Offsets are also
indexed by their encoded key, so repeated commits can be loaded without any decoding.

Offsets committed in a transaction are pending until its marker arrives. They never overwrite a later commit.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

from moldau.core.base.errors import CorruptData
from moldau.core.coordinators.group.records import (
    OFFSET_TYPE,
    OffsetAndMetadata,
    OffsetKey,
    offset_key,
    parse_key,
    parse_offset,
)
from moldau.core.coordinators.shard import CoordinatorRecord

log = logging.getLogger("moldau.groups")

TopicPartitionKey = tuple[str, int]


class _OffsetSlot(NamedTuple):
    """The location of a committed offset: its group's dictionary, and the key in that dictionary."""

    offsets: dict[TopicPartitionKey, bytes]
    partition: TopicPartitionKey


@dataclass(slots=True)
class _PendingOffset:
    """A pending transactional offset: its sequence number, its value, and whether a later commit supersedes it."""

    number: int
    value: bytes | None
    superseded: bool = False


class OffsetStore:
    """Stores committed and pending offsets by group, topic and partition."""

    __slots__ = ("_count", "_groups", "_keys", "_pending", "_places")

    def __init__(self) -> None:
        # Invariant: no group has an empty dictionary here.
        self._groups: dict[str, dict[TopicPartitionKey, bytes]] = {}
        self._places: dict[bytes, _OffsetSlot] = {}
        # Offsets of open transactions, by group, key and producer id. Invariant: no inner dictionary is empty.
        self._pending: dict[str, dict[OffsetKey, dict[int, _PendingOffset]]] = {}
        self._keys: dict[int, dict[OffsetKey, None]] = {}  # producer id -> its keys in `_pending`
        self._count = 0  # Numbers the pending offsets, to tell which of two commits is newer.

    def __len__(self) -> int:
        return sum(len(offsets) for offsets in self._groups.values())

    def overwrite(self, key: bytes, value: bytes) -> bool:
        """Replace the offset that is stored under an encoded key, and return whether the key existed.

        This method is faster than `put`. It also keeps open transactions from later overwriting the new offset, so
        every non-transactional commit must call this method first.
        """
        if self._pending:
            self._supersede_all(key)
        slot = self._places.get(key)
        if slot is None:
            return False
        slot.offsets[slot.partition] = value
        return True

    def put(self, key: OffsetKey, value: bytes) -> None:
        """Store a group's committed offset in memory, in its encoded form."""
        offsets = self._groups.setdefault(key.group_id, {})
        partition = (key.topic, key.partition)
        if partition not in offsets:
            self._places[offset_key(key)] = _OffsetSlot(offsets, partition)
        offsets[partition] = value

    def remove(self, key: OffsetKey) -> None:
        """Delete an offset, including pending transactional ones."""
        for producer_id in list(self._holders(key)):
            self._take_held(producer_id, key)
            del self._keys[producer_id][key]
        offsets = self._groups.get(key.group_id)
        if offsets is None or offsets.pop((key.topic, key.partition), None) is None:
            return
        del self._places[offset_key(key)]
        if not offsets:
            del self._groups[key.group_id]

    def hold(self, producer_id: int, key: OffsetKey, value: bytes | None) -> None:
        """Add a pending offset to a producer's transaction. A value of None is a pending deletion."""
        self._count += 1
        self._pending.setdefault(key.group_id, {}).setdefault(key, {})[producer_id] = _PendingOffset(self._count, value)
        self._keys.setdefault(producer_id, {})[key] = None

    def release(self, producer_id: int, *, commits: bool = True) -> dict[OffsetKey, bytes | None]:
        """End a producer's transaction, and return the offsets that the caller must now store."""
        held = {key: self._take_held(producer_id, key) for key in self._keys.pop(producer_id, ())}
        if not commits:
            return {}
        for key, pending in held.items():
            if key.group_id in self._pending:
                self._supersede(key, pending.number)
        return {key: pending.value for key, pending in held.items() if not pending.superseded}

    def _holders(self, key: OffsetKey) -> dict[int, _PendingOffset]:
        """Return the pending transactional offsets of a key, by producer id."""
        return self._pending.get(key.group_id, {}).get(key, {})

    def _take_held(self, producer_id: int, key: OffsetKey) -> _PendingOffset:
        """Remove and return a producer's pending offset for a key."""
        of_group = self._pending[key.group_id]
        holders = of_group[key]
        held = holders.pop(producer_id)
        if not holders:
            del of_group[key]
            if not of_group:
                del self._pending[key.group_id]
        return held

    def _supersede(self, key: OffsetKey, number: int) -> None:
        """Mark a key's pending offsets as superseded if their sequence number is below `number`."""
        for held in self._holders(key).values():
            if held.number < number:
                held.superseded = True

    def _supersede_all(self, key: bytes) -> None:
        """Mark all pending offsets of an encoded key as superseded by a later commit."""
        try:
            parsed = parse_key(key)
        except CorruptData:
            return  # the corruption is reported when the record is replayed
        if isinstance(parsed, OffsetKey):
            self._supersede(parsed, self._count + 1)

    def is_pending(self, key: OffsetKey) -> bool:
        return bool(self._holders(key))

    def has_pending(self, group_id: str) -> bool:
        return group_id in self._pending

    def has(self, key: OffsetKey) -> bool:
        """Return whether the key has a committed or pending offset."""
        return (key.topic, key.partition) in self._groups.get(key.group_id, ()) or self.is_pending(key)

    def has_group(self, group_id: str) -> bool:
        return group_id in self._groups

    def get(self, group_id: str, topic: str, partition: int) -> OffsetAndMetadata | None:
        value = self._groups.get(group_id, {}).get((topic, partition))
        return None if value is None else _read(group_id, topic, partition, value)

    def partitions_of(self, group_id: str) -> list[TopicPartitionKey]:
        return list(self._groups.get(group_id, ()))

    def of_group(self, group_id: str) -> Iterator[tuple[str, int, OffsetAndMetadata]]:
        """Yield all offsets of a group as (topic, partition, offset)."""
        for (topic, partition), value in self._groups.get(group_id, {}).items():
            offset = _read(group_id, topic, partition, value)
            if offset is not None:
                yield topic, partition, offset

    def tombstones_of_group(self, group_id: str) -> list[CoordinatorRecord]:
        keys = {OffsetKey(group_id, *partition) for partition in self._groups.get(group_id, ())}
        keys.update(self._pending.get(group_id, ()))
        return [CoordinatorRecord(offset_key(key), None) for key in sorted(keys)]

    def tombstones_of_topics(self, topics: frozenset[str]) -> list[CoordinatorRecord]:
        keys = {
            OffsetKey(group_id, topic, partition)
            for group_id, offsets in self._groups.items()
            for topic, partition in offsets
            if topic in topics
        }
        keys.update(key for of_group in self._pending.values() for key in of_group if key.topic in topics)
        return [CoordinatorRecord(offset_key(key), None) for key in sorted(keys)]


def _read(group_id: str, topic: str, partition: int, value: bytes) -> OffsetAndMetadata | None:
    """Decode a stored offset. If it is damaged, log an error and return None."""
    try:
        return parse_offset(value)
    except CorruptData as error:
        log.error("ignoring the unreadable offset of group %r for %s-%d: %s", group_id, topic, partition, error)
        return None


# The index `_places` holds only keys of type 1. Keys of the legacy type 0 miss the index, and are parsed each time.
assert OFFSET_TYPE == 1
