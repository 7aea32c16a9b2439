"""One shard of the transaction coordinator: the transactional ids of one partition of `__transaction_state`.

A shard turns requests and timers into records and replies, and replays records. A transaction ends in two steps. First,
`on_prepared` is called once its PREPARE record is committed. Then `completed` is called when all markers are written.
After loading, `on_prepared` is called again for each prepared transaction, so a marker may be written twice.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from enum import Enum
from functools import partial
from typing import Any, NamedTuple

from moldau.core.base.errors import CorruptData, ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.coordinators.batches import read
from moldau.core.coordinators.shard import ClockReading, CoordinatorRecord, CoordinatorResult, read_result
from moldau.core.coordinators.timers import CoordinatorTimers
from moldau.core.coordinators.transaction import state_machine
from moldau.core.coordinators.transaction.records import parse_key, parse_value, record
from moldau.core.coordinators.transaction.state_machine import (
    NO_ID,
    EndTxnResult,
    ProducerIdAndEpoch,
    TopicPartition,
    TransactionMetadata,
)
from moldau.core.coordinators.transaction.states import IDLE_STATES, PREPARED, TransactionState

log = logging.getLogger("moldau.transactions")

Waiter = Pending[Any]

# The expiry check runs in steps, so that it does not block the event loop. These are the number of ids per step, and
# the pause between steps.
IDS_CHECKED_AT_ONCE = 200
CHECK_PAUSE_MS = 5
# The maximum record size, which is Kafka's default max.message.bytes. One record lists all partitions of a transaction,
# so this limits their number.
RECORD_BYTES_MAX = 1_048_588

# An abort may need a new producer id. If no id can be allocated, the abort is retried after this time.
FRESH_ID_RETRY_MS = 1000

_EXPIRY = ""  # the key of the id expiry timer; no transactional id is empty


class RetryWith(Enum):
    """A reply that asks the coordinator to retry the request, and to supply something such as a new producer id."""

    FRESH_ID = "a producer id"


class PreparedTransaction(NamedTuple):
    """A transaction whose PREPARE record is committed, so its markers are due."""

    transactional_id: str
    producer_id: int
    epoch: int
    commit: bool
    partitions: frozenset[TopicPartition]
    version: int = 0  # the version of the transaction protocol


class TransactionShard:
    """Holds the transactions of one partition of `__transaction_state`, by transactional id.

    `abort_with_fresh_id` is called if aborting a timed-out transaction needs a new producer id. It must allocate one
    and call `abort`. `id_expires_ms` is how long an unused transactional id is kept.
    """

    def __init__(
        self,
        on_prepared: Callable[[PreparedTransaction], None],
        abort_with_fresh_id: Callable[[str, TransactionMetadata], None],
        id_expires_ms: int,
        check_ms: int,
    ) -> None:
        self.transactions: dict[str, TransactionMetadata] = {}
        self._on_prepared = on_prepared
        self._abort_with_fresh_id = abort_with_fresh_id
        self._id_expires_ms = id_expires_ms
        self._check_ms = check_ms  # how often to look for expired ids
        self._unchecked_ids: list[str] = []  # the ids left in the current expiry check
        self._timers: CoordinatorTimers[str] = CoordinatorTimers()
        # The metadata that is about to be appended. `replay` uses this object instead of decoding the record, because
        # the record omits some fields. The dictionary has at most one entry. If an append fails, the next change
        # replaces the leftover entry.
        self._decided: dict[str, TransactionMetadata] = {}

    # Requests

    def init(
        self, name: str, caller: ProducerIdAndEpoch, timeout_ms: int, fresh_id: int, waiter: Waiter, now: ClockReading
    ) -> CoordinatorResult:
        """Handle InitProducerId, and reply with a `ProducerIdAndEpoch`, an ErrorCode or `FRESH_ID`."""
        out = CoordinatorResult(only_records=True)
        old = self.transactions.get(name)
        if fresh_id == NO_ID and state_machine.needs_id(old, caller):
            out.reply(waiter, RetryWith.FRESH_ID)
            return out
        outcome = state_machine.init(old, caller, timeout_ms, fresh_id, now.wall_ms)
        if isinstance(outcome, TransactionMetadata):
            self._store(name, outcome, out)
            out.reply(waiter, ProducerIdAndEpoch(outcome.producer_id, outcome.epoch))
            return out
        out.reply(waiter, outcome)
        if outcome is ErrorCode.CONCURRENT_TRANSACTIONS and old is not None and old.state is TransactionState.ONGOING:
            self._store(name, state_machine.fence(old, now.wall_ms, fresh_id), out)
        return out

    def add(
        self,
        name: str,
        caller: ProducerIdAndEpoch,
        partitions: frozenset[TopicPartition],
        version: int,
        waiter: Waiter,
        now: ClockReading,
    ) -> CoordinatorResult:
        """Add partitions to a transaction, and reply with an ErrorCode."""
        out = CoordinatorResult(after_commit=True, only_records=True)
        old = self.transactions.get(name)
        outcome = state_machine.add(old, caller, partitions, version, now.wall_ms)
        if not isinstance(outcome, TransactionMetadata):
            return read_result(waiter, outcome)
        if outcome is not old:
            if not self._store(name, outcome, out):
                return read_result(waiter, ErrorCode.UNKNOWN_SERVER_ERROR)
            if old is None or old.state is not TransactionState.ONGOING:
                self._timers.set(name, now.monotonic_ms + outcome.timeout_ms)
        out.reply(waiter, ErrorCode.NONE)
        return out

    def verify(
        self, name: str, caller: ProducerIdAndEpoch, partitions: frozenset[TopicPartition], waiter: Waiter
    ) -> CoordinatorResult:
        """Check whether partitions are in the transaction, and reply with an ErrorCode for each."""
        return read_result(waiter, state_machine.verify(self.transactions.get(name), caller, partitions))

    def end(
        self,
        name: str,
        caller: ProducerIdAndEpoch,
        outcome: tuple[bool, int],
        fresh_id: int,
        waiter: Waiter,
        now: ClockReading,
    ) -> CoordinatorResult:
        """Handle EndTxn, and reply with the next `ProducerIdAndEpoch`, an ErrorCode or `FRESH_ID`.

        `outcome` is the pair (whether to commit, transaction version).
        """
        out = CoordinatorResult(after_commit=True, only_records=True)
        commit, version = outcome
        old = self.transactions.get(name)
        if fresh_id == NO_ID and state_machine.end_needs_id(old, caller, version):
            return read_result(waiter, RetryWith.FRESH_ID)
        ended = state_machine.end(old, caller, commit=commit, version=version, fresh_id=fresh_id, now_ms=now.wall_ms)
        if not isinstance(ended, EndTxnResult):
            return read_result(waiter, ended)
        if ended.transaction is not None:
            self._store(name, ended.transaction, out)
        out.reply(waiter, ended.caller)
        return out

    def completed(self, prepared: PreparedTransaction, now: ClockReading) -> CoordinatorResult:
        """Move a prepared transaction to its COMPLETE state, after all its markers are written."""
        out = CoordinatorResult()
        old = self.transactions.get(prepared.transactional_id)
        if old is not None and old.state in PREPARED and _prepared(prepared.transactional_id, old) == prepared:
            self._store(prepared.transactional_id, state_machine.completed(old, now.wall_ms), out)
        return out

    def describe(self, name: str, waiter: Waiter) -> CoordinatorResult:
        """Reply with the id's `TransactionMetadata`, or with TRANSACTIONAL_ID_NOT_FOUND."""
        return read_result(waiter, self.transactions.get(name, ErrorCode.TRANSACTIONAL_ID_NOT_FOUND))

    def list_all(self, waiter: Waiter) -> CoordinatorResult:
        """Reply with all transactions, by transactional id."""
        return read_result(waiter, dict(self.transactions))

    def _store(self, name: str, new: TransactionMetadata, out: CoordinatorResult) -> bool:
        """Add the record for a transaction's new metadata to `out`.

        Return False if an ongoing transaction has too many partitions for one record. The size is not checked in other
        states. A transaction that was accepted must be able to end, even if its PREPARE record is a few bytes longer.
        """
        entry = record(name, new)
        if new.state is TransactionState.ONGOING and len(entry.value or b"") > RECORD_BYTES_MAX:
            log.warning("transaction %s cannot have %d partitions: too many for one record", name, len(new.partitions))
            return False
        out.records.append(entry)
        self._decided = {name: new}
        if new.state in PREPARED:
            self._announce(_prepared(name, new), out)
        return True

    def _announce(self, prepared: PreparedTransaction, out: CoordinatorResult) -> None:
        """Arrange for a prepared transaction's markers to be sent once `out` is committed."""
        out.then.append(partial(self._on_prepared, prepared))

    # Time

    def next_deadline_ms(self) -> int | None:
        """Return the monotonic time at which the next timer is due."""
        return self._timers.next_deadline_ms()

    def expire(self, now: ClockReading) -> CoordinatorResult | None:
        """Run one due timer, which aborts a transaction or expires unused ids. Return None if none is due."""
        name = self._timers.pop_due(now.monotonic_ms)
        if name is None:
            return None
        out = CoordinatorResult()
        if name == _EXPIRY:
            self._expire_ids(now, out)
            return out
        old = self.transactions.get(name)
        if old is not None and old.state is TransactionState.ONGOING:
            log.info("transaction %s of producer %d took longer than %d ms", name, old.producer_id, old.timeout_ms)
            if old.epoch < state_machine.LAST_EPOCH:
                self._store(name, state_machine.fence(old, now.wall_ms), out)
            else:
                self._timers.set(name, now.monotonic_ms + FRESH_ID_RETRY_MS)
                out.after_commit = True
                out.then.append(partial(self._abort_with_fresh_id, name, old))
        return out

    def abort(self, name: str, late: TransactionMetadata, fresh_id: int, now: ClockReading) -> CoordinatorResult:
        """Abort a timed-out transaction, unless it has ended meanwhile. `late` is its metadata at the timeout."""
        out = CoordinatorResult()
        known = self.transactions.get(name)
        if known is not None and known.state is TransactionState.ONGOING and known.start_ms == late.start_ms:
            self._store(name, state_machine.fence(known, now.wall_ms, fresh_id), out)
        return out

    def purge(self, names: list[str], now: ClockReading) -> CoordinatorResult:
        """Delete the given transactional ids, at most IDS_CHECKED_AT_ONCE per call.

        An id with an open transaction is not deleted yet. Its transaction is made to time out, and a later call deletes
        the id.
        """
        out = CoordinatorResult()
        for name in names[:IDS_CHECKED_AT_ONCE]:
            state = self.transactions[name].state
            if state in IDLE_STATES:
                out.records.append(record(name, None))
            elif state is TransactionState.ONGOING:
                self._timers.set(name, now.monotonic_ms)
        return out

    def _expire_ids(self, now: ClockReading, out: CoordinatorResult) -> None:
        """Delete unused ids, a few at a time."""
        if not self._unchecked_ids:
            self._unchecked_ids = list(self.transactions)
        latest = now.wall_ms - self._id_expires_ms
        for name in self._unchecked_ids[-IDS_CHECKED_AT_ONCE:]:
            known = self.transactions.get(name)
            if known is not None and known.state in IDLE_STATES and known.update_ms <= latest:
                out.records.append(record(name, None))
        del self._unchecked_ids[-IDS_CHECKED_AT_ONCE:]
        self._timers.set(_EXPIRY, now.monotonic_ms + (CHECK_PAUSE_MS if self._unchecked_ids else self._check_ms))

    # The log

    def load(self, batch: bytes) -> int:
        """Replay one stored batch and return its record count. Unreadable data is logged and skipped."""
        try:
            contents = read(batch)
        except CorruptData as error:
            log.error("skipping an unreadable batch of __transaction_state: %s", error)
            return 0
        for pair in () if contents.is_control else contents.pairs:
            try:
                self.replay(CoordinatorRecord(*pair))
            except CorruptData as error:
                log.error("skipping an unreadable record of __transaction_state: %s", error)
        return len(contents.pairs)

    def replay(self, record: CoordinatorRecord) -> None:
        """Apply one record to the shard. Raise CorruptData if the record is damaged."""
        name = parse_key(record.key)
        if name is None:
            return
        if record.value is None:
            self.transactions.pop(name, None)
            return
        decided = self._decided.pop(name, None)
        self.transactions[name] = parse_value(record.value) if decided is None else decided

    def loaded(self, now: ClockReading) -> CoordinatorResult:
        """Resume after loading: resend the markers of prepared transactions, and start the timers."""
        out = CoordinatorResult(after_commit=True)
        self._timers.set(_EXPIRY, now.monotonic_ms + self._check_ms)
        for name, known in self.transactions.items():
            if known.state in PREPARED:
                self._announce(_prepared(name, known), out)
            elif known.state is TransactionState.ONGOING:
                # Never wait longer than the timeout. The start time may come from a broker whose clock was ahead.
                left_ms = min(max(0, known.start_ms + known.timeout_ms - now.wall_ms), known.timeout_ms)
                self._timers.set(name, now.monotonic_ms + left_ms)
        return out

    def unload(self) -> list[Waiter]:
        """Return an empty list, because requests never wait inside this shard."""
        return []


def _prepared(name: str, known: TransactionMetadata) -> PreparedTransaction:
    commit = known.state is TransactionState.PREPARE_COMMIT
    return PreparedTransaction(name, known.producer_id, known.epoch, commit, known.partitions, known.version)
