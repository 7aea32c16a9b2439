"""Writes the records of a librdkafka producer's transaction with our own codec, in one Produce request per broker.

librdkafka sends one request per partition, which is most of the cost of a small transaction. But only librdkafka can
commit a consumer's offsets, because the group metadata is opaque. So both clients use the same producer id and epoch.
This one adds the partitions and writes the records. librdkafka adds the offsets and ends the transaction.

The clients do not share sequence numbers, so only one of them may write to a partition in an epoch.
"""

from __future__ import annotations

import math
import random
import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from contextlib import suppress
from functools import partial
from typing import Any

from moldau.client.config import Connection
from moldau.client.errors import LoginFailed, Unreachable, checked, raise_for_error
from moldau.client.model import Address, PartitionKey
from moldau.client.net.authentication import CONNECTION_SETTINGS, can_log_in
from moldau.client.net.broker_connection import BrokerConnection
from moldau.client.net.broker_pool import TRANSACTION_KEY, BrokerPool, find_coordinator
from moldau.client.net.client_protocol import PendingResponse
from moldau.client.net.leader_cache import LeaderCache
from moldau.client.producer.open_batch import OutgoingBatch, RecordTuple, transactional_batch
from moldau.client.producer.transaction_steps import NOT_APPLIED, TransactionSteps, add_partitions_error
from moldau.core.base.backoff import doubling_pauses
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.protocol.messages.describe_transactions import (
    DescribeTransactionsRequest,
    DescribeTransactionsResponse,
    TransactionState,
)
from moldau.core.protocol.messages.produce import PartitionProduceData, ProduceResponse, TopicProduceData
from moldau.core.protocol.partitioner import cached_partition_of

Batches = Mapping[PartitionKey, Sequence[OutgoingBatch]]
_Queues = deque[tuple[PartitionKey, Sequence[OutgoingBatch]]]  # each partition's batches that are not encoded yet

_FIRST_WAIT_S = 0.002
_LONGEST_WAIT_S = 0.2
_METADATA_MAX_AGE_S = 300.0  # after this time, look for added partitions
_ROUND_BYTES = 16 << 20  # A round of requests gets no further batch at this size.
_ENDING_STATES = ("PrepareCommit", "PrepareAbort")

# The settings that are applied here or by the caller, or that do not affect how records are written.
_SETTINGS = CONNECTION_SETTINGS | {
    "batch.size",
    "compression.type",
    "linger.ms",
    "message.max.bytes",
    "transaction.timeout.ms",
    "auto.offset.reset",
    "client.rack",
    "heartbeat.interval.ms",
    "max.poll.interval.ms",
    "session.timeout.ms",
    "partition.assignment.strategy",
}
_SETTING_PREFIXES = ("fetch.", "group.", "reconnect.", "sasl.oauthbearer.")


def supports_settings(settings: Mapping[str, Any]) -> bool:
    """Return whether `DirectProducer` supports all of these librdkafka settings."""
    return all(name in _SETTINGS or name.startswith(_SETTING_PREFIXES) for name in settings) and can_log_in(settings)


def compression_of(settings: Mapping[str, Any]) -> str:
    """Return the name of the codec that these librdkafka settings choose. The default is lz4."""
    return str(settings.get("compression.type", "lz4")).lower()


class DirectProducer:
    """Writes batches into each transaction of one producer epoch. It blocks, and is not thread-safe.

    Call `open` once, then `partition` and `write` for each transaction. The last two retry transient errors for the
    connection's timeout. Every call may raise MoldauError or OSError. After that, only `close` may be called.
    """

    def __init__(self, connection: Connection, transactional_id: str, group: str) -> None:
        self._connection = connection
        self._group = group
        self._timeout_ms = int(connection.timeout_s * 1000)
        self._steps = TransactionSteps(transactional_id, self._timeout_ms)
        self._compression = compression_of(connection.settings)
        self._leaders = LeaderCache(connection)
        self._refreshed_s = -math.inf
        self._coordinator: Address | None = None
        self._is_epoch_confirmed = False
        self._round: dict[PartitionKey, OutgoingBatch] = {}  # the batches that are being written
        self._unacknowledged: dict[PartitionKey, bytes] = {}
        # Whether a batch may still reach a broker. The transaction must then be aborted by a new epoch, and not by
        # EndTxn. A batch that arrives after the abort marker could leave a hanging transaction.
        self.may_be_writing = False

    def open(self, topics: Iterable[str]) -> None:
        """Look up the current producer id and epoch, and connect to the leaders of these topics."""
        state = self._describe()
        self._steps.producer_id = state.producer_id
        self._steps.epoch = state.producer_epoch
        self._refresh(topics)
        for topic in self._leaders.partitions:
            for leader in self._leaders.all(topic):
                self._leaders.link(leader.address)

    def await_markers(self) -> None:
        """Wait until the last transaction of the transactional id has all its markers. This does not need `open`."""

        def check() -> None:
            if self._describe().transaction_state in _ENDING_STATES:
                raise KafkaError(ErrorCode.CONCURRENT_TRANSACTIONS)

        self._with_retries(check)

    def partition_counts(self, topics: Set[str]) -> Mapping[str, int] | None:
        """Return the number of partitions of at least these topics, or None if one of them is unknown."""
        counts = self._leaders.partitions
        if time.monotonic() - self._refreshed_s > _METADATA_MAX_AGE_S:
            counts.clear()
        if not topics <= counts.keys():
            self._with_retries(partial(self._refresh, topics | counts.keys()))
        return counts if all(map(counts.get, topics)) else None

    def partition(self, records: Sequence[RecordTuple], others: Batches) -> Batches | None:
        """Group records into one batch per partition, as the Java producer does, and add the batches of other topics.

        Return None if a topic or partition is unknown.
        """
        counts = self.partition_counts({record[0] for record in records} | {topic for topic, _ in others})
        if counts is None or any(partition >= counts[topic] for topic, partition in others):
            return None
        grouped: dict[PartitionKey, list[RecordTuple]] = defaultdict(list)
        keyless: dict[str, int] = {}
        for record in records:
            topic, key, _, _, partition, _, _ = record
            if partition >= counts[topic]:
                return None
            if partition < 0 and key is not None:
                partition = cached_partition_of(key, counts[topic]) if counts[topic] > 1 else 0
            elif partition < 0:
                if topic not in keyless:
                    keyless[topic] = self._any_partition(topic)
                partition = keyless[topic]
            grouped[topic, partition].append(record)
        return {**{key: [batch] for key, batch in grouped.items()}, **others}

    def write(self, records: Batches, send_offsets: Callable[[], None]) -> None:
        """Write a transaction's records, and pass their offsets to their callbacks.

        `send_offsets` must add offsets to the transaction with librdkafka. It usually runs while the brokers work.
        """
        if self._is_epoch_confirmed:
            self._write(records, send_offsets)
            return
        # `open` may have seen the epoch of a newer producer. librdkafka is fenced in that case, so it goes first.
        send_offsets()
        self._is_epoch_confirmed = True
        self._write(records, lambda: None)

    def close(self) -> None:
        self._leaders.close()

    def _write(self, batches: Batches, meanwhile: Callable[[], None]) -> None:
        """Add the partitions and write their batches in rounds, because a request has only one batch per partition."""
        waiting = deque(batches.items())
        self._with_retries(partial(self._add_partitions, batches, waiting))
        while waiting:
            self._write_round(lambda: None)
            self._encode(waiting)
        self._write_round(meanwhile)

    def _write_round(self, meanwhile: Callable[[], None]) -> None:
        """Write the encoded batches, and call `meanwhile` while they are in flight."""
        self.may_be_writing = True
        in_flight = self._send_batches()
        try:
            meanwhile()
        finally:
            self._receive(in_flight)
            if self._unacknowledged:
                self._with_retries(self._resend)
            self.may_be_writing = False

    def _add_partitions(self, batches: Batches, waiting: _Queues) -> None:
        """Add the partitions to the transaction, and encode the first round while the coordinator works."""
        link = self._coordinator_link()
        partitions_request, partitions_response, partitions_version = self._steps.add_partitions(batches)
        # Adding the group now shares a sync. librdkafka adds it again, which needs no sync, and reports any error.
        group_request, group_response, group_version = self._steps.add_offsets(self._group)
        first, second = link.send_together([(partitions_request, partitions_version), (group_request, group_version)])
        if not self._unacknowledged:
            self._encode(waiting)
        response = link.receive(first, partitions_response)
        link.receive(second, group_response)
        raise_for_error(add_partitions_error(response), resource="adding partitions to the transaction")

    def _encode(self, waiting: _Queues) -> None:
        """Encode the next batch of each partition. A retry sends the same bytes, so the broker detects a duplicate."""
        steps = self._steps
        now_ms = time.time_ns() // 1_000_000
        self._round = {}
        size = 0
        while waiting and size < _ROUND_BYTES and waiting[0][0] not in self._round:
            key, batches = waiting.popleft()
            if len(batches) > 1:
                waiting.append((key, batches[1:]))
            batch = self._round[key] = batches[0]
            if isinstance(batch, list):
                data = transactional_batch(batch, now_ms, steps.reserve(key, len(batch)), self._compression)
            else:
                data = batch.with_producer(steps.reserve(key, batch.records))
            self._unacknowledged[key] = data
            size += len(data)

    def _send_batches(self) -> dict[BrokerConnection, PendingResponse]:
        """Send the unacknowledged batches to the leaders that can be reached."""
        requests: dict[Address, dict[str, list[PartitionProduceData]]] = defaultdict(lambda: defaultdict(list))
        for key, batch in self._unacknowledged.items():
            if leader := self._leaders.of(key):
                requests[leader.address][key[0]].append(PartitionProduceData(key[1], batch))
        in_flight = {}
        for address, topics in requests.items():
            data = [TopicProduceData(topic, partition_data=batches) for topic, batches in topics.items()]
            request, _, version = self._steps.produce_topics(data, self._timeout_ms)
            with suppress(Unreachable, LoginFailed):
                link = self._link(address)
                in_flight[link] = link.send(request, version)
        return in_flight

    def _receive(self, in_flight: Mapping[BrokerConnection, PendingResponse]) -> KafkaError | None:
        """Handle the Produce responses. Raise a permanent error, and return a retriable one."""
        error = None
        for link, awaited in in_flight.items():
            try:
                response = link.receive(awaited, ProduceResponse)
            except Unreachable:
                continue
            for topic in response.responses:
                for result in topic.partition_responses:
                    if not result.error_code:
                        self._acknowledge((topic.name, result.index), result.base_offset)
                        continue
                    code = ErrorCode(result.error_code)
                    error = KafkaError(code, f"{topic.name}-{result.index}: {result.error_message or code.name}")
                    if not code.retriable:
                        raise error
        return error

    def _acknowledge(self, key: PartitionKey, base_offset: int) -> None:
        del self._unacknowledged[key]
        batch = self._round[key]
        if not isinstance(batch, list):
            if batch.written is not None:
                batch.written(base_offset + batch.records - 1)
            return
        for offset, record in enumerate(batch, base_offset):
            if (written := record[6]) is not None:
                written(offset)

    def _resend(self) -> None:
        """Send the unacknowledged batches to their current leaders. Raise an error if any batch is left."""
        self._refresh({topic for topic, _ in self._round} | self._leaders.partitions.keys())
        if error := self._receive(self._send_batches()):
            raise error
        if self._unacknowledged:
            topic, partition = min(self._unacknowledged)
            raise Unreachable(f"{topic}-{partition} has no leader, or its leader does not respond")

    def _refresh(self, topics: Iterable[str]) -> None:
        """Look up the topics' leaders. If a topic is missing or not authorized, the result is incomplete."""
        with suppress(KafkaError):
            self._leaders.refresh(topics)
        self._refreshed_s = time.monotonic()

    def _any_partition(self, topic: str) -> int:
        """Choose the partition for a transaction's records without a key. Prefer one that has a leader."""
        partitions = range(self._leaders.partitions[topic])
        return random.choice([index for index in partitions if self._leaders.of((topic, index))] or partitions)

    def _describe(self) -> TransactionState:
        request = DescribeTransactionsRequest([self._steps.transactional_id])
        return checked(self._coordinator_link().ask(request, DescribeTransactionsResponse).transaction_states[0])

    def _coordinator_link(self) -> BrokerConnection:
        if self._coordinator is None:
            with BrokerPool(self._connection) as brokers:
                coordinator = checked(find_coordinator(brokers, TRANSACTION_KEY, self._steps.transactional_id))
            self._coordinator = coordinator.host, coordinator.port
        return self._link(self._coordinator)

    def _link(self, address: Address) -> BrokerConnection:
        """Return a connection to a broker. Replace one that has failed, or whose login may expire."""
        if not self._leaders.link(address).is_reusable():
            self._leaders.drop(address)
        return self._leaders.link(address)

    def _with_retries(self, attempt: Callable[[], None]) -> None:
        """Call `attempt` until it succeeds, fails permanently, or the connection's timeout has passed."""
        deadline_s = time.monotonic() + self._connection.timeout_s
        pauses = doubling_pauses(_FIRST_WAIT_S, _LONGEST_WAIT_S)
        while True:
            try:
                return attempt()
            except (KafkaError, LoginFailed, Unreachable) as error:
                code = error.code if isinstance(error, KafkaError) else ErrorCode.NETWORK_EXCEPTION
                if not code.retriable or time.monotonic() >= deadline_s:
                    raise
                if code not in NOT_APPLIED:
                    self._coordinator = None
            time.sleep(next(pauses))
