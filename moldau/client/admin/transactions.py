"""List, describe and abort transactions. Rejections are raised as KafkaError.

A transaction is hanging (KIP-664) if it is open in a partition but unknown to its coordinator. It blocks read_committed
consumers forever.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from moldau.client.admin.configs import mirrored_among
from moldau.client.admin.propagation import read_until
from moldau.client.config import Connection
from moldau.client.errors import NotFound, checked, raise_for_error
from moldau.client.model import PartitionKey
from moldau.client.net.broker_connection import BrokerConnection
from moldau.client.net.broker_pool import TRANSACTION_KEY, BrokerPool, find_coordinator
from moldau.client.producer.transaction_steps import NOT_APPLIED
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.protocol.messages.describe_producers import (
    DescribeProducersRequest,
    DescribeProducersResponse,
    TopicRequest,
)
from moldau.core.protocol.messages.describe_transactions import (
    DescribeTransactionsRequest,
    DescribeTransactionsResponse,
)
from moldau.core.protocol.messages.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from moldau.core.protocol.messages.list_transactions import ListTransactionsRequest, ListTransactionsResponse
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataResponse
from moldau.core.protocol.messages.write_txn_markers import (
    WritableTxnMarker,
    WritableTxnMarkerTopic,
    WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
)

ENDED_BY_COORDINATOR = ("Ongoing", "PrepareCommit", "PrepareAbort")

# A transaction that is older than this is hanging, or is about to be aborted. The value is Kafka's default
# transaction.max.timeout.ms.
HANGING_MS = 900_000


@dataclass(frozen=True, slots=True)
class TransactionListing:
    """A transactional id, and the broker that coordinates it."""

    transactional_id: str
    state: str
    producer_id: int
    coordinator: int


@dataclass(frozen=True, slots=True)
class TransactionDescription:
    """A transaction as its coordinator sees it. `started_ms` is -1 if no transaction is open."""

    transactional_id: str
    producer_id: int
    epoch: int
    state: str
    timeout_ms: int
    started_ms: int
    coordinator: int
    partitions: tuple[PartitionKey, ...]


@dataclass(frozen=True, slots=True)
class OpenTransaction:
    """An open transaction in one partition, as the leader sees it."""

    partition: PartitionKey
    leader: int
    start_offset: int
    producer_id: int
    epoch: int
    coordinator_epoch: int
    last_ms: int


def transactions(connection: Connection, states: Sequence[str] = (), longer_ms: int = -1) -> list[TransactionListing]:
    """Return all transactional ids, optionally filtered by state and by minimum duration."""
    with BrokerPool(connection) as brokers:
        return _list(brokers, ListTransactionsRequest(list(states), duration_filter=longer_ms))


def producer_states(brokers: BrokerPool, producer_ids: Sequence[int]) -> dict[int, str]:
    """Return the state of each producer's transaction. Leave out the transactions that the user may not describe."""
    request = ListTransactionsRequest(producer_id_filters=list(producer_ids))
    return {listing.producer_id: listing.state for listing in _list(brokers, request)}


def _list(brokers: BrokerPool, request: ListTransactionsRequest) -> list[TransactionListing]:
    """Send a ListTransactions request to every broker, and combine the results."""
    listings: list[TransactionListing] = []
    requests = dict.fromkeys(sorted(brokers.nodes()), request)
    for node_id, response in brokers.ask_nodes(requests, ListTransactionsResponse, strict=True).items():
        if checked(response).unknown_state_filters:
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"no such state: {', '.join(response.unknown_state_filters)}")
        listings += [
            TransactionListing(state.transactional_id, state.transaction_state, state.producer_id, node_id)
            for state in response.transaction_states
        ]
    return listings


def transaction(connection: Connection, transactional_id: str) -> TransactionDescription:
    """Describe the transaction of a transactional id. Raise NotFound if the id does not exist."""
    with BrokerPool(connection) as brokers:
        return _describe(brokers, transactional_id)


def _describe(brokers: BrokerPool, transactional_id: str) -> TransactionDescription:
    node_id = coordinator(brokers, transactional_id)
    request = DescribeTransactionsRequest([transactional_id])
    (state,) = brokers.node(node_id).ask(request, DescribeTransactionsResponse).transaction_states
    if state.error_code == ErrorCode.TRANSACTIONAL_ID_NOT_FOUND:
        raise NotFound(f"transactional id {transactional_id} does not exist")
    raise_for_error(state.error_code)
    return TransactionDescription(
        transactional_id,
        state.producer_id,
        state.producer_epoch,
        state.transaction_state,
        state.transaction_timeout_ms,
        state.transaction_start_time_ms,
        coordinator=node_id,
        partitions=tuple(sorted((topic.topic, index) for topic in state.topics for index in topic.partitions)),
    )


def coordinator(brokers: BrokerPool, transactional_id: str) -> int:
    """Return the id of the broker that coordinates a transactional id. Raise KafkaError if the lookup fails."""
    return checked(find_coordinator(brokers, TRANSACTION_KEY, transactional_id)).node_id


def find_hanging(connection: Connection, older_ms: int) -> list[OpenTransaction]:
    """Return the hanging transactions that have written nothing for `older_ms`.

    Mirrored topics are skipped, because the coordinators of their transactions are at the source.
    """
    latest_ms = time.time_ns() // 1_000_000 - older_ms
    with BrokerPool(connection) as brokers:
        idle = [txn for txn in _open_transactions(brokers) if txn.last_ms <= latest_ms]
        mirrored = mirrored_among(brokers, {txn.partition[0] for txn in idle})
        return _without_coordinator(brokers, [txn for txn in idle if txn.partition[0] not in mirrored])


def _without_coordinator(brokers: BrokerPool, candidates: Sequence[OpenTransaction]) -> list[OpenTransaction]:
    """Return the open transactions that no coordinator is going to end."""
    if not candidates:
        return []
    ids = sorted({txn.producer_id for txn in candidates})
    names = {
        listing.producer_id: listing.transactional_id
        for listing in _list(brokers, ListTransactionsRequest(producer_id_filters=ids))
    }
    return [txn for txn in candidates if not _is_known(brokers, names.get(txn.producer_id), txn.partition)]


def _is_known(brokers: BrokerPool, name: str | None, partition: PartitionKey) -> bool:
    """Return whether the coordinator of the transactional id `name` will end a transaction in `partition`."""
    if name is None:
        return False
    known = _describe(brokers, name)
    return known.state in ENDED_BY_COORDINATOR and partition in known.partitions


def _open_transactions(brokers: BrokerPool) -> Iterator[OpenTransaction]:
    """Yield the open transactions of all partitions, as their leaders report them."""
    by_leader: dict[int, dict[str, list[int]]] = {}
    for topic in brokers.any.ask(MetadataRequest(topics=None), MetadataResponse).topics:
        for part in topic.partitions:
            if topic.name is not None and part.leader_id >= 0:
                by_leader.setdefault(part.leader_id, {}).setdefault(topic.name, []).append(part.partition_index)
    for leader, topics in sorted(by_leader.items()):
        yield from _open_on(brokers.node(leader), leader, topics)


def _open_on(link: BrokerConnection, leader: int, topics: dict[str, list[int]]) -> Iterator[OpenTransaction]:
    """Yield the open transactions in the given partitions of one leader."""
    request = DescribeProducersRequest([TopicRequest(name, indexes) for name, indexes in topics.items()])
    for topic in link.ask(request, DescribeProducersResponse).topics:
        for part in topic.partitions:
            for producer in part.active_producers:
                if producer.current_txn_start_offset >= 0:
                    yield OpenTransaction(
                        (topic.name, part.partition_index),
                        leader,
                        producer.current_txn_start_offset,
                        producer.producer_id,
                        producer.producer_epoch,
                        max(0, producer.coordinator_epoch),
                        producer.last_timestamp,
                    )


def abort_hanging(connection: Connection, partition: PartitionKey, start_offset: int) -> OpenTransaction:
    """Abort and return the hanging transaction that starts at an offset of a partition.

    Raise NotFound if no open transaction starts there. Raise KafkaError if the coordinator still knows the transaction.
    Aborting such a transaction in one partition would be unsafe, because its producer could still commit it in the
    others.
    """
    with BrokerPool(connection) as brokers:
        wanted = partition, start_offset
        target = next((txn for txn in _open_transactions(brokers) if (txn.partition, txn.start_offset) == wanted), None)
        if target is None:
            raise NotFound(f"no open transaction in {partition[0]}-{partition[1]} starts at offset {start_offset}")
        if mirrored_among(brokers, [partition[0]]):
            text = f"topic {partition[0]} is mirrored: abort the transaction at the source, or promote with --force"
            raise KafkaError(ErrorCode.POLICY_VIOLATION, text)
        if not _without_coordinator(brokers, [target]):
            raise KafkaError(
                ErrorCode.INVALID_TXN_STATE, "the transaction is not hanging: abort it by its transactional id"
            )
        marker_topics = [WritableTxnMarkerTopic(partition[0], [partition[1]])]
        marker = WritableTxnMarker(target.producer_id, target.epoch, False, marker_topics, target.coordinator_epoch)
        response = brokers.node(target.leader).ask(WriteTxnMarkersRequest([marker]), WriteTxnMarkersResponse)
    for result in response.markers:
        for topic in result.topics:
            for part in topic.partitions:
                raise_for_error(part.error_code)
    return target


def fence(connection: Connection, transactional_id: str) -> None:
    """Fence the producer of a transactional id, which aborts its open transaction.

    Raise NotFound if the id does not exist.
    """
    with BrokerPool(connection) as brokers:
        current = _describe(brokers, transactional_id)
        request = InitProducerIdRequest(transactional_id, current.timeout_ms)
        # Retry, because the coordinator rejects the request while it is still aborting the open transaction.
        response = read_until(
            lambda: brokers.node(current.coordinator).ask(request, InitProducerIdResponse),
            lambda response: response.error_code not in NOT_APPLIED,
            connection.timeout_s,
        )
    raise_for_error(response.error_code)
