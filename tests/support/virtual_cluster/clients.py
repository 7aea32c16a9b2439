"""Clients of a simulated cluster: idempotent producers, readers, and who commits offsets.

Each is a coroutine that speaks the Kafka protocol over the simulated network and tries again as client libraries do.
What they were promised they keep in a `Ledger`; a promise that is broken raises Broken at once, or at the end.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any

from moldau.core.base.errors import ErrorCode
from moldau.core.net.node_client import NodeAddress, RequestFailure
from moldau.core.protocol.batch import ProducerSequence, Record, build_batch, read_batches
from moldau.core.protocol.messages.create_topics import CreatableTopic, CreatableTopicConfig, CreateTopicsRequest
from moldau.core.protocol.messages.end_txn import EndTxnRequest
from moldau.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from moldau.core.protocol.messages.find_coordinator import FindCoordinatorRequest
from moldau.core.protocol.messages.init_producer_id import InitProducerIdRequest
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from moldau.core.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from moldau.core.protocol.messages.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopics,
)
from moldau.core.protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from tests.support.virtual_cluster.network import ONCE, Network
from tests.support.virtual_cluster.timeline import VirtualClock, VirtualLoop

LISTENER = "PLAINTEXT"
PORT = 9092
TIMEOUT_MS = 1500
TRANSACTION_TIMEOUT_MS = 4000
RETRY_S = 0.1
TOPIC = "orders"
HASTY_VALUE = b"hasty"

# What client libraries try again.
PASSING = frozenset(
    {
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.UNKNOWN_TOPIC_ID,
        ErrorCode.REQUEST_TIMED_OUT,
        ErrorCode.NOT_ENOUGH_REPLICAS,
        ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND,
    }
)
NOT_YET = frozenset(
    {
        ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
        ErrorCode.COORDINATOR_NOT_AVAILABLE,
        ErrorCode.NOT_COORDINATOR,
        ErrorCode.CONCURRENT_TRANSACTIONS,
        ErrorCode.REQUEST_TIMED_OUT,
    }
)
AFTER_A_GAP = frozenset({ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER})  # of a batch whose predecessor was not taken


class Broken(AssertionError):
    """Something that must hold does not."""


class Ledger:
    """What clients were promised of the topic. Values are unique: who wrote it, and the number of the record."""

    def __init__(self) -> None:
        self.topic_id = bytes(16)
        self.acknowledged: dict[tuple[int, int], bytes] = {}  # by partition and offset
        self.read: dict[tuple[int, int], bytes] = {}
        # Values by transactional id and number; whether they are committed, None where nobody knows.
        self.transactions: dict[tuple[str, int], tuple[bool | None, list[bytes]]] = {}
        self.stopping = False  # clients come to an end
        self.attempted_offset = self.committed_offset = 0


class Client:
    """What all of them share: they know the nodes' addresses and look for leaders and coordinators."""

    def __init__(self, id: int, nodes: int, network: Network, ledger: Ledger) -> None:
        self.id = id
        self.ledger = ledger
        self.done = False
        self.random: Random = network.random
        self.clock = VirtualClock(network.timeline, 1.0, 1_700_000_000_000)
        self.loop = VirtualLoop(network.timeline, self.clock)
        self._nodes = nodes
        self._epoch = 0  # the newest leader epoch of the partition that it is about
        self._network = network

    def serve(self, listener: str, request: Any) -> Any:
        raise AssertionError("nobody asks a client")

    def closing(self, listener: str) -> None:
        """Nobody connects to a client."""

    def start(self, live: Callable[[], Any]) -> None:
        self.loop.call_soon(lambda: self.loop.spawn(self._run(live)))

    async def _run(self, live: Callable[[], Any]) -> None:
        await live()
        self.done = True

    async def ask(self, node: int, request: Any, purpose: str = "") -> Any:
        """The answer, or a LinkFailure."""
        heard = self.loop.create_future()
        self._network.send(
            self, NodeAddress(f"node{node}", PORT, LISTENER), request, partial(_tell, heard), TIMEOUT_MS, purpose
        )
        return await heard

    def anybody(self) -> int:
        return self.random.randint(1, self._nodes)

    async def leader(self, partition: int) -> int:
        """Who leads, as some node says; 0 while that is not known."""
        request = MetadataRequest([MetadataRequestTopic(name=TOPIC)], allow_auto_topic_creation=False)
        answer = await self.ask(self.anybody(), request)
        if isinstance(answer, RequestFailure) or answer.topics[0].error_code:
            return 0
        if any(self.ledger.topic_id) and answer.topics[0].topic_id != self.ledger.topic_id:
            return 0  # another topic of that name
        (found,) = (each for each in answer.topics[0].partitions if each.partition_index == partition)
        if found.leader_epoch < self._epoch:
            return 0  # of a node that does not know the newest
        self._epoch = found.leader_epoch
        return max(int(found.leader_id), 0)

    async def coordinator(self, key: str, kind: int) -> int:
        answer = await self.ask(self.anybody(), FindCoordinatorRequest(key_type=kind, coordinator_keys=[key]))
        if isinstance(answer, RequestFailure) or answer.coordinators[0].error_code:
            return 0
        return int(answer.coordinators[0].node_id)

    async def create_topic(self, partitions: int, replicas: int, configs: dict[str, str]) -> None:
        topic = CreatableTopic(
            TOPIC, partitions, replicas, configs=[CreatableTopicConfig(*each) for each in configs.items()]
        )
        while True:
            answer = await self.ask(self.anybody(), CreateTopicsRequest([topic], TIMEOUT_MS))
            if not isinstance(answer, RequestFailure):
                code = answer.topics[0].error_code
                if code in (ErrorCode.NONE, ErrorCode.TOPIC_ALREADY_EXISTS):
                    break
            await asyncio.sleep(RETRY_S)
        while not any(self.ledger.topic_id):
            answer = await self.ask(self.anybody(), MetadataRequest([MetadataRequestTopic(name=TOPIC)]))
            if not isinstance(answer, RequestFailure) and not answer.topics[0].error_code:
                self.ledger.topic_id = answer.topics[0].topic_id
            await asyncio.sleep(RETRY_S)


def _tell(future: asyncio.Future[Any], outcome: Any) -> None:
    if not future.done():
        future.set_result(outcome)


class IdempotentProducer(Client):
    """Writes to one partition with acks=all, some batches at a time, and sends again what is not acknowledged."""

    async def live(self, partition: int) -> None:
        producer = await self._introduce()
        number = 0
        waiting: list[tuple[int, bytes, list[bytes]]] = []  # base sequence, batch, its values
        while waiting or not self.ledger.stopping:
            while not self.ledger.stopping and len(waiting) < self.random.choice((1, 1, 3)):
                values = [b"%d/%d" % (self.id, number + at) for at in range(self.random.choice((1, 1, 4)))]
                records = [Record(at, self.clock.wall_ms(), None, value) for at, value in enumerate(values)]
                waiting.append((number, build_batch(records, producer=producer._replace(sequence=number)), values))
                number += len(values)
            leader = await self.leader(partition)
            if leader:
                answers = [asyncio.ensure_future(self._send(leader, partition, batch)) for _, batch, _ in waiting]
                outcomes = [await answer for answer in answers]
                waiting = self._settle(partition, waiting, outcomes)
            await asyncio.sleep(self.random.choice((0.001, 0.02, RETRY_S)))

    async def _introduce(self) -> ProducerSequence:
        while True:
            answer = await self.ask(self.anybody(), InitProducerIdRequest(None, 60_000))
            if not isinstance(answer, RequestFailure) and not answer.error_code:
                return ProducerSequence(answer.producer_id, answer.producer_epoch, 0)
            await asyncio.sleep(RETRY_S)

    async def _send(self, leader: int, partition: int, batch: bytes) -> Any:
        data = [
            TopicProduceData(topic_id=self.ledger.topic_id, partition_data=[PartitionProduceData(partition, batch)])
        ]
        answer = await self.ask(leader, ProduceRequest(None, -1, 1000, data), f"produce-{partition}")
        return answer if isinstance(answer, RequestFailure) else answer.responses[0].partition_responses[0]

    def _settle(self, partition: int, waiting: list[Any], outcomes: list[Any]) -> list[Any]:
        """What is still to be acknowledged."""
        left: list[Any] = []
        for (sequence, batch, values), outcome in zip(waiting, outcomes, strict=True):
            code = None if isinstance(outcome, RequestFailure) else outcome.error_code
            if code == ErrorCode.NONE:
                for at, value in enumerate(values):
                    self._promised(partition, outcome.base_offset + at, value)
            elif code != ErrorCode.DUPLICATE_SEQUENCE_NUMBER:
                if code is not None and code not in PASSING and not (code in AFTER_A_GAP and left):
                    raise Broken(f"{partition} refuses batch {sequence} of producer {self.id}: {ErrorCode(code).name}")
                left.append((sequence, batch, values))
        return left

    def _promised(self, partition: int, offset: int, value: bytes) -> None:
        before = self.ledger.acknowledged.setdefault((partition, offset), value)
        if before != value:
            raise Broken(f"offset {offset} of {partition} was acknowledged for {before!r} and for {value!r}")


class HastyProducer(Client):
    """Writes with acks=0 and acks=1 as soon as anybody leads. Nothing is promised to it."""

    async def live(self, partition: int) -> None:
        while not self.ledger.stopping:
            if leader := await self.leader(partition):
                batch = build_batch([Record(0, self.clock.wall_ms(), None, HASTY_VALUE)])
                parts = [PartitionProduceData(partition, batch)]
                topics = [TopicProduceData(topic_id=self.ledger.topic_id, partition_data=parts)]
                await self.ask(leader, ProduceRequest(None, self.random.choice((0, 1)), 1000, topics), ONCE)
            await asyncio.sleep(self.random.choice((0.001, 0.02)))


class TransactionalProducer(Client):
    """Writes transactions of some batches to one partition, and commits or aborts each; see `Ledger.transactions`."""

    async def live(self, partition: int) -> None:
        name = f"t{self.id}"
        number = 0
        while not self.ledger.stopping:
            producer = await self._begin(name)
            while producer is not None and not self.ledger.stopping:
                number += 1
                producer = await self._transaction(name, number, producer, partition)

    async def _begin(self, name: str) -> ProducerSequence | None:
        """Whoever had the name before is fenced, and its transaction aborted."""
        node = await self.coordinator(name, 1)
        answer: Any = RequestFailure.REFUSED
        if node:
            answer = await self.ask(node, InitProducerIdRequest(name, TRANSACTION_TIMEOUT_MS), ONCE)
        if isinstance(answer, RequestFailure) or answer.error_code:
            await asyncio.sleep(RETRY_S)
            return None
        return ProducerSequence(answer.producer_id, answer.producer_epoch, 0)

    async def _transaction(
        self, name: str, number: int, producer: ProducerSequence, partition: int
    ) -> ProducerSequence | None:
        """With whom to go on; None after an error that only a new beginning mends."""
        count = self.random.choice((1, 1, 2, 5))
        values = [b"%s/%d/%d" % (name.encode(), number, at) for at in range(count)]
        self.ledger.transactions[name, number] = (False, values)  # until it asks for a commit
        for sequence, value in enumerate(values):
            record = Record(0, self.clock.wall_ms(), None, value)
            batch = build_batch([record], producer=producer._replace(sequence=sequence), transactional=True)
            if not await self._write(name, partition, batch):
                return None
        commits = self.random.random() < 0.7
        if commits:
            self.ledger.transactions[name, number] = (None, values)
        while True:
            node = await self.coordinator(name, 1)
            answer: Any = RequestFailure.REFUSED
            if node:
                answer = await self.ask(node, EndTxnRequest(name, producer.id, producer.epoch, commits), "transaction")
            if not isinstance(answer, RequestFailure) and answer.error_code not in NOT_YET:
                break
            await asyncio.sleep(RETRY_S)
        if answer.error_code:
            return None
        self.ledger.transactions[name, number] = (commits, values)
        return ProducerSequence(answer.producer_id, answer.producer_epoch, 0)

    async def _write(self, name: str, partition: int, batch: bytes) -> bool:
        parts = [PartitionProduceData(partition, batch)]
        data = [TopicProduceData(topic_id=self.ledger.topic_id, partition_data=parts)]
        while True:
            leader = await self.leader(partition)
            if leader:
                answer = await self.ask(leader, ProduceRequest(name, -1, 1000, data), "produce")
                if not isinstance(answer, RequestFailure):
                    code = answer.responses[0].partition_responses[0].error_code
                    if code in (ErrorCode.NONE, ErrorCode.DUPLICATE_SEQUENCE_NUMBER):
                        return True
                    if code not in PASSING and code not in NOT_YET:
                        return False
            await asyncio.sleep(RETRY_S)


class Reader(Client):
    """Reads a partition from its begin on. What was read once stays as it is."""

    async def live(self, partition: int) -> None:
        position = 0
        while not self.ledger.stopping:
            leader = await self.leader(partition)
            answer: Any = RequestFailure.TIMED_OUT
            if leader:
                topic = FetchTopic(topic_id=self.ledger.topic_id)
                topic.partitions = [FetchPartition(partition, -1, position, partition_max_bytes=2000)]
                answer = await self.ask(leader, FetchRequest(max_wait_ms=200, min_bytes=1, topics=[topic]), "fetch")
            if isinstance(answer, RequestFailure) or answer.error_code or answer.responses[0].partitions[0].error_code:
                if not isinstance(answer, RequestFailure) and not answer.error_code:
                    self._check(answer.responses[0].partitions[0].error_code, partition, position)
                await asyncio.sleep(RETRY_S)
                continue
            for batch in read_batches(answer.responses[0].partitions[0].records or b"", cut_tail=True):
                for record in () if batch.is_control else batch.records():
                    value = self.ledger.read.setdefault((partition, record.offset), record.value or b"")
                    if value != record.value:
                        raise Broken(f"offset {record.offset} of {partition} was {value!r}, and is {record.value!r}")
                position = max(position, batch.next_offset)

    def _check(self, code: int, partition: int, position: int) -> None:
        if code == ErrorCode.OFFSET_OUT_OF_RANGE:
            raise Broken(f"what was read from {partition} below offset {position} is gone")


class Committer(Client):
    """Commits the offsets 1, 2, 3, ... of a group of its own.

    `epoch_of`: the leader epoch in which a node coordinates it, unless somebody does in a later one.
    """

    epoch_of: Callable[[int], int | None]

    async def live(self, group: str) -> None:
        ledger = self.ledger
        while not self.ledger.stopping:
            node = await self.coordinator(group, 0)
            if node:
                if self.random.random() < 0.5:
                    ledger.attempted_offset += 1
                    part = OffsetCommitRequestPartition(0, ledger.attempted_offset, committed_metadata="")
                    topics = [OffsetCommitRequestTopic(topic_id=ledger.topic_id, partitions=[part])]
                    answer = await self.ask(node, OffsetCommitRequest(group, topics=topics), ONCE)
                    if not isinstance(answer, RequestFailure) and not answer.topics[0].partitions[0].error_code:
                        ledger.committed_offset = ledger.attempted_offset
                else:
                    await self.verify(node, group)
            await asyncio.sleep(RETRY_S)

    async def verify(self, node: int, group: str) -> bool:
        """Whether the coordinator answered, with an offset that may be."""
        epoch = self.epoch_of(node)
        ledger = self.ledger
        topics = [OffsetFetchRequestTopics(topic_id=self.ledger.topic_id, partition_indexes=[0])]
        request = OffsetFetchRequest(groups=[OffsetFetchRequestGroup(group, topics=topics)])
        answer = await self.ask(node, request, ONCE)
        if isinstance(answer, RequestFailure) or answer.groups[0].error_code:
            return False
        part = answer.groups[0].topics[0].partitions[0]
        if part.error_code:
            return False
        if epoch is None or self.epoch_of(node) != epoch:
            return False  # others lead by now, which this node does not know
        if not ledger.committed_offset <= max(part.committed_offset, 0) <= ledger.attempted_offset:
            raise Broken(
                f"group {group} committed {ledger.committed_offset}, and its coordinator says {part.committed_offset}"
            )
        return True
