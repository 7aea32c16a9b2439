"""The current version of each key in a partition, against which conditional appends are checked. No I/O.

The index is derived from the log between its start and end offsets, without aborted transactions, so every start and
every replica builds the same one. A record is accepted if its version follows its key's. A batch is accepted or
rejected as a whole.

An entry holds the key's version, the offset of its latest record, and a digest of the key's record ids in that batch (0
if any had none). The digest identifies a retry of the same batch.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Sequence
from hashlib import blake2b
from struct import Struct
from typing import NamedTuple

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.log.conditional_append.claims import VersionClaim
from moldau.core.log.conditional_append.stream_location import StreamLocation, VersionRange
from moldau.core.protocol.event_records import partition_of_stream

ENTRY = Struct(">qqQ")  # version, offset, digest
NO_PRODUCER = -1

CONFLICT = "MOLDAU_VERSION_CONFLICT"
NOT_ITS_PARTITION = "MOLDAU_NOT_ITS_PARTITION"

VersionEntry = bytes


KEYS_MAX = 1_000_000


class _OpenTransaction:
    """An open transaction: its first offset, and the previous entries of its keys."""

    __slots__ = ("before", "first_offset")

    def __init__(self, first_offset: int) -> None:
        self.first_offset = first_offset
        self.before: dict[bytes, VersionEntry | None] = {}


class _UndoEntry(NamedTuple):
    """The changes of one batch, for a rollback."""

    offset: int
    producer_id: int
    replaced: Sequence[tuple[bytes, VersionEntry | None]]
    held: Sequence[bytes] = ()  # keys that its transaction wrote to for the first time
    ended: _OpenTransaction | None = None  # for a marker: the transaction


class VersionIndex:
    """The index of one of a topic's `partitions`, with at most `keys_max` keys.

    A key whose latest record is below `start_offset` counts as deleted.
    """

    __slots__ = (
        "_entries",
        "_history",
        "_holders",
        "_open",
        "_partition",
        "_partitions",
        "_purged_at",
        "_steps",
        "changed",
        "keys_max",
        "start_offset",
    )

    def __init__(self, partition: int = 0, partitions: int = 1, keys_max: int = KEYS_MAX) -> None:
        self._partition = partition
        self._partitions = partitions
        self.keys_max = keys_max
        self.start_offset = 0
        self.changed: dict[bytes, None] = {}  # keys whose entries are not saved yet
        self._entries: dict[bytes, VersionEntry] = {}
        self._open: dict[int, _OpenTransaction] = {}
        self._holders: dict[bytes, int] = {}  # keys that an open transaction wrote to, and its producer
        self._steps: deque[_UndoEntry] = deque()
        self._purged_at = 0
        self._history: dict[bytes, list[tuple[VersionRange, set[bytes]]]] = {}

    def __len__(self) -> int:
        return len(self._entries)

    def version(self, key: bytes) -> int:
        """The current version of `key`, including open transactions; 0 if it has none."""
        entry = self._entries.get(key)
        if entry is None:
            return 0
        version, offset, _ = ENTRY.unpack(entry)
        return version if offset >= self.start_offset else 0

    def entries(self) -> dict[bytes, tuple[int, int]]:
        found = {key: ENTRY.unpack(entry)[:2] for key, entry in self._entries.items()}
        return {key: (version, offset) for key, (version, offset) in found.items() if offset >= self.start_offset}

    def check_claims(self, claims: Sequence[VersionClaim], producer_id: int = NO_PRODUCER) -> Refusal | int | None:
        """Check a batch. Returns None to append it, its base offset if it is a duplicate, or a rejection.

        `producer_id` is given only for a transactional batch.
        """
        seen: dict[bytes, int] = {}
        for number, (key, version, _, _) in enumerate(claims):
            last = seen.get(key)
            if last is None:
                holder = self._holders.get(key, producer_id)
                last = self.version(key)
                if holder != producer_id:
                    return _rejection(number, f"{CONFLICT} expected={version - 1} actual={last} pending=1")
                if last == 0:
                    refusal = self._new_key_refusal(number, key)
                    if refusal is not None:
                        return refusal
            if version != last + 1:
                known = self._same_batch(claims) if producer_id == NO_PRODUCER else None
                if known is not None:
                    return known
                return _rejection(number, f"{CONFLICT} expected={version - 1} actual={last}")
            seen[key] = version
        checks = ((number, *check) for number, claim in enumerate(claims) for check in claim.checks)
        for place, (number, key, expected) in enumerate(checks):
            own = partition_of_stream(key, self._partitions)
            if own != self._partition:
                return _rejection(number, f"{NOT_ITS_PARTITION} expected={own} actual={self._partition} check={place}")
            actual = self.version(key)
            pending = " pending=1" if self._holders.get(key, producer_id) != producer_id else ""
            if pending or actual != expected:
                return _rejection(number, f"{CONFLICT} expected={expected} actual={actual}{pending} check={place}")
        return None

    def locate(
        self, key: bytes, after: int, upto: int | None, limit: int, backwards: bool, id: bytes
    ) -> StreamLocation:
        version = self.version(key)
        if not version:
            return StreamLocation(0, False, -1)
        last = ENTRY.unpack(self._entries[key])[1]
        known = [each for each in self._history.get(key, ()) if self.start_offset <= each[0].offset <= last]
        found = next(((each.last, each.offset) for each, ids in reversed(known) if id and id in ids), None)
        high = version if upto is None else min(upto, version)
        low = max(after, known[0][0].first - 1 if known else 0)
        low, high = (max(low, high - limit), high) if backwards else (low, min(high, low + limit))
        ranges = [each for each, _ in known if low < high and each.last > low and each.first <= high]
        return StreamLocation(version, key in self._holders, last, ranges[::-1] if backwards else ranges, found)

    def _new_key_refusal(self, number: int, key: bytes) -> Refusal | None:
        own = partition_of_stream(key, self._partitions)
        if own != self._partition:
            where = f"expected={own} actual={self._partition}"
            return _rejection(number, f"{NOT_ITS_PARTITION} {where}: produce with partitioner=murmur2_random")
        if len(self._entries) >= self.keys_max and key not in self._entries:
            self._purge()
            if len(self._entries) >= self.keys_max:
                text = f"This partition has {self.keys_max} keys, the limit set by moldau.append.keys.max"
                return Refusal(ErrorCode.POLICY_VIOLATION, text, ((number, text),))
        return None

    def _purge(self) -> None:
        """Remove the keys whose records were deleted."""
        start = self.start_offset
        if self._purged_at < start:
            self._purged_at = start
            self._entries = {key: entry for key, entry in self._entries.items() if ENTRY.unpack(entry)[1] >= start}

    def _same_batch(self, claims: Sequence[VersionClaim]) -> int | None:
        """The base offset of a batch with exactly these claims, if it is still the latest for all its keys."""
        base: int | None = None
        for key, (number, version, digest) in _newest(claims).items():
            entry = self._entries.get(key)
            if entry is None or digest == 0:
                return None
            offset = ENTRY.unpack(entry)[1]
            if base is None:
                base = offset - number
            if entry != ENTRY.pack(version, base + number, digest):
                return None
        return base if base is not None and base >= self.start_offset else None

    def take(self, claims: Sequence[VersionClaim], base_offset: int, producer_id: int = NO_PRODUCER) -> None:
        """Apply a batch that was appended at `base_offset`."""
        entries = self._entries
        replaced: list[tuple[bytes, VersionEntry | None]] = []
        held: list[bytes] = []
        transaction: _OpenTransaction | None = None
        if producer_id != NO_PRODUCER:
            transaction = self._open.get(producer_id)
            if transaction is None:
                transaction = self._open[producer_id] = _OpenTransaction(base_offset)
        for key, (number, version, digest) in _newest(claims).items():
            before = entries.get(key)
            replaced.append((key, before))
            history, own = self._history.setdefault(key, []), [claim for claim in claims if claim.key == key]
            while history and (before is None or history[-1][0].offset > ENTRY.unpack(before)[1]):
                history.pop()
            history.append((VersionRange(own[0].version, version, base_offset + number), {claim.id for claim in own}))
            entries[key] = ENTRY.pack(version, base_offset + number, digest)
            if transaction is None:
                self.changed[key] = None
            elif key not in transaction.before:
                transaction.before[key] = before
                self._holders[key] = producer_id
                held.append(key)
        self._steps.append(_UndoEntry(base_offset, producer_id, replaced, held))

    def end(self, producer_id: int, offset: int, *, commit: bool) -> None:
        """Apply the marker at `offset`, which ends the producer's transaction."""
        transaction = self._open.pop(producer_id, None)
        if transaction is None:
            return
        replaced: list[tuple[bytes, VersionEntry | None]] = []
        for key, before in transaction.before.items():
            del self._holders[key]
            if commit:
                self.changed[key] = None
            else:
                replaced.append((key, self._entries.get(key)))
                self._put(key, before)
        self._steps.append(_UndoEntry(offset, producer_id, replaced, ended=transaction))

    def settle(self, written_offset: int) -> None:
        """Drop the undo data below `written_offset`, which can no longer be rolled back."""
        steps = self._steps
        while steps and steps[0].offset < written_offset:
            steps.popleft()

    def roll_back(self, end_offset: int) -> None:
        """Roll back to `end_offset` after a failed write."""
        steps = self._steps
        while steps and steps[-1].offset >= end_offset:
            step = steps.pop()
            if step.ended is not None:
                self._open[step.producer_id] = step.ended
                self._holders.update(dict.fromkeys(step.ended.before, step.producer_id))
            for key, before in step.replaced:
                self._put(key, before)
            if step.producer_id != NO_PRODUCER and step.ended is None:
                transaction = self._open[step.producer_id]
                for key in step.held:
                    del transaction.before[key], self._holders[key]
                if transaction.first_offset == step.offset:
                    del self._open[step.producer_id]

    def _put(self, key: bytes, entry: VersionEntry | None) -> None:
        if entry is None:
            self._entries.pop(key, None)
        else:
            self._entries[key] = entry

    # -- saving

    def replay_from(self, written_offset: int) -> int:
        """The offset from which the log must be replayed on top of the current `settled` entries."""
        firsts = [transaction.first_offset for transaction in self._open.values()]
        firsts += [step.ended.first_offset for step in self._steps if step.ended is not None]
        return min([written_offset, *firsts])

    def settled(self, keys: Iterable[bytes]) -> list[tuple[bytes, VersionEntry]]:
        """The entries of `keys`, excluding unwritten batches and open transactions."""
        before: dict[bytes, VersionEntry | None] = {}
        for transaction in self._open.values():
            before.update(transaction.before)
        for step in reversed(self._steps):  # the oldest wins
            if step.ended is not None:
                before.update(step.ended.before)
            elif step.producer_id == NO_PRODUCER:
                before.update(step.replaced)
        entries = self._entries
        found = ((key, before[key] if key in before else entries.get(key)) for key in keys)
        return [(key, entry) for key, entry in found if entry is not None]

    def take_changed(self, *, whole: bool = False) -> list[bytes]:
        """Return the changed keys, or all keys for a `whole` file, and reset the changes."""
        keys, self.changed = list(self._entries if whole else self.changed), {}
        return keys

    def to_save(self, keys: Iterable[bytes]) -> list[tuple[bytes, VersionEntry]]:
        """The `settled` entries of `keys`. Keys with newer entries are marked as changed again."""
        found = self.settled(keys)
        for step in self._steps:
            changed = step.replaced if step.ended is None else step.ended.before.items()
            self.changed.update(dict.fromkeys(key for key, _ in changed))
        return found

    def load(self, entries: Iterable[tuple[bytes, VersionEntry]]) -> None:
        """Load saved entries, before the rest of the log is replayed."""
        self._entries.update(entries)


def _newest(claims: Sequence[VersionClaim]) -> dict[bytes, tuple[int, int, int]]:
    """By key: the index of its last record in the batch, that record's version, and the digest of its ids."""
    if len(claims) == 1:
        key, version, id, _ = claims[0]
        return {key: (0, version, _digest([id]))}
    ids: dict[bytes, list[bytes]] = {}
    for key, _, id, _ in claims:
        ids.setdefault(key, []).append(id)
    newest = {key: (number, version) for number, (key, version, _, _) in enumerate(claims)}
    # One digest per key: one per record would be quadratic in the size of an append.
    return {key: (number, version, _digest(ids[key])) for key, (number, version) in newest.items()}


def _digest(ids: list[bytes]) -> int:
    if not all(ids):
        return 0
    joined = ids[0] if len(ids) == 1 else b"".join(bytes([len(id)]) + id for id in ids)
    return int.from_bytes(blake2b(joined, digest_size=8).digest(), "big") or 1


def _rejection(number: int, text: str) -> Refusal:
    return Refusal(ErrorCode.INVALID_RECORD, text, ((number, text),))
