"""Verifies that a partition is part of a transaction before a transactional batch is appended to it.

Once a transaction is open in a partition's log, its batches are appended directly. The transaction's first batch must
wait for the coordinator. Up to Produce v11, the coordinator verifies that the partition is in the transaction. From v12
(KIP-890), it adds the partition. The batch is held until that result is committed, which guarantees that the
transaction's marker reaches the partition. Later batches of the same producer are held too, to keep their order.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.coordinators.pending_results import when_complete
from moldau.core.coordinators.runtime import UNAVAILABLE
from moldau.core.coordinators.transaction.coordinator import TransactionCoordinator
from moldau.core.coordinators.transaction.state_machine import TV2, ProducerIdAndEpoch, TopicPartition
from moldau.core.log.producer_state.state_manager import DuplicateBatch, ProducerTxnState
from moldau.core.protocol.batch import HEADER, HEADER_SIZE, TRANSACTIONAL
from moldau.core.replication.partition import Partition
from moldau.core.services.transactions.add_partitions import AddPartitionsToTxnManager, PartitionErrors, ended_since

ADDS_SINCE = 12
ABORTABLE_SINCE = 11
TOPIC_IDS_SINCE = 13

AnyTransactionCoordinator = TransactionCoordinator | AddPartitionsToTxnManager  # local only, or on any broker
AppendOutcome = int | DuplicateBatch | Refusal
AppendCallback = Callable[[AppendOutcome, bytes], None]  # receives a held batch's outcome, and the batch


class VerificationFailure(Refusal):
    """The coordinator rejected the batch; no append was attempted."""

    __slots__ = ()


NOT_ADDED = "Partition was not added to the transaction"

# Transient coordinator errors. Older clients may not retry them, but all clients retry NOT_ENOUGH_REPLICAS.
_TRANSIENT_ERRORS = UNAVAILABLE | {
    ErrorCode.CONCURRENT_TRANSACTIONS,
    ErrorCode.OPERATION_NOT_ATTEMPTED,  # the coordinator does not know another partition of the request yet
}


class _HeldBatch(msgspec.Struct):
    partition: Partition
    where: TopicPartition
    records: bytes
    sequence: int
    then: AppendCallback
    known: ProducerTxnState | None  # the producer's transaction state in the partition when the batch arrived


class PartitionVerifier:
    """Counts the batches that wait for the transaction coordinator, by partition and producer.

    `verifies` returns whether older clients' batches are verified (`transaction.partition.verification.enable`).
    """

    __slots__ = ("_held", "coordinator", "verifies")

    def __init__(self, coordinator: AnyTransactionCoordinator, verifies: Callable[[], bool]) -> None:
        self.coordinator = coordinator
        self.verifies = verifies
        self._held: dict[tuple[Partition, int], int] = {}

    def is_held(self, partition: Partition, producer_id: int) -> bool:
        return (partition, producer_id) in self._held

    def hold(self, partition: Partition, producer_id: int) -> None:
        key = partition, producer_id
        self._held[key] = self._held.get(key, 0) + 1

    def release(self, partition: Partition, producer_id: int) -> None:
        """Record that one of a producer's batches no longer waits for the transaction coordinator."""
        key = partition, producer_id
        left = self._held[key] - 1
        if left:
            self._held[key] = left
        else:
            del self._held[key]


class TransactionalAppend:
    """The appends of one transactional Produce request.

    Batches that need the coordinator's confirmation wait here. While `gathering` is true, they are collected for a
    single request to the coordinator. Afterwards, each batch gets its own request.
    """

    __slots__ = ("_admissions", "_gathered", "_name", "_verified", "_version", "gathering")

    def __init__(self, admissions: PartitionVerifier, name: str, version: int) -> None:
        self._admissions = admissions
        self._name = name
        self._version = version
        self._gathered: dict[tuple[int, int], list[_HeldBatch]] = {}  # by producer id and epoch
        self._verified: dict[tuple[int, int], frozenset[TopicPartition]] = {}  # by producer id and epoch
        self.gathering = True

    def append(self, partition: Partition, records: Any, then: AppendCallback) -> AppendOutcome | None:
        """Append a transactional batch, once its partition is known to be in the transaction.

        If the coordinator must confirm that first, the batch is held and None is returned. The callback `then` later
        receives the outcome.
        """
        log = partition.appends
        if len(records) < HEADER_SIZE:
            return log.append(records, partition.leader_epoch)
        _, _, _, _, _, attributes, _, _, _, producer_id, epoch, sequence, _ = HEADER.unpack_from(records)
        if not attributes & TRANSACTIONAL:
            return log.append(records, partition.leader_epoch)
        known = partition.log.producers.transactions.get(producer_id)
        is_open = known is not None and known.first_offset >= 0 and known.epoch == epoch
        passes = is_open or (self._version < ADDS_SINCE and self._is_verified(partition, (producer_id, epoch)))
        if passes and not self._admissions.is_held(partition, producer_id):
            return log.append(records, partition.leader_epoch, transactional=True)
        self._admissions.hold(partition, producer_id)
        kept = records if isinstance(records, bytes) else bytes(records)
        held = _HeldBatch(partition, (partition.topic, partition.index), kept, sequence, then, known)
        self._gathered.setdefault((producer_id, epoch), []).append(held)
        if not self.gathering:
            self.ask()
        return None

    def _is_verified(self, partition: Partition, producer: tuple[int, int]) -> bool:
        """Return whether the partition is already known to be in the transaction, or verification is turned off."""
        if self.gathering:  # after the request's handler has returned, the transaction may end at any time
            verified = self._verified.get(producer)
            if verified is None:
                verified = self._admissions.coordinator.verified_partitions(self._name, ProducerIdAndEpoch(*producer))
                self._verified[producer] = verified
            if (partition.topic, partition.index) in verified:
                return True
        return not self._admissions.verifies()

    def ask(self) -> None:
        """Ask the coordinator to verify or add the partitions of the batches that are waiting for it."""
        self.gathering = False
        gathered = self._gathered
        self._gathered = {}
        coordinator = self._admissions.coordinator
        for producer, held in gathered.items():
            caller = ProducerIdAndEpoch(*producer)
            partitions = frozenset([batch.where for batch in held])
            answered = partial(self._answered, caller, partitions, held)
            if self._version >= ADDS_SINCE:
                when_complete(coordinator.add(self._name, caller, partitions, TV2), answered)
            else:
                when_complete(coordinator.verify(self._name, caller, partitions), answered)

    def _answered(
        self,
        caller: ProducerIdAndEpoch,
        partitions: frozenset[TopicPartition],
        held: list[_HeldBatch],
        answer: ErrorCode | PartitionErrors,
    ) -> None:
        """Append or reject each held batch according to the coordinator's response, and report the outcome."""
        all_open = self._admissions.coordinator.is_open(self._name, caller, *partitions)
        for batch in held:
            partition = batch.partition
            records = batch.records
            self._admissions.release(partition, caller.producer_id)
            outcome = self._outcome(caller, batch, answer, all_open=all_open)
            if isinstance(outcome, Refusal) and partition.refused is not None:
                topic = self._key_of(partition)
                producers = partition.log.producers
                partition.refused.note(topic, partition.index, records, outcome.code, producers)
            batch.then(outcome, records)

    def _outcome(
        self, caller: ProducerIdAndEpoch, held: _HeldBatch, answer: ErrorCode | PartitionErrors, *, all_open: bool
    ) -> AppendOutcome:
        """Append a held batch if the coordinator accepted it and it is still valid, or return the error."""
        partition = held.partition
        records = held.records
        where = held.where
        producers = partition.log.producers
        refused = partition.refused
        error = answer[where] if isinstance(answer, dict) else answer
        if not error and not (all_open or self._admissions.coordinator.is_open(self._name, caller, where)):
            error = ErrorCode.CONCURRENT_TRANSACTIONS  # the transaction ended while this batch waited
        elif self._version < ADDS_SINCE and ended_since(producers, caller, held.known):
            error = ErrorCode.CONCURRENT_TRANSACTIONS
        if partition.closed:  # leadership moved, and the log now follows the new leader
            return Refusal(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        if error:
            return self.refusal(error)
        # An earlier batch may have been rejected while this one waited.
        if refused and (early := refused.problem(self._key_of(partition), partition.index, records, producers)):
            return early
        # With KIP-890, each transaction has its own epoch, so an unknown producer must start at sequence 0.
        if self._version >= ADDS_SINCE and held.sequence and producers.state(caller.producer_id) is None:
            return Refusal(ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER)
        return partition.appends.append(records, partition.leader_epoch, transactional=True)

    def _key_of(self, partition: Partition) -> str | bytes:
        """Return the topic's name or id, whichever this Produce version uses."""
        return partition.topic if self._version < TOPIC_IDS_SINCE else partition.topic_id

    def refusal(self, error: ErrorCode) -> VerificationFailure:
        """Translate a coordinator error into the error for the producer."""
        if error is ErrorCode.CONCURRENT_TRANSACTIONS and self._version >= ADDS_SINCE:
            # KIP-890 clients expect this error while their previous transaction completes.
            return VerificationFailure(error)
        if error in _TRANSIENT_ERRORS:
            return VerificationFailure(
                ErrorCode.NOT_ENOUGH_REPLICAS,
                f"Unable to verify the partition has been added to the transaction. Underlying error: {error.name}",
            )
        if error is ErrorCode.PRODUCER_FENCED:
            return VerificationFailure(ErrorCode.INVALID_PRODUCER_EPOCH)
        if error is ErrorCode.TRANSACTION_ABORTABLE and self._version < ABORTABLE_SINCE:
            return VerificationFailure(ErrorCode.INVALID_TXN_STATE, NOT_ADDED)
        return VerificationFailure(error)
