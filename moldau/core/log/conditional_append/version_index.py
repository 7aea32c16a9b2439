"""On a topic that was created with `moldau.append.condition=key-version`, the broker checks each key's version.

- Producers need `acks=all`, and a key and `moldau.version` in every record.
- Producers need the Java client's partitioner, which is `partitioner=murmur2_random` in librdkafka. A new or expected
  key of another partition is rejected with `MOLDAU_NOT_ITS_PARTITION expected=0 actual=3`.
- One conflict rejects the whole batch, so set `linger.ms=0`. With kafka-python, set `enable_idempotence=False`.
- A batch that is resent with the same ids gets its original offset, while it is the latest batch of its keys. A
  transactional batch is recognized only by its sequence numbers.
- The topic cannot get more partitions, or `cleanup.policy=compact`.

A rejection names the record and has the code `INVALID_RECORD`. Clients with Produce version 7 or older, such as
aiokafka, get `POLICY_VIOLATION`. The message `MOLDAU_VERSION_CONFLICT expected=4 actual=7` means that the record has
version 5, but its key is at 7. An added `pending=1` means that another producer's open transaction locks the key. An
added `check=2` refers to the batch's third `moldau.expect`.

Implementation:
The stream index of a partition: each key's version, the batches with its records, and the ids of its appends.

The index is derived from the log, without aborted transactions. It keeps the last version of a key whose records were
all trimmed, which a replay cannot restore. A record is accepted if its version follows its key's. A deletion
marker follows any other version. A batch is accepted or rejected as a whole.

New entries go into a memtable, from which an abort or a failed write removes them again. They are *final* once their
batch is settled, and the commit marker too if they have one. `freeze` hands the final ones over for storing. This
module does no I/O itself, but a lookup in a stored source may raise DamagedIndex.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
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

# The first byte of what is hashed, so that names of different kinds never match.
_KEY, _ID, _RESTART, _ABORTED = b"k", b"i", b"r", b"a"
_MARKERS = b"deletion markers"  # a name, not hashed
_RECEIPT_PREFIX = RECEIPT_PREFIX.encode()

_new_hasher = blake2b(digest_size=NAME_BYTES).copy  # faster than parsing the parameters each time
_pack = ENTRY.pack

_Lookup = tuple[bytes, bytes | None]  # a key's name and its newest entry


class _Transaction:
    """The entries of a transaction, and the names of the keys that it holds."""

    __slots__ = ("aborted", "entries", "first_offset", "held", "new_keys", "producer_id")

    def __init__(self, producer_id: int, first_offset: int) -> None:
        self.producer_id = producer_id
        self.first_offset = first_offset
        self.entries: list[bytes] = []
        self.held: list[bytes] = []
        self.new_keys = 0
        self.aborted = False


# A batch that is not settled: base offset, next offset, entries (none for a marker), new keys, and its transaction.
_Step = tuple[int, int, list[bytes], int, _Transaction | None]


class SparseBatch(NamedTuple):
    """A batch from which the cleaner has removed records: the offsets of the others, and the offset after it."""

    offsets: Sequence[int]
    end_offset: int


class FrozenEntries(NamedTuple):
    """The entries that were final at offset `end`, and the first offsets of the transactions that were open there."""

    table: Memtable
    end: int
    transactions: dict[int, int]


class VersionIndex:
    """The index of one of a topic's `partitions`, with at most `keys_max` keys.

    Ids and receipts below `start_offset` are forgotten. `older` has the frozen and stored entries, newest first.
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
        self.last_marker = -1  # no deletion marker is after this offset
        self.table = Memtable()
        self.final = 0  # entries of `table`
        self.older: list[EntrySource] = []
        self._open: dict[int, _Transaction] = {}
        self._holders: dict[bytes, int] = {}  # names of keys that an open transaction wrote to, and its producer
        self._steps: deque[_Step] = deque()
        self._checked: dict[bytes, _Lookup] = {}  # the lookups for the latest batch; any change clears it

    def __len__(self) -> int:
        """The number of keys. After records were deleted it is an estimate, until all runs are merged."""
        return self.table.keys + sum(source.keys for source in self.older)

    # -- reading

    def head(self, key: bytes) -> VersionRange | None:
        """The latest batch of `key`, including open transactions."""
        entry = self._look_up(key)[1]
        return None if entry is None or not self._version_in(key, entry) else range_of(entry)

    def version(self, key: bytes) -> int:
        """The current version of `key`, including open transactions; 0 if it has none."""
        return self._version_in(key, self._look_up(key)[1])

    def transaction_entries(self, producer_id: int) -> int:
        """The number of entries of the producer's open transaction."""
        transaction = self._open.get(producer_id)
        return 0 if transaction is None else len(transaction.entries)

    def is_open(self, producer_id: int, first_offset: int) -> bool:
        """Whether the producer's transaction that began at `first_offset` is still open."""
        transaction = self._open.get(producer_id)
        return transaction is not None and transaction.first_offset == first_offset

    def load_last_marker(self) -> None:
        """Set `last_marker` from the stored entries."""
        newest = [entry for source in self.older if (entry := source.newest(_MARKERS))]
        self.last_marker = max((range_of(entry).offset for entry in newest), default=-1)

    def marker_offsets(self, floor: int) -> Iterator[int]:
        """The offsets of the stored deletion markers from `floor` on, in order. Some may be aborted."""
        markers = merge(*(source.ranges(_MARKERS, floor, 0) for source in self.older))
        return (marker.offset for marker, _ in groupby(markers))  # the replay of an open transaction repeats them

    def batch_offsets(self, key: bytes) -> Iterator[int]:
        """An offset in each stored batch that has records of `key`, aborted ones included."""
        own = _hash(self._key_prefix + key)
        for name in (own, _hash(_ABORTED + own)):
            for source in self.older:
                if source.newest(name) is not None:
                    yield from (batch.offset for batch in source.ranges(name, 0, 0))

    def read_for_lookups(self, lookups: Iterable[StreamLookup], records_max: int) -> None:
        """Read what `locate` needs from the stored entries, even if it finds the key in a memtable."""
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
        """Make the lookups of `check_claims`, which reuses them if it is called next."""
        keys = {claim.key for claim in claims} | {key for claim in claims for key, _ in claim.checks}
        self._checked = {key: self._look_up(key) for key in keys}
        key, version, _, _ = claims[-1]
        if self._version_in(key, self._checked[key][1]) == version:
            self._same_batch(claims)

    def locate(
        self, key: bytes, after: int, upto: int | None, limit: int, backwards: bool, id: bytes
    ) -> StreamLocation:
        """See `ConditionalLog.locate`."""
        name, entry = self._look_up(key)
        held = name in self._holders
        if entry is None or not self._version_in(key, entry):
            return StreamLocation(0, held, -1)
        head = range_of(entry)
        if head.last == DELETED_VERSION:
            return StreamLocation(head.last, held, head.offset)
        restart = self._newest(_hash(_RESTART + name))
        floor = self.start_offset if restart is None else max(self.start_offset, range_of(restart).offset)
        found = None
        if id and (entry := self._newest(_hash(_ID + name + id))) and (match := range_of(entry)).offset >= floor:
            found = (match.last, match.offset)
        upto = head.last if upto is None else min(upto, head.last)
        after = max(after, upto - limit if backwards else 0, 0)
        ranges: list[VersionRange] = []
        for each in self._ranges(name, floor, after) if after < upto and limit > 0 else ():
            if not ranges:  # the oldest versions may be deleted
                upto = min(upto, max(after, each.first - 1) + limit)
            if each.first <= upto:
                ranges.append(each)
            if each.last >= upto or len(ranges) >= limit:
                break
        return StreamLocation(head.last, held, head.offset, ranges[::-1] if backwards else ranges, found)

    def _ranges(self, name: bytes, floor: int, after: int) -> Iterator[VersionRange]:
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
        hasher = self._new_key_hasher()
        hasher.update(key)
        name = hasher.digest()
        data = self.table.by_name.get(name)  # inlined, since every append comes here
        return name, self._newest(name) if data is None else bytes(data[-ENTRY_BYTES:])

    def _newest(self, name: bytes) -> bytes | None:
        if name in self.table.by_name:
            return self.table.newest(name)
        for source in self.older:
            if (entry := source.newest(name)) is not None:
                return entry
        return None

    def _version_in(self, key: bytes, entry: bytes | None) -> int:
        if entry is None:
            return 0
        _, offset, version, _ = ENTRY.unpack(entry)
        return version if offset >= self.start_offset or not key.startswith(_RECEIPT_PREFIX) else 0

    # -- deciding

    def check_claims(self, claims: Sequence[VersionClaim], producer_id: int = NO_PRODUCER) -> Refusal | int | None:
        """Check a batch. Returns None to append it, its base offset if it is a duplicate, or a rejection.

        `producer_id` is given only for a transactional batch. That is never a duplicate here: the rest of its
        transaction may differ from the one that wrote the same records.
        """
        seen: dict[bytes, int] = {}
        ready = self._checked
        checked = self._checked = {}
        has_checks, new_keys = False, 0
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
        checks = ((number, *check) for number, claim in enumerate(claims) for check in claim.checks)
        for place, (number, key, expected) in enumerate(checks):
            own = partition_of_stream(key, self._partitions)
            if own != self._partition:
                return _rejection(number, f"{NOT_ITS_PARTITION} expected={own} actual={self._partition} check={place}")
            name, entry = ready.get(key) or self._look_up(key)
            actual = self._version_in(key, entry)
            pending = " pending=1" if self._holders.get(name, producer_id) != producer_id else ""
            if pending or actual != expected:
                return _rejection(number, f"{CONFLICT} expected={expected} actual={actual}{pending} check={place}")
        return None

    def _new_key_refusal(self, number: int, key: bytes, new_keys: int) -> Refusal | None:
        own = partition_of_stream(key, self._partitions)
        if own != self._partition:
            where = f"expected={own} actual={self._partition}"
            return _rejection(number, f"{NOT_ITS_PARTITION} {where}: produce with partitioner=murmur2_random")
        if new_keys and self.keys_max < LONG_MAX and len(self) + new_keys > self.keys_max:
            text = f"This partition has {self.keys_max} keys, the limit set by moldau.append.keys.max"
            return Refusal(ErrorCode.POLICY_VIOLATION, text, ((number, text),))
        return None

    def _same_batch(self, claims: Sequence[VersionClaim]) -> int | None:
        """The base offset of a batch with exactly these claims, if it is still the latest for all its keys."""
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
        """The entries of a batch, and (key, name, first version) of each of its keys."""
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
            oldest, newest = 0, [-1, 0]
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
        """Apply a batch that was appended at `base_offset`."""
        checked, self._checked = self._checked, {}
        keys: Sequence[tuple[bytes, bytes, int]]
        new_keys = 0
        end_offset = base_offset + len(claims) if sparse is None else sparse.end_offset
        # Most appends; a replay takes the other path.
        if len(claims) == 1 and (lookup := checked.get(claims[0].key)) and claims[0].version != DELETED_VERSION:
            (key, version, id, _), name = claims[0], lookup[0]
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
            if first in (1, DELETED_VERSION) or not self.older:  # otherwise it exists: a replay need not read the disk
                before = checked[key][1] if key in checked else self._newest(name)
                if before is None:
                    new_keys += 1
                elif first == 1 and range_of(before).offset >= self.start_offset:
                    # The leader had deleted the earlier records, but this log still has them.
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
        """Add entries, by name and offset, that no abort removes."""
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
        """The records below `offset` were deleted before they were replayed, and with them perhaps some markers."""
        for producer_id in list(self._open):
            self.end(producer_id, offset - 1, commit=False)

    def _hold(self, transaction: _Transaction, entries: list[bytes]) -> None:
        for entry in entries:
            if entry[SIGN] < NEGATIVE and (name := entry[:NAME_BYTES]) not in self._holders:
                self._holders[name] = transaction.producer_id
                transaction.held.append(name)

    def _release(self, transaction: _Transaction) -> None:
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
        self.settled_offset = max(self.settled_offset, offset)  # some batches have no entries

    def roll_back(self, end_offset: int) -> None:
        """Roll back to `end_offset` after a failed write."""
        steps, table = self._steps, self.table
        self._checked = {}
        while steps and steps[-1][0] >= end_offset:
            offset, _, entries, new_keys, transaction = steps.pop()
            table.remove(entries)
            table.keys -= new_keys
            if transaction is None:
                continue
            if transaction.aborted:  # the step is its marker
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
        """Start a new memtable. The old one keeps only the final entries, and becomes the first of `older`."""
        frozen, table = self.table, Memtable()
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
        self.table, self.final = table, 0
        self.older.insert(0, frozen)
        end = self.settled_offset
        return FrozenEntries(
            frozen, end, {each.producer_id: each.first_offset for each in transactions if each.first_offset < end}
        )


def _hash(content: bytes) -> bytes:
    hasher = _new_hasher()
    hasher.update(content)
    return hasher.digest()


def _count(first: int, last: int, claims: Sequence[VersionClaim]) -> int:
    """The number of versions from `first` to `last`. Another broker may have stored versions in any order."""
    return last - first + 1 if 0 <= last - first < len(claims) else 1


def _rejection(number: int, text: str) -> Refusal:
    return Refusal(ErrorCode.INVALID_RECORD, text, ((number, text),))
