"""Indexes the event streams (record keys) of a partition: their versions, batches and append ids.

The index is derived from the log and leaves out aborted transactions. If all records of a key are trimmed (deleted from
the start of the log), the index still keeps the key's last version. An index that is rebuilt from the log lacks that
version.

A record is accepted if its version is one above the current version of its key. A record that deletes a stream (a
deletion marker) is accepted at any version, unless the stream is already deleted. A batch is accepted or rejected as a
whole.

A non-transactional batch that is sent again with the same ids is a duplicate, and gets its original offset. This works
only until something else is appended to one of its keys.

New entries go into a memtable. They are removed again if their write fails or their transaction is aborted. Entries
that can no longer be removed in this way are called *final*. `settle` tells the index which writes can no longer fail,
and `freeze` returns the final entries for storing.

This module does no I/O itself, but a lookup in a stored file may raise DamagedIndex.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from hashlib import blake2b
from heapq import merge
from itertools import groupby
from typing import NamedTuple

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.options import LONG_MAX
from moldau.core.log.conditional_append.claims import VersionClaim
from moldau.core.log.conditional_append.entries import (
    ENTRY,
    ENTRY_BYTES,
    NAME_BYTES,
    NEGATIVE,
    SIGN,
    EntrySource,
    Memtable,
    range_of,
)
from moldau.core.log.conditional_append.stream_location import StreamLocation, StreamLookup, VersionRange
from moldau.core.protocol.event_records import DELETED_VERSION, RECEIPT_PREFIX, partition_of_stream

NO_PRODUCER = -1

CONFLICT = "MOLDAU_VERSION_CONFLICT"
NOT_ITS_PARTITION = "MOLDAU_NOT_ITS_PARTITION"

# Entries are looked up by a hash. One of these bytes is put in front of the hashed data, so that different kinds of
# entries get different hashes.
_KEY = b"k"
_ID = b"i"
_RESTART = b"r"
_ABORTED = b"a"
_MARKERS = b"deletion markers"  # used in place of a hash in the entries that locate deletion markers
_RECEIPT_PREFIX = RECEIPT_PREFIX.encode()

_new_hasher = blake2b(digest_size=NAME_BYTES).copy  # copying a hasher is faster than creating one
_pack = ENTRY.pack

_Lookup = tuple[bytes, bytes | None]  # the hash of a key, and the key's newest index entry


@dataclass(slots=True, eq=False)
class _Transaction:
    """The index entries of a transaction, and the hashed keys that it locks."""

    producer_id: int
    first_offset: int
    entries: list[bytes] = field(default_factory=list)
    held: list[bytes] = field(default_factory=list)
    new_keys: int = 0
    aborted: bool = False


# Describes a batch that may still be rolled back. The items are its base offset, next offset, index entries, number of
# new keys, and transaction. A transaction marker has no index entries.
_Step = tuple[int, int, list[bytes], int, _Transaction | None]


class SparseBatch(NamedTuple):
    """Describes a batch that lost records to the cleaner: the remaining offsets, and the batch's end offset."""

    offsets: Sequence[int]
    end_offset: int


class FrozenEntries(NamedTuple):
    """The index entries below offset `end` that can no longer be rolled back, ready for storing.

    `transactions` has the first offset of each transaction that was open at `end`.
    """

    table: Memtable
    end: int
    transactions: dict[int, int]


class VersionIndex:
    """Tracks the version of each key in one partition, and checks appends against these versions.

    `older` has the read-only memtables and the index files, newest first.

    The id of an append is forgotten once its record is below `start_offset`. So are receipts (records that only store
    the id of a command or transaction).
    """

    __slots__ = (
        "_checked",
        "_holders",
        "_key_prefix",
        "_new_key_hasher",
        "_open",
        "_partition",
        "_partitions",
        "_steps",
        "final",
        "keys_max",
        "last_marker",
        "older",
        "settled_offset",
        "start_offset",
        "table",
    )

    def __init__(self, partition: int = 0, partitions: int = 1, keys_max: int = LONG_MAX, salt: bytes = b"") -> None:
        self._partition = partition
        self._partitions = partitions
        self._key_prefix = _KEY + salt
        self._new_key_hasher = blake2b(self._key_prefix, digest_size=NAME_BYTES).copy
        self.keys_max = keys_max
        self.start_offset = 0
        self.settled_offset = 0
        self.last_marker = -1  # an upper bound for the offsets of all deletion markers
        self.table = Memtable()
        self.final = 0  # the number of entries in `table` that can no longer be rolled back
        self.older: list[EntrySource] = []
        self._open: dict[int, _Transaction] = {}
        # The keys that open transactions have locked. This maps each key's hash to the transaction's producer id.
        self._holders: dict[bytes, int] = {}
        self._steps: deque[_Step] = deque()
        self._checked: dict[bytes, _Lookup] = {}  # cached lookups for the latest batch; cleared on any change

    def __len__(self) -> int:
        """Return the number of keys.

        After old records have been deleted, the number is only an estimate. It is exact again once all index files are
        merged.
        """
        return self.table.keys + sum(source.keys for source in self.older)

    # -- reading

    def head(self, key: bytes) -> VersionRange | None:
        """Return the versions and offset of the latest batch of `key`, or None. This includes open transactions."""
        entry = self._look_up(key)[1]
        return None if entry is None or not self._version_in(key, entry) else range_of(entry)

    def version(self, key: bytes) -> int:
        """Return the current version of `key`, or 0 if it has none. This includes open transactions."""
        return self._version_in(key, self._look_up(key)[1])

    def transaction_entries(self, producer_id: int) -> int:
        """Return the number of index entries that the producer's open transaction has added."""
        transaction = self._open.get(producer_id)
        return 0 if transaction is None else len(transaction.entries)

    def is_open(self, producer_id: int, first_offset: int) -> bool:
        """Return whether the producer's transaction that began at `first_offset` is still open."""
        transaction = self._open.get(producer_id)
        return transaction is not None and transaction.first_offset == first_offset

    def load_last_marker(self) -> None:
        """Set `last_marker` from the stored entries."""
        newest = [entry for source in self.older if (entry := source.newest(_MARKERS))]
        self.last_marker = max((range_of(entry).offset for entry in newest), default=-1)

    def marker_offsets(self, floor: int) -> Iterator[int]:
        """Return the offsets of the stored deletion markers from `floor` on, in order. Some may be aborted."""
        markers = merge(*(source.ranges(_MARKERS, floor, 0) for source in self.older))
        return (marker.offset for marker, _ in groupby(markers))  # skip duplicates from replaying an open transaction

    def batch_offsets(self, key: bytes) -> Iterator[int]:
        """Yield an offset in each stored batch that has records of `key`, including aborted batches."""
        key_name = _hash(self._key_prefix + key)
        for name in (key_name, _hash(_ABORTED + key_name)):
            for source in self.older:
                if source.newest(name) is not None:
                    yield from (batch.offset for batch in source.ranges(name, 0, 0))

    def read_for_lookups(self, lookups: Iterable[StreamLookup], records_max: int) -> None:
        """Warm the page cache by reading every stored entry that `locate` may need for `lookups`."""
        for key, after, upto, limit, backwards, id in lookups:
            location = self.locate(key, after, upto, min(limit, records_max), backwards, id)
            if not location.version:
                name = _hash(self._key_prefix + key)
                self._newest(_hash(_RESTART + name))
                self._newest(_hash(_ID + name + id))
            records_max -= location.cost(limit)
            if records_max <= 0:
                return

    def read_for_claims(self, claims: Sequence[VersionClaim]) -> None:
        """Look up a batch's keys in advance. `check_claims` reuses the results if it is called next."""
        keys = {claim.key for claim in claims} | {key for claim in claims for key, _ in claim.checks}
        self._checked = {key: self._look_up(key) for key in keys}
        key, version, _, _ = claims[-1]
        if self._version_in(key, self._checked[key][1]) == version:
            self._same_batch(claims)

    def locate(
        self, key: bytes, after: int, upto: int | None, limit: int, backwards: bool, id: bytes
    ) -> StreamLocation:
        """Return the current version of the stream `key`, and the batches with `after < version <= upto`.

        `limit` bounds the number of versions, and `backwards` takes them from the end. If `id` is not empty, the last
        record with that id is located too.
        """
        name, entry = self._look_up(key)
        held = name in self._holders
        if entry is None or not self._version_in(key, entry):
            return StreamLocation(0, held, -1)
        head = range_of(entry)
        if head.last == DELETED_VERSION:
            return StreamLocation(head.last, held, head.offset)
        restart = self._newest(_hash(_RESTART + name))
        floor = self.start_offset if restart is None else max(self.start_offset, range_of(restart).offset)
        id_match = None
        if id and (entry := self._newest(_hash(_ID + name + id))) and (match := range_of(entry)).offset >= floor:
            id_match = (match.last, match.offset)
        upto = head.last if upto is None else min(upto, head.last)
        after = max(after, upto - limit if backwards else 0, 0)
        ranges: list[VersionRange] = []
        for span in self._ranges(name, floor, after) if after < upto and limit > 0 else ():
            if not ranges:  # count `limit` from the first version found, because older ones may be deleted
                upto = min(upto, max(after, span.first - 1) + limit)
            if span.first <= upto:
                ranges.append(span)
            if span.last >= upto or len(ranges) >= limit:
                break
        return StreamLocation(head.last, held, head.offset, ranges[::-1] if backwards else ranges, id_match)

    def _ranges(self, name: bytes, floor: int, after: int) -> Iterator[VersionRange]:
        """Yield the batches of the hashed key `name` with versions above `after`, from offset `floor` on."""
        sources: list[EntrySource] = []
        for source in (self.table, *self.older):
            if (entry := source.newest(name)) is not None:
                newest = range_of(entry)
                if newest.offset < floor or newest.last <= after:
                    break
                sources.append(source)
        for source in reversed(sources):
            yield from source.ranges(name, floor, after)

    def _look_up(self, key: bytes) -> _Lookup:
        """Return the hash of `key`, and its newest index entry or None."""
        hasher = self._new_key_hasher()
        hasher.update(key)
        name = hasher.digest()
        data = self.table.by_name.get(name)  # `_newest` is inlined here, because every append runs this code
        return name, self._newest(name) if data is None else bytes(data[-ENTRY_BYTES:])

    def _newest(self, name: bytes) -> bytes | None:
        """Return the newest entry for the hash `name` from the memtables or index files, or None."""
        if name in self.table.by_name:
            return self.table.newest(name)
        for source in self.older:
            if (entry := source.newest(name)) is not None:
                return entry
        return None

    def _version_in(self, key: bytes, entry: bytes | None) -> int:
        """Return the version in the index entry of `key`, or 0 if there is no entry.

        The result is also 0 for a receipt below the log start offset. A receipt is a record that holds only the id of a
        command or transaction.
        """
        if entry is None:
            return 0
        _, offset, version, _ = ENTRY.unpack(entry)
        return version if offset >= self.start_offset or not key.startswith(_RECEIPT_PREFIX) else 0

    # -- deciding

    def check_claims(self, claims: Sequence[VersionClaim], producer_id: int = NO_PRODUCER) -> Refusal | int | None:
        """Check the versions in a batch's records against the current versions of their keys.

        Return None if the batch may be appended. For a duplicate, return the original base offset. Otherwise return a
        Refusal. Pass `producer_id` only for a transactional batch. Such a batch never counts as a duplicate, because
        the rest of its transaction may differ from the earlier attempt.
        """
        seen: dict[bytes, int] = {}
        ready = self._checked
        checked = self._checked = {}
        has_checks = False
        new_keys = 0
        for number, (key, version, _, checks) in enumerate(claims):
            last = seen.get(key)
            if last is None:
                name, entry = checked[key] = ready.get(key) or self._look_up(key)
                last = self._version_in(key, entry)
                if self._holders and self._holders.get(name, producer_id) != producer_id:
                    return _rejection(number, f"{CONFLICT} expected={version - 1} actual={last} pending=1")
                if last == 0:
                    new_keys += entry is None
                    refusal = self._new_key_refusal(number, key, new_keys)
                    if refusal is not None:
                        return refusal
            if version != last + 1 and not last < version == DELETED_VERSION:
                known = self._same_batch(claims) if producer_id == NO_PRODUCER else None
                if known is not None:
                    return known
                return _rejection(number, f"{CONFLICT} expected={version - 1} actual={last}")
            seen[key] = version
            if checks:
                has_checks = True
        return self._failed_check(claims, producer_id, ready) if has_checks else None

    def _failed_check(
        self, claims: Sequence[VersionClaim], producer_id: int, ready: dict[bytes, _Lookup]
    ) -> Refusal | None:
        """Return a rejection for the first `moldau.expect` condition that does not hold, or None."""
        checks = ((number, *check) for number, claim in enumerate(claims) for check in claim.checks)
        for place, (number, key, expected) in enumerate(checks):
            home = partition_of_stream(key, self._partitions)
            if home != self._partition:
                return _rejection(number, f"{NOT_ITS_PARTITION} expected={home} actual={self._partition} check={place}")
            name, entry = ready.get(key) or self._look_up(key)
            actual = self._version_in(key, entry)
            pending = " pending=1" if self._holders.get(name, producer_id) != producer_id else ""
            if pending or actual != expected:
                return _rejection(number, f"{CONFLICT} expected={expected} actual={actual}{pending} check={place}")
        return None

    def _new_key_refusal(self, number: int, key: bytes, new_keys: int) -> Refusal | None:
        """Return a rejection if a new key belongs to another partition or exceeds the limit of keys, or else None."""
        home = partition_of_stream(key, self._partitions)
        if home != self._partition:
            where = f"expected={home} actual={self._partition}"
            return _rejection(number, f"{NOT_ITS_PARTITION} {where}: produce with partitioner=murmur2_random")
        if new_keys and self.keys_max < LONG_MAX and len(self) + new_keys > self.keys_max:
            text = f"This partition has {self.keys_max} keys, the limit set by moldau.append.keys.max"
            return Refusal(ErrorCode.POLICY_VIOLATION, text, ((number, text),))
        return None

    def _same_batch(self, claims: Sequence[VersionClaim]) -> int | None:
        """Return the base offset of an earlier batch with the same keys, versions and ids as `claims`, or None.

        The earlier batch is recognized only while it is the latest batch of all its keys.
        """
        head = self.head(claims[-1].key)
        if head is None or head.last != claims[-1].version or not all(claim.id for claim in claims):
            return None
        base = head.offset - len(claims) + 1
        if base < self.start_offset:
            return None
        entries, _ = self._entries_of(claims, range(base, head.offset + 1), {})
        return base if all(self._newest(entry[:NAME_BYTES]) == entry for entry in entries) else None

    def _entries_of(
        self, claims: Sequence[VersionClaim], offsets: Sequence[int], known: dict[bytes, _Lookup]
    ) -> tuple[list[bytes], list[tuple[bytes, bytes, int]]]:
        """Return the index entries for a batch, and (key, hashed key, first version) for each of its keys."""
        spans: dict[bytes, dict[bytes, list[int]]] = {}  # by key and id: offset, last version, first version
        for offset, (key, version, id, _) in zip(offsets, claims, strict=True):
            ids = spans.get(key)
            if ids is None:
                spans[key] = {id: [offset, version, version]}
            elif (span := ids.get(id)) is None:
                ids[id] = [offset, version, version]
            else:
                span[:2] = offset, version
        entries: list[bytes] = []
        keys: list[tuple[bytes, bytes, int]] = []
        for key, ids in spans.items():
            name = known[key][0] if key in known else _hash(self._key_prefix + key)
            oldest = 0
            newest = [-1, 0]
            for id, span in ids.items():
                offset, last, first = span
                oldest = oldest or first
                if offset > newest[0]:
                    newest = span
                if id:
                    entries.append(_pack(_hash(_ID + name + id), offset, last, -_count(first, last, claims)))
            entries.append(_pack(name, newest[0], newest[1], _count(oldest, newest[1], claims)))
            keys.append((key, name, oldest))
        return entries, keys

    # -- following the log

    def take(
        self,
        claims: Sequence[VersionClaim],
        base_offset: int,
        producer_id: int = NO_PRODUCER,
        sparse: SparseBatch | None = None,
    ) -> None:
        """Add the index entries of a batch that was appended at `base_offset`.

        `producer_id` is given for a transactional batch, and `sparse` if the cleaner has removed records from the
        batch.
        """
        checked = self._checked
        self._checked = {}
        keys: Sequence[tuple[bytes, bytes, int]]
        new_keys = 0
        end_offset = base_offset + len(claims) if sparse is None else sparse.end_offset
        # The fast path for most appends: a single record whose key was just checked.
        if len(claims) == 1 and (lookup := checked.get(claims[0].key)) and claims[0].version != DELETED_VERSION:
            key, version, id, _ = claims[0]
            name = lookup[0]
            entries = [_pack(name, base_offset, version, 1)]
            if id:
                entries.append(_pack(_hash(_ID + name + id), base_offset, version, -1))
            keys = ((key, name, 1),) if version == 1 else ()
        else:
            offsets = range(base_offset, end_offset) if sparse is None else sparse.offsets
            entries, keys = self._entries_of(claims, offsets, checked)
            if markers := [at for at, claim in zip(offsets, claims, strict=True) if claim.version == DELETED_VERSION]:
                self.last_marker = max(self.last_marker, markers[-1])
                self._add_for_cleaner(base_offset, end_offset, [(_MARKERS, offset) for offset in markers])
        for key, name, first in keys:
            # A key can be new only at version 1 or at a deletion marker. Skip the disk read for other versions.
            if first in (1, DELETED_VERSION) or not self.older:
                before = checked[key][1] if key in checked else self._newest(name)
                if before is None:
                    new_keys += 1
                elif first == 1 and range_of(before).offset >= self.start_offset:
                    # The key starts again at version 1, because the leader has deleted its earlier records. This log
                    # still has them, so add an entry that hides them.
                    entries.append(_pack(_hash(_RESTART + name), range_of(before).offset + 1, 1, -1))
        table = self.table
        table.add(entries)
        table.keys += new_keys
        transaction = None
        if producer_id != NO_PRODUCER:
            transaction = self._open.get(producer_id)
            if transaction is None:
                transaction = self._open[producer_id] = _Transaction(producer_id, base_offset)
            transaction.entries += entries
            transaction.new_keys += new_keys
            self._hold(transaction, entries)
        if entries:
            self._steps.append((base_offset, end_offset, entries, new_keys, transaction))

    def _add_for_cleaner(self, base_offset: int, end_offset: int, places: list[tuple[bytes, int]]) -> None:
        """Add index entries that help the log cleaner to find records. `places` holds pairs of a hash and an offset.

        These entries are kept even if the transaction that wrote the records is aborted.
        """
        entries = [_pack(name, offset, 1, -1) for name, offset in places]
        self.table.add(entries)
        self._steps.append((base_offset, end_offset, entries, 0, None))

    def end(self, producer_id: int, offset: int, *, commit: bool) -> None:
        """Apply the marker at `offset`, which ends the producer's transaction."""
        transaction = self._open.pop(producer_id, None)
        if transaction is None:
            return
        self._checked = {}
        self._release(transaction)
        if not commit:
            transaction.aborted = True
            self.table.remove(transaction.entries)
            self.table.keys -= transaction.new_keys
            written = [entry for entry in transaction.entries if entry[SIGN] < NEGATIVE]
            places = [(_hash(_ABORTED + entry[:NAME_BYTES]), range_of(entry).offset) for entry in written]
            self._add_for_cleaner(offset, offset + 1, places)
        self._steps.append((offset, offset + 1, [], 0, transaction))

    def skip_to(self, offset: int) -> None:
        """Abort all open transactions, because the log below `offset` was deleted before it was replayed.

        The markers of these transactions may have been among the deleted records.
        """
        for producer_id in list(self._open):
            self.end(producer_id, offset - 1, commit=False)

    def _hold(self, transaction: _Transaction, entries: list[bytes]) -> None:
        """Lock the keys of `entries` for the transaction, so that other producers cannot append to them."""
        for entry in entries:
            if entry[SIGN] < NEGATIVE and (name := entry[:NAME_BYTES]) not in self._holders:
                self._holders[name] = transaction.producer_id
                transaction.held.append(name)

    def _release(self, transaction: _Transaction) -> None:
        """Unlock the keys that the transaction has written to."""
        for name in transaction.held:
            del self._holders[name]
        transaction.held.clear()

    def settle(self, offset: int) -> None:
        """Declare that the batches below `offset` will not be rolled back."""
        steps = self._steps
        while steps and steps[0][0] < offset:
            _, self.settled_offset, entries, _, transaction = steps.popleft()
            if transaction is None:
                self.final += len(entries)
            elif not entries and not transaction.aborted:
                self.final += len(transaction.entries)
        self.settled_offset = max(self.settled_offset, offset)  # some batches have no entry in `steps`

    def roll_back(self, end_offset: int) -> None:
        """Undo the index changes of the batches from `end_offset` on, after a failed write."""
        steps = self._steps
        table = self.table
        self._checked = {}
        while steps and steps[-1][0] >= end_offset:
            offset, _, entries, new_keys, transaction = steps.pop()
            table.remove(entries)
            table.keys -= new_keys
            if transaction is None:
                continue
            if transaction.aborted:  # this step is the abort marker
                transaction.aborted = False
                table.add(transaction.entries)
                table.keys += transaction.new_keys
            del transaction.entries[len(transaction.entries) - len(entries) :]
            transaction.new_keys -= new_keys
            self._release(transaction)
            if transaction.first_offset == offset:
                del self._open[transaction.producer_id]
            else:
                self._open[transaction.producer_id] = transaction
                self._hold(transaction, transaction.entries)

    def freeze(self) -> FrozenEntries:
        """Make the memtable read-only, and return it for storing.

        Entries that may still be rolled back move to a new memtable. The old memtable stays readable as the first item
        of `older`.
        """
        frozen = self.table
        table = Memtable()
        transactions = list(self._open.values())
        moved: list[bytes] = []
        for _, _, entries, new_keys, transaction in self._steps:
            if transaction is None:
                moved += entries
                table.keys += new_keys
            elif not entries:
                transactions.append(transaction)
        for transaction in transactions:
            if not transaction.aborted:
                moved += transaction.entries
                table.keys += transaction.new_keys
        moved.sort()
        frozen.remove(moved)
        frozen.keys -= table.keys
        table.add(moved)
        self.table = table
        self.final = 0
        self.older.insert(0, frozen)
        end = self.settled_offset
        still_open = {
            pending.producer_id: pending.first_offset for pending in transactions if pending.first_offset < end
        }
        return FrozenEntries(frozen, end, still_open)


def _hash(content: bytes) -> bytes:
    hasher = _new_hasher()
    hasher.update(content)
    return hasher.digest()


def _count(first: int, last: int, claims: Sequence[VersionClaim]) -> int:
    """Return the number of versions from `first` to `last` in a batch.

    Return 1 if the range is impossible: `last` is below `first`, or there are more versions than records. Such a batch
    may have been stored by a broker that does not check versions.
    """
    return last - first + 1 if 0 <= last - first < len(claims) else 1


def _rejection(number: int, text: str) -> Refusal:
    return Refusal(ErrorCode.INVALID_RECORD, text, ((number, text),))
