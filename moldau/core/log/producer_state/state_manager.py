"""Tracks the producers of one partition for idempotence and transactions, and encodes their snapshots.

Sequences run from 0 to 2^31-1 and wrap around. A batch is a duplicate if its first and last sequence match one of the
producer's last five batches. Any other batch of the same epoch must continue the sequence of the latest batch, unless
gaps are allowed. A transaction is `unstable` while it is open or its marker is not committed, and read_committed
consumers stop at the first such transaction.

A snapshot has this format:

    version 1 (int16) | crc32c of all that follows (uint32) | entries (int32 count, then each):
    producer id | epoch | last sequence | last offset | offset delta | timestamp | coordinator epoch | transaction start

Kafka writes one snapshot entry per producer, for the latest batch. Moldau writes an entry for each of the last five
batches, oldest first, so that it can detect retries after a restart. Kafka can still read such a snapshot, and keeps
the last entry of each producer.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Mapping
from typing import NamedTuple

import google_crc32c
import msgspec

from moldau.core.base.errors import CorruptData, ErrorCode, Refusal
from moldau.core.base.options import LONG_MAX
from moldau.core.protocol.mirrors import HISTORY_GAP

SEQUENCE_MASK = 0x7FFF_FFFF
BATCHES_KEPT = 5
SNAPSHOT_VERSION = 1

_PRELUDE = struct.Struct(">hI")
_COUNT = struct.Struct(">i")
_ENTRY = struct.Struct(">qhiqiqiq")

# First sequence, last sequence, base offset, max timestamp.
BatchMetadata = tuple[int, int, int, int]
# The producer's epoch, and up to five batches, newest last. These tuples are never changed, only replaced, so an append
# is undone by restoring the old tuple.
ProducerStateEntry = tuple[int, tuple[BatchMetadata, ...]]
ProducerUndo = tuple[
    int, ProducerStateEntry | None, "ProducerTxnState | bool | None"
]  # the last item is False if the batch did not change the transaction state

OPEN = -1

# A special value of `ProducerTxnState.first_offset`. It means that the log has a transaction marker for the producer,
# but no records from it. The producer may therefore continue with any sequence number.
ANY_SEQUENCE = -2

_NO_BATCH: BatchMetadata = (0, 0, -1, -1)

_OUT_OF_ORDER = Refusal(ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER)
_IN_TRANSACTION = Refusal(ErrorCode.INVALID_TXN_STATE)
_NOTHING: Mapping[int, int] = {}
_NO_SEQUENCES: Mapping[int, tuple[int, int, int]] = {}
_OLD_EPOCH = Refusal(ErrorCode.INVALID_PRODUCER_EPOCH)
_OLD_COORDINATOR = Refusal(ErrorCode.TRANSACTION_COORDINATOR_FENCED)


class ProducerTxnState(msgspec.Struct, frozen=True, gc=False):
    """The transactional state of a producer. `first_offset` is the start of its open transaction, or negative."""

    epoch: int
    coordinator_epoch: int
    first_offset: int
    timestamp: int

    @property
    def restarts_sequence(self) -> bool:
        """Whether the producer must start again at sequence 0. This applies only if it has no batch in the log."""
        return self.coordinator_epoch >= 0 and self.first_offset != ANY_SEQUENCE


_NO_TRANSACTION = ProducerTxnState(-1, -1, -1, -1)


class EndTxnMarker(msgspec.Struct, gc=False):
    """A commit or abort marker, without its type."""

    offset: int
    timestamp: int
    coordinator_epoch: int = -1


class DuplicateBatch(NamedTuple):
    """A batch that is already in the log. Its response waits until `end_offset` is committed."""

    base_offset: int
    timestamp: int
    end_offset: int


class ProducerStateManager:
    """Tracks the epoch, latest batches and open transaction of each producer of a partition.

    `undo` has an entry for each batch that is not written yet, oldest first. The entry holds the state from before the
    batch.

    If `gaps` is true, a producer may skip sequence numbers, so that it can continue after a rejected batch. This is
    safe for topics with conditional appends, where each record has a version.
    """

    __slots__ = (
        "_leader_epoch",
        "_looked_ms",
        "_newest",
        "_states",
        "gaps",
        "rolled_back",
        "transactions",
        "undo",
        "unstable",
    )

    def __init__(self) -> None:
        self._states: dict[int, ProducerStateEntry] = {}
        # The expiration check remembers each producer's latest write here. A write is identified by its batch's base
        # offset. If the producer has no batch, `~timestamp` of its transaction marker is used instead.
        self._newest: Mapping[int, int] = _NOTHING
        self._looked_ms: int | None = None
        self.gaps = False
        self._leader_epoch = -1  # the previous leader epoch, so that `enter_epoch` can detect a jump
        self.undo: list[ProducerUndo] = []
        # The sequences that the last rollback undid, by producer id: (epoch, first sequence, end sequence).
        self.rolled_back = _NO_SEQUENCES
        self.transactions: dict[int, ProducerTxnState] = {}  # by producer id
        # The unstable transactions by first offset, oldest first. The value is the offset after the marker, or OPEN.
        self.unstable: dict[int, int] = {}

    def __len__(self) -> int:
        return len(self._states)

    def state(self, producer_id: int) -> ProducerStateEntry | None:
        """Return the epoch and latest batches of a producer, or None if it is unknown."""
        return self._states.get(producer_id)

    def newest(self, below: int = LONG_MAX) -> Iterator[tuple[int, int, int]]:
        """Yield each producer's id, its epoch, and the last offset of its latest data batch (-1 if it has none).

        Batches at or after the offset `below` are ignored. A producer that has only such batches is left out.

        State from another broker may list transaction markers as batches. They do not count as data batches.
        """
        for producer_id, (epoch, batches) in self._states.items():
            written = [batch for batch in batches if batch[0] >= 0]
            counting = [batch for batch in written if batch[2] < below]
            if written and not counting:
                continue
            first, last, base_offset, _ = counting[-1] if counting else _NO_BATCH
            yield producer_id, epoch, base_offset + ((last - first) & SEQUENCE_MASK)

    def admit(
        self, producer_id: int, epoch: int, sequence: int, delta: int, base_offset: int, timestamp: int
    ) -> DuplicateBatch | Refusal | None:
        """Validate a client's batch and, unless it is rejected or a duplicate, record it at `base_offset`."""
        last = (sequence + delta) & SEQUENCE_MASK
        old = self._states.get(producer_id)
        if old is None:
            known = self.transactions.get(producer_id)
            if known is not None and epoch < known.epoch:  # a marker with a newer epoch has fenced this producer
                return _OLD_EPOCH
            batches: tuple[BatchMetadata, ...] = ((sequence, last, base_offset, timestamp),)
        elif old[0] == epoch:
            kept = old[1]
            newest = kept[-1]
            if sequence != (newest[1] + 1) & SEQUENCE_MASK:
                for first, known_last, offset, at in kept:
                    if first == sequence and known_last == last:
                        return DuplicateBatch(offset, at, offset + delta + 1)
                if not self.gaps or (sequence - newest[1]) & SEQUENCE_MASK > SEQUENCE_MASK // 2:
                    return _OUT_OF_ORDER
            fresh = (sequence, last, base_offset, timestamp)
            batches = (*kept, fresh) if len(kept) < BATCHES_KEPT else (*kept[1:], fresh)
        elif epoch < old[0]:
            return _OLD_EPOCH
        elif sequence != 0:
            return _OUT_OF_ORDER
        else:
            batches = ((sequence, last, base_offset, timestamp),)
        self.undo.append((producer_id, old, False))
        self._states[producer_id] = (epoch, batches)
        return None

    def replay(self, producer_id: int, epoch: int, sequence: int, delta: int, base_offset: int, timestamp: int) -> None:
        """Record a batch that is already in the log, without validation."""
        batch = (sequence, (sequence + delta) & SEQUENCE_MASK, base_offset, timestamp)
        old = self._states.get(producer_id)
        if old is None or old[0] != epoch:
            self._states[producer_id] = (epoch, (batch,))
        else:
            self._states[producer_id] = (epoch, (*old[1][1 - BATCHES_KEPT :], batch))

    def replay_txn_begin(self, producer_id: int, epoch: int, base_offset: int, timestamp: int) -> None:
        """Replay a transactional batch: it begins a transaction unless one is open."""
        old = self.transactions.get(producer_id)
        if old is None or old.first_offset < 0:
            coordinator_epoch = -1 if old is None else old.coordinator_epoch
            self.transactions[producer_id] = ProducerTxnState(epoch, coordinator_epoch, base_offset, timestamp)
            self.unstable[base_offset] = OPEN

    def replay_txn_end(self, producer_id: int, epoch: int, marker: EndTxnMarker) -> int:
        """Replay a marker: it ends the transaction, and a new epoch resets the sequence.

        Return the transaction's first offset, or a negative number if none was open.
        """
        old = self.transactions.get(producer_id)
        first_offset = OPEN if old is None else old.first_offset
        if first_offset >= 0:
            self.unstable[first_offset] = marker.offset + 1
        coordinator_epoch = marker.coordinator_epoch
        if coordinator_epoch < 0 and old is not None:
            coordinator_epoch = old.coordinator_epoch
        state = self._states.get(producer_id)
        unknown = state is None and (old is None or old.first_offset == ANY_SEQUENCE)
        following = ANY_SEQUENCE if unknown else -1
        self.transactions[producer_id] = ProducerTxnState(epoch, coordinator_epoch, following, marker.timestamp)
        if state is not None and state[0] != epoch:
            del self._states[producer_id]
        return first_offset

    # Transactions, as they are appended

    def admit_transactional(
        self, producer_id: int, epoch: int, sequence: int, delta: int, base_offset: int, timestamp: int
    ) -> DuplicateBatch | Refusal | None:
        """Validate and record a transactional batch, and open its transaction. Return None if it is accepted.

        A batch without a sequence number comes from the group coordinator, and skips the sequence check.
        """
        known = self.transactions.get(producer_id)
        old = self._states.get(producer_id)
        if known is not None and epoch < known.epoch:
            return _OLD_EPOCH
        if sequence >= 0:
            if old is None and sequence and known is not None and known.restarts_sequence:
                return _OUT_OF_ORDER
            verdict = self.admit(producer_id, epoch, sequence, delta, base_offset, timestamp)
            if verdict is not None:
                return verdict
            self.undo.pop()
        else:
            self.replay(producer_id, epoch, sequence, delta, base_offset, timestamp)
        self.undo.append((producer_id, old, known))
        self.replay_txn_begin(producer_id, epoch, base_offset, timestamp)
        return None

    def admit_non_transactional(
        self, producer_id: int, epoch: int, sequence: int, delta: int, base_offset: int, timestamp: int
    ) -> DuplicateBatch | Refusal | None:
        """Validate and record a non-transactional batch. Reject it if its producer has an open transaction."""
        if self.in_transaction(producer_id):
            return _OLD_EPOCH if epoch < self.transactions[producer_id].epoch else _IN_TRANSACTION
        return self.admit(producer_id, epoch, sequence, delta, base_offset, timestamp)

    def admit_marker(self, producer_id: int, epoch: int, marker: EndTxnMarker) -> Refusal | int:
        """Validate and record a marker. Return a Refusal, or the first offset of its transaction.

        The offset is negative if no transaction was open.
        """
        known = self.transactions.get(producer_id)
        old = self._states.get(producer_id)
        if (known is not None and epoch < known.epoch) or (old is not None and epoch < old[0]):
            return _OLD_EPOCH
        if known is not None and marker.coordinator_epoch < known.coordinator_epoch:
            return _OLD_COORDINATOR
        self.undo.append((producer_id, old, known))
        return self.replay_txn_end(producer_id, epoch, marker)

    def stable(self, upto: int) -> int:
        """Return the last stable offset for the high watermark `upto`, and forget transactions that ended below it."""
        unstable = self.unstable
        while unstable:
            first = next(iter(unstable))
            end = unstable[first]
            if end == OPEN or end > upto:
                return min(first, upto)
            del unstable[first]
        return upto

    def first_open(self) -> int | None:
        """Return the first offset of the oldest open transaction, or None."""
        return next((first for first, end in self.unstable.items() if end == OPEN), None)

    def take_undo(self) -> list[ProducerUndo]:
        """Return and clear the undo entries. Call this when their batches are about to be written."""
        undo = self.undo
        self.undo = []
        return undo

    def allow_gaps(self, allowed: bool) -> None:
        """Set whether producers may skip sequence numbers."""
        self.gaps = allowed

    def roll_back(self, undo: list[ProducerUndo]) -> None:
        """Undo the batches of a failed write."""
        states = self._states
        taken_back: dict[int, tuple[int, int, int]] = {}
        self.rolled_back = taken_back
        for producer_id, old, transaction in reversed(undo):
            state = states.get(producer_id)
            if state is not None and state is not old and state[1][-1][0] >= 0:  # skip entries without a new sequence
                first, last, _, _ = state[1][-1]
                later = taken_back.get(producer_id)
                following = later[2] if later is not None and later[0] == state[0] else (last + 1) & SEQUENCE_MASK
                taken_back[producer_id] = state[0], first, following
            if old is None:
                states.pop(producer_id, None)
            else:
                states[producer_id] = old
            if not isinstance(transaction, bool):
                self._roll_back_transaction(producer_id, transaction)

    def _roll_back_transaction(self, producer_id: int, old: ProducerTxnState | None) -> None:
        """Restore a producer's transaction state to `old`, after a failed write."""
        now = self.transactions.pop(producer_id, None)  # `enter_epoch` may have removed it
        if old is not None:
            self.transactions[producer_id] = old
            if old.first_offset >= 0:
                self.unstable[old.first_offset] = OPEN
                return
        if now is not None:
            self.unstable.pop(now.first_offset, None)

    def before(self, offset: int) -> list[ProducerUndo]:
        """Return the undo entries that restore the producer state from before the batch at `offset`.

        The list has one entry, or none if that batch has not been recorded yet.
        """
        newest = self.undo[-1:]
        state = self._states.get(newest[0][0]) if newest else None
        return newest if state is not None and state[1][-1][2] == offset else []

    def remove_expired(self, now_ms: int, after_ms: int) -> int:
        """Forget producers that have been idle for at least `after_ms`, and return their number.

        Call this periodically. It checks once per `after_ms`, so a producer may stay for up to twice that time. A
        producer with an open transaction is kept.

        Idle time is not measured by record timestamps. Otherwise a producer that sends old timestamps would expire
        while it is active, and its retries would be stored twice.
        """
        if self._looked_ms is not None and now_ms - self._looked_ms < after_ms:
            return 0
        states = self._states
        before = self._newest
        newest = {producer_id: state[1][-1][2] for producer_id, state in states.items()}
        newest |= {id: ~known.timestamp for id, known in self.transactions.items() if id not in states}
        gone = [id for id, sign in newest.items() if before.get(id) == sign and not self.in_transaction(id)]
        for producer_id in gone:
            states.pop(producer_id, None)
            self.transactions.pop(producer_id, None)
            del newest[producer_id]
        self._newest = newest
        self._looked_ms = now_ms
        return len(gone)

    def in_transaction(self, producer_id: int) -> bool:
        known = self.transactions.get(producer_id)
        return known is not None and known.first_offset >= 0

    def clear(self) -> None:
        self._states.clear()
        self.undo.clear()
        self.transactions.clear()
        self.unstable.clear()

    def resume_in_epoch(self, leader_epoch: int) -> None:
        """Set the leader epoch of the last batch that this state includes. A snapshot does not store that epoch."""
        self._leader_epoch = leader_epoch

    def enter_epoch(self, leader_epoch: int) -> None:
        """Note the leader epoch of the next batch, and expire all producers if it has jumped by HISTORY_GAP or more.

        Such a jump marks a restore or the promotion of a mirror. Earlier batches may then come from another cluster,
        whose producer ids can equal those of new producers. The jump is visible in the log itself, so followers and
        recovery reach the same state as the leader.
        """
        if leader_epoch - self._leader_epoch >= HISTORY_GAP:
            self.expire_all()
        self._leader_epoch = leader_epoch

    def expire_all(self) -> None:
        """Expire all producers without an open transaction."""
        self._states = {id: state for id, state in self._states.items() if self.in_transaction(id)}
        self.transactions = {id: known for id, known in self.transactions.items() if known.first_offset >= 0}

    def encode_snapshot(self, undo: list[ProducerUndo] | None = None) -> bytes:
        """Encode the producer state as a snapshot. The batches in `undo` are left out."""
        states = self._states
        transactions = self.transactions
        if undo:
            earlier = ProducerStateManager()
            earlier._states, earlier.transactions = dict(states), dict(transactions)
            earlier.roll_back(undo)
            states = earlier._states
            transactions = earlier.transactions
        entries = [
            _ENTRY.pack(
                producer_id, epoch, last, offset + delta, delta, timestamp, known.coordinator_epoch, known.first_offset
            )
            for producer_id, (epoch, batches) in states.items()
            for known in (transactions.get(producer_id, _NO_TRANSACTION),)
            for first, last, offset, timestamp in batches
            for delta in ((last - first) & SEQUENCE_MASK,)
        ]
        entries += [
            _ENTRY.pack(
                producer_id, known.epoch, -1, -1, 0, known.timestamp, known.coordinator_epoch, known.first_offset
            )
            for producer_id, known in transactions.items()
            if producer_id not in states
        ]
        body = _COUNT.pack(len(entries)) + b"".join(entries)
        return _PRELUDE.pack(SNAPSHOT_VERSION, google_crc32c.value(body)) + body

    def load_snapshot(self, content: bytes) -> None:
        """Replace the state with a snapshot written by Moldau or Kafka. Raise CorruptData if it is invalid."""
        try:
            version, crc = _PRELUDE.unpack_from(content)
            (count,) = _COUNT.unpack_from(content, _PRELUDE.size)
        except struct.error as error:
            raise CorruptData("a producer snapshot is too short") from error
        body = content[_PRELUDE.size :]
        if version != SNAPSHOT_VERSION:
            raise CorruptData(f"a producer snapshot has version {version}; only {SNAPSHOT_VERSION} is known")
        if google_crc32c.value(body) != crc or len(body) != _COUNT.size + count * _ENTRY.size:
            raise CorruptData("a producer snapshot does not match its checksum")
        self.clear()
        for entry in _ENTRY.iter_unpack(body[_COUNT.size :]):
            producer_id, epoch, last, last_offset, delta, timestamp, coordinator_epoch, first_offset = entry
            if last_offset >= 0:
                first = (last - delta) & SEQUENCE_MASK
                self.replay(producer_id, epoch, first, delta, last_offset - delta, timestamp)
            if last_offset < 0 or coordinator_epoch >= 0 or first_offset >= 0:
                self.transactions[producer_id] = ProducerTxnState(epoch, coordinator_epoch, first_offset, timestamp)
        firsts = sorted(known.first_offset for known in self.transactions.values() if known.first_offset >= 0)
        self.unstable = dict.fromkeys(firsts, OPEN)
