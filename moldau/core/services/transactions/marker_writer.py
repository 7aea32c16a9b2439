"""Writes transaction markers to partitions: locally, or by WriteTxnMarkers to the leader.

One request per broker is in flight at a time; markers that arrive meanwhile are batched into the next.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from moldau.core.base.clock import Clock
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.base.ids import ZERO_UUID
from moldau.core.base.pending import Pending, completed
from moldau.core.coordinators.group.config import OFFSETS_TOPIC
from moldau.core.coordinators.group.coordinator import GroupCoordinator
from moldau.core.coordinators.pending_results import when_complete
from moldau.core.coordinators.runtime import UNAVAILABLE
from moldau.core.coordinators.transaction.markers import MarkerOrder, TxnMarker
from moldau.core.coordinators.transaction.state_machine import EPOCH_MAX, TV2, TopicPartition
from moldau.core.log.producer_state.transactions import build_marker
from moldau.core.metadata.image.metadata_image import NO_LEADER, MetadataImage
from moldau.core.net.node_client import RequestFailure
from moldau.core.protocol.messages.write_txn_markers import (
    WritableTxnMarker,
    WritableTxnMarkerTopic,
    WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
)
from moldau.core.replication.partition import NEVER_MS
from moldau.core.replication.replica_manager import ReplicaManager

PURPOSE = "transaction-markers"  # names the connections to other brokers that this module uses
TIMEOUT_MS = 10_000
POSTPONED_MIN = 32  # postponing fewer markers is not worth the additional sync


class _LocalMarker(Pending[ErrorCode]):
    """The result of a marker that waits for its partition's high watermark. It implements `OffsetWaiter`."""

    __slots__ = ()
    deadline_ms = NEVER_MS

    def settled(self, part: None, code: ErrorCode) -> None:  # noqa: ARG002 - required by the protocol
        self.complete(code)


class _RemoteMarker(NamedTuple):
    """A marker for a partition that another broker leads."""

    where: TopicPartition
    topic_id: bytes
    marker: TxnMarker
    written: Pending[ErrorCode]


class TxnMarkerWriter:
    """Writes commit and abort markers to partitions on any broker. `image` returns the committed metadata."""

    __slots__ = ("_batch", "_call_soon", "_clock", "_groups", "_image", "_marker", "_replicas", "_sending", "_waiting")

    def __init__(
        self,
        replicas: ReplicaManager,
        groups: GroupCoordinator,
        clock: Clock,
        image: Callable[[], MetadataImage],
        call_soon: Callable[[Callable[[], None]], object],
    ) -> None:
        self._replicas = replicas
        self._image = image
        self._groups = groups
        self._clock = clock
        self._call_soon = call_soon
        self._waiting: dict[int, list[_RemoteMarker]] = {}  # by destination broker
        self._sending: set[int] = set()
        # The latest marker and its encoded form, which all partitions of a transaction share.
        self._marker: TxnMarker | None = None
        self._batch = b""

    @property
    def order(self) -> MarkerOrder:
        """The order in which the coordinator should write a transaction's markers."""
        return MarkerOrder(self._unread_partitions, self._call_soon)

    def _unread_partitions(self, partitions: frozenset[TopicPartition]) -> list[TopicPartition]:
        """Return the local partitions without a waiting consumer, if they are many and another partition has one."""
        unread = []
        has_consumer = False
        for where in partitions:
            partition = self._replicas.get(*where)
            if partition is None or partition.internal:
                continue
            if partition.fetch_waiters:
                has_consumer = True
            else:
                unread.append(where)
        return unread if has_consumer and len(unread) >= POSTPONED_MIN else []

    def write(self, where: TopicPartition, marker: TxnMarker) -> Pending[ErrorCode]:
        """Write a marker to a partition on any broker. The result is NONE once the marker is committed."""
        if self._replicas.peers is None:
            return self.write_local(where, marker)
        image = self._image()
        partition = image.partition(*where)
        if partition is None or partition.leader in (NO_LEADER, self._replicas.node_id):
            return self.write_local(where, marker)
        sent = _RemoteMarker(where, image.topics_by_name[where[0]].id, marker, Pending())
        waiting = self._waiting.setdefault(partition.leader, [])
        waiting.append(sent)
        if len(waiting) == 1:  # send later, so that the transaction's other markers share the request and its sync
            self._call_soon(partial(self._send, partition.leader))
        return sent.written

    def _send(self, broker: int) -> None:
        """Send a broker's queued markers in one request, unless a request to it is already in flight."""
        peers = self._replicas.peers
        waiting = self._waiting.get(broker)
        if peers is None or not waiting or broker in self._sending:
            return
        del self._waiting[broker]
        self._sending.add(broker)
        request = WriteTxnMarkersRequest([_to_request_marker(queued) for queued in waiting])

        def answered(outcome: WriteTxnMarkersResponse | RequestFailure) -> None:
            """Report the result of each transaction marker that was sent, then send the broker's next markers."""
            self._sending.discard(broker)
            errors = {} if isinstance(outcome, RequestFailure) else _errors(outcome)
            for where, _, marker, written in waiting:
                # A missing result becomes an error that the coordinator retries. The producer's next transaction waits
                # until the marker is written.
                error = errors.get((marker.producer_id, where), ErrorCode.NOT_LEADER_OR_FOLLOWER)
                # Apache Kafka also reports a partition as unknown just before it starts to host it. So retry, and let
                # our own metadata decide whether the partition exists.
                unknown = error is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
                written.complete(ErrorCode.NOT_LEADER_OR_FOLLOWER if unknown else error)
            self._send(broker)

        peers.send(broker, PURPOSE, request, answered, TIMEOUT_MS)

    def write_local(self, where: TopicPartition, marker: TxnMarker, topic_id: bytes = ZERO_UUID) -> Pending[ErrorCode]:
        """Write a marker to a partition that this broker leads. `topic_id` is from a remote coordinator's metadata."""
        topic, index = where
        partition = self._replicas.get(topic, index)
        if partition is None or partition.closed:
            # The coordinator may finish loading before this partition has a leader. So ask the metadata whether the
            # partition exists.
            exists = self._image().partition(topic, index) is not None
            return completed(ErrorCode.NOT_LEADER_OR_FOLLOWER if exists else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
        if topic_id not in (partition.topic_id, ZERO_UUID):
            # The topic was recreated, and one of the two brokers does not know yet. The coordinator retries.
            return completed(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        if partition.log.config.mirror:
            return completed(ErrorCode.NONE)  # only the markers from the mirror's source end transactions in this log
        known = partition.log.producers.transactions.get(marker.producer_id) if marker.version >= TV2 else None
        if known is not None and known.first_offset >= 0 and marker.epoch <= known.epoch < EPOCH_MAX:
            # With KIP-890, a marker has a higher epoch than its transaction, unless the epoch is at its maximum. This
            # marker's epoch is not higher, so it belongs to an earlier transaction.
            return completed(ErrorCode.INVALID_PRODUCER_EPOCH)
        if marker is not self._marker:
            producer = (marker.producer_id, marker.epoch)
            self._batch = build_marker(producer, marker.coordinator_epoch, self._clock.wall_ms(), commit=marker.commit)
            self._marker = marker
        batch = self._batch
        written = _LocalMarker()
        if topic == OFFSETS_TOPIC:
            answer = self._groups.end_transaction(index, batch)  # the group coordinator must see the outcome
            when_complete(answer, lambda error: written.complete(_as_partition_error(error)))
            return written
        try:
            partition.append(batch)
        except KafkaError as error:
            written.complete(error.code)
        else:
            partition.wait_committed(partition.log.end_offset, written, None)
        return written


def _as_partition_error(error: ErrorCode) -> ErrorCode:
    """Convert an error of the group coordinator into the corresponding error of a partition.

    Apache Kafka does not retry a transaction marker after a coordinator error.
    """
    return ErrorCode.NOT_LEADER_OR_FOLLOWER if error in UNAVAILABLE else error


def _to_request_marker(queued: _RemoteMarker) -> WritableTxnMarker:
    (topic, index), topic_id, marker, _ = queued
    topics = [WritableTxnMarkerTopic(topic, [index], topic_id)]
    return WritableTxnMarker(
        marker.producer_id, marker.epoch, marker.commit, topics, marker.coordinator_epoch, marker.version
    )


def _errors(response: WriteTxnMarkersResponse) -> dict[tuple[int, TopicPartition], ErrorCode]:
    """Return each marker's error code, by producer id and partition."""
    return {
        (marker.producer_id, (topic.name, part.partition_index)): ErrorCode(part.error_code)
        for marker in response.markers
        for topic in marker.topics
        for part in topic.partitions
    }
