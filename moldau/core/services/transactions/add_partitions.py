"""Asks the transaction coordinator to add partitions to a transaction.

The caller can also just verify that the partitions were added earlier. A local coordinator is called directly, and a
remote coordinator gets an AddPartitionsToTxn request.

A transaction stores only topic names, which are ambiguous if a topic was recreated. The request therefore also carries
topic ids. The coordinator rejects the request while the coordinator's metadata still has the old topic. Without this
check, the coordinator would send the transaction marker to the old topic, or drop the marker when it learns of the
deletion.

A coordinator that takes over later needs no check. In the metadata log, its election comes after the creation of the
new topic, so it already knows that topic.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from moldau.core.base.errors import ErrorCode
from moldau.core.base.ids import ZERO_UUID
from moldau.core.base.pending import Pending
from moldau.core.coordinators.runtime import CoordinatorReply
from moldau.core.coordinators.transaction.config import TRANSACTIONS_TOPIC
from moldau.core.coordinators.transaction.coordinator import TransactionCoordinator
from moldau.core.coordinators.transaction.state_machine import ProducerIdAndEpoch, TopicPartition
from moldau.core.log.producer_state.state_manager import ProducerStateManager, ProducerTxnState
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.net.node_client import RequestFailure
from moldau.core.protocol.messages.add_partitions_to_txn import (
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    AddPartitionsToTxnTopic,
    AddPartitionsToTxnTransaction,
)
from moldau.core.replication.replica_manager import ReplicaManager

PURPOSE = "transactions"  # names the connections to other brokers that this module uses
TIMEOUT_MS = 10_000

PartitionErrors = dict[TopicPartition, ErrorCode]


@dataclass(eq=False, repr=False, slots=True)
class AddPartitionsToTxnManager:
    """Reaches a transaction's coordinator on any broker, for Produce and TxnOffsetCommit.

    `own` is this broker's transaction coordinator.
    """

    own: TransactionCoordinator
    replicas: ReplicaManager
    image: Callable[[], MetadataImage]

    def add(
        self, name: str, caller: ProducerIdAndEpoch, partitions: frozenset[TopicPartition], version: int
    ) -> CoordinatorReply[ErrorCode] | CoordinatorReply[PartitionErrors]:
        """Add partitions to a transaction. The result is one error code for all, or one per partition."""
        broker = self._remote_coordinator(name)
        if broker is None:
            return self.own.add(name, caller, partitions, version)
        return self._ask(broker, name, caller, partitions, verify=False)

    def verify(
        self, name: str, caller: ProducerIdAndEpoch, partitions: frozenset[TopicPartition]
    ) -> CoordinatorReply[PartitionErrors]:
        """Ask the coordinator whether the partitions are in the transaction."""
        broker = self._remote_coordinator(name)
        if broker is None:
            return self.own.verify(name, caller, partitions)
        return self._ask(broker, name, caller, partitions, verify=True)

    def is_open(self, name: str, caller: ProducerIdAndEpoch, *partitions: TopicPartition) -> bool:
        """Return whether the transaction is still open and has these partitions.

        If the coordinator is on another broker, it is not asked, and the result is True. Callers must therefore also
        call `ended_since`, which checks the partition's own state.
        """
        return self._remote_coordinator(name) is not None or self.own.is_open(name, caller, *partitions)

    def verified_partitions(self, name: str, caller: ProducerIdAndEpoch) -> frozenset[TopicPartition]:
        """Return the partitions that `verify` would confirm without waiting. A remote coordinator has none."""
        return self.own.verified_partitions(name, caller) if self._remote_coordinator(name) is None else frozenset()

    def _remote_coordinator(self, name: str) -> int | None:
        """Return the id of the other broker that coordinates a transactional id.

        Return -1 if there is currently no coordinator, and None if this broker should handle the id itself.
        """
        if self.replicas.peers is None:
            return None
        partition = self.image().partition(TRANSACTIONS_TOPIC, self.own.partition_for(name))
        return None if partition is None or partition.leader == self.replicas.node_id else partition.leader

    def _ask(
        self, broker: int, name: str, caller: ProducerIdAndEpoch, partitions: frozenset[TopicPartition], *, verify: bool
    ) -> Pending[PartitionErrors | ErrorCode]:
        """Send AddPartitionsToTxn to a remote coordinator. With `verify`, it only checks the partitions."""
        topics: dict[str, AddPartitionsToTxnTopic] = {}
        known = self.image().topics_by_name
        for topic, index in sorted(partitions):
            if topic not in topics:
                topics[topic] = AddPartitionsToTxnTopic(topic, [], known[topic].id if topic in known else ZERO_UUID)
            topics[topic].partitions.append(index)
        transaction = AddPartitionsToTxnTransaction(
            name, caller.producer_id, caller.epoch, verify_only=verify, topics=list(topics.values())
        )
        result: Pending[PartitionErrors | ErrorCode] = Pending()

        def answered(outcome: AddPartitionsToTxnResponse | RequestFailure) -> None:
            if isinstance(outcome, RequestFailure):
                result.complete(ErrorCode.COORDINATOR_NOT_AVAILABLE)
            elif outcome.error_code:
                result.complete(ErrorCode(outcome.error_code))
            else:
                errors = dict.fromkeys(partitions, ErrorCode.COORDINATOR_NOT_AVAILABLE)
                for txn_result in outcome.results_by_transaction:
                    for topic in txn_result.topic_results:
                        for part in topic.results_by_partition:
                            errors[topic.name, part.partition_index] = ErrorCode(part.partition_error_code)
                result.complete(errors)

        peers = self.replicas.peers
        assert peers is not None
        peers.send(broker, PURPOSE, AddPartitionsToTxnRequest([transaction]), answered, TIMEOUT_MS)
        return result


def ended_since(producers: ProducerStateManager, caller: ProducerIdAndEpoch, known: ProducerTxnState | None) -> bool:
    """Return whether the producer's transaction has ended in this partition, compared with the earlier state `known`.

    Only producers that keep one epoch across transactions need this check. With KIP-890, the log rejects late batches.
    """
    now = producers.transactions.get(caller.producer_id)
    return now is not None and now is not known and now.first_offset < 0 and now.epoch == caller.epoch
