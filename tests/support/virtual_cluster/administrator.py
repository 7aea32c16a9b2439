"""Who administers a simulated cluster: moves replicas, has leaders elected, deletes records and topics.

One topic is there for that alone. It is idle nearly always: what a follower does not say there by itself is never said.
What the operator orders may be lost or come twice; whatever comes of it, the cluster has to find an end.
"""

from __future__ import annotations

import asyncio

from moldau.core.coordinators.group.config import OFFSETS_TOPIC
from moldau.core.coordinators.transaction.config import TRANSACTIONS_TOPIC
from moldau.core.net.node_client import RequestFailure
from moldau.core.protocol.batch import Record, build_batch
from moldau.core.protocol.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    ReassignablePartition,
    ReassignableTopic,
)
from moldau.core.protocol.messages.alter_replica_log_dirs import (
    AlterReplicaLogDir,
    AlterReplicaLogDirsRequest,
    AlterReplicaLogDirTopic,
)
from moldau.core.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest
from moldau.core.protocol.messages.delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsTopic,
)
from moldau.core.protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicState
from moldau.core.protocol.messages.elect_leaders import ElectLeadersRequest
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from moldau.core.protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from tests.support.virtual_cluster.clients import TIMEOUT_MS, TOPIC, Client

IDLE_TOPIC = "archive"
PARTITIONS = 2
DIRECTORIES = ("/data", "/more")  # of each node
PAUSES_S = (0.01, 0.03, 0.1, 0.5)

_CREATION = CreateTopicsRequest([CreatableTopic(IDLE_TOPIC, PARTITIONS, -1)], TIMEOUT_MS)


class Operator(Client):
    """See the module."""

    async def live(self) -> None:
        await self.ask(self.anybody(), _CREATION)
        while not self.ledger.stopping:
            if self.random.random() < 0.3:
                await self._touch()
            else:
                await self.ask(self.anybody(), self._order())
            await asyncio.sleep(self.random.choice(PAUSES_S))

    async def _touch(self) -> None:
        """Write a record into the idle topic, or delete all that a partition has."""
        request = MetadataRequest([MetadataRequestTopic(name=IDLE_TOPIC)], allow_auto_topic_creation=False)
        answer = await self.ask(self.anybody(), request)
        if isinstance(answer, RequestFailure) or answer.topics[0].error_code:
            return
        topic = answer.topics[0]
        part = self.random.choice(topic.partitions)
        index = part.partition_index
        if part.leader_id < 0:
            return
        if self.random.random() < 0.5:
            doomed = DeleteRecordsTopic(IDLE_TOPIC, [DeleteRecordsPartition(index, -1)])
            await self.ask(part.leader_id, DeleteRecordsRequest([doomed], TIMEOUT_MS))
        else:
            batch = build_batch([Record(0, int(self.clock.wall_ms()), None, b"old")])
            data = [TopicProduceData(topic_id=topic.topic_id, partition_data=[PartitionProduceData(index, batch)])]
            await self.ask(part.leader_id, ProduceRequest(None, -1, 1000, data))

    def _order(self) -> object:
        random = self.random
        action = random.random()
        if action < 0.15:
            return _CREATION
        if action < 0.25:
            return DeleteTopicsRequest([DeleteTopicState(IDLE_TOPIC)], timeout_ms=TIMEOUT_MS)
        if action < 0.4:
            return ElectLeadersRequest(topic_partitions=None, timeout_ms=TIMEOUT_MS)
        topic = random.choice((IDLE_TOPIC, IDLE_TOPIC, TOPIC, OFFSETS_TOPIC, TRANSACTIONS_TOPIC))
        partitions = range(PARTITIONS if topic == IDLE_TOPIC else 1)
        if action < 0.55:
            moved = AlterReplicaLogDirTopic(topic, list(partitions))
            return AlterReplicaLogDirsRequest([AlterReplicaLogDir(random.choice(DIRECTORIES), [moved])])
        least = 1 if topic == IDLE_TOPIC else 2
        moves = [ReassignablePartition(index, self._replicas(least)) for index in partitions]
        return AlterPartitionReassignmentsRequest(TIMEOUT_MS, topics=[ReassignableTopic(topic, moves)])

    def _replicas(self, least: int) -> list[int] | None:
        """Some nodes in some order; None calls off what goes on."""
        random = self.random
        count = random.randint(least, self._nodes)
        return None if random.random() < 0.15 else random.sample(range(1, self._nodes + 1), count)
