"""Finds the partition for a share-partition's dead letters, and appends to it here or at its leader."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple

from moldau.core.base.clock import Clock
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.coordinators.share.state import SharePartitionKey
from moldau.core.metadata.configs.dead_letters import target_problem
from moldau.core.metadata.image.metadata_image import TopicImage
from moldau.core.net.node_client import RequestFailure
from moldau.core.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from moldau.core.replication.delayed_operations import CallbackWaiter
from moldau.security.tenants.tenant import owner_of

if TYPE_CHECKING:
    from moldau.core.metadata.configs.config_view import ConfigView
    from moldau.core.metadata.controller.quorum_controller import QuorumController
    from moldau.core.replication.replica_manager import ReplicaManager

PURPOSE = "dead-letters"  # of the connections
TIMEOUT_MS = 5000
ACKS_ALL = -1


class Destination(NamedTuple):
    """`group_id` and `source_topic` are for the headers: a tenant gets its own names."""

    topic: TopicImage
    partition: int
    max_bytes: int
    group_id: str
    source_topic: str


class DeadLetterTopics:
    def __init__(
        self,
        controller: QuorumController,
        replicas: ReplicaManager,
        view: ConfigView,
        clock: Clock,
        counters: Counter[str],
    ) -> None:
        self.clock = clock
        self.counters = counters
        self._controller = controller
        self._replicas = replicas
        self._view = view

    def destination(self, key: SharePartitionKey, name: str) -> Destination:
        """`name` is the group's setting, which names a topic of the group's tenant. Raises KafkaError."""
        image = self._controller.image
        source, tenant = image.topics_by_id.get(key.topic_id), owner_of(image.tenants, key.group_id)
        prefix = "" if tenant is None else tenant.prefix
        if source is None:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_ID)
        if source.name == prefix + name:
            raise KafkaError(ErrorCode.INVALID_CONFIG, f"the group reads its own dead-letter topic {name}")
        config = self._view.log_config(image, prefix + name)
        if problem := target_problem(name, config if prefix + name in image.topics_by_name else None):
            raise KafkaError(ErrorCode.INVALID_CONFIG, problem)
        topic = image.topics_by_name[prefix + name]
        return Destination(
            topic,
            key.partition % len(topic.partitions),
            config.max_message_bytes,
            key.group_id.removeprefix(prefix),
            source.name if tenant is None else tenant.own_topic(source.name) or "",
        )

    def append(self, to: Destination, batch: bytes, then: Callable[[KafkaError | None], None]) -> None:
        """Call `then` once the batch is committed, or with the error."""

        def finish(code: int, message: str | None = None) -> None:
            then(KafkaError(ErrorCode(code), message) if code else None)

        def responded(outcome: ProduceResponse | RequestFailure) -> None:
            if isinstance(outcome, RequestFailure):
                finish(ErrorCode.NETWORK_EXCEPTION, outcome.value)
            else:
                result = outcome.responses[0].partition_responses[0]
                finish(result.error_code, result.error_message)

        local, peers = self._replicas.get(to.topic.name, to.partition), self._replicas.peers
        if local is None:
            assert peers is not None
            data = TopicProduceData(to.topic.name, to.topic.id, [PartitionProduceData(to.partition, batch)])
            request = ProduceRequest(acks=ACKS_ALL, timeout_ms=TIMEOUT_MS, topic_data=[data])
            peers.send(to.topic.partitions[to.partition].leader, PURPOSE, request, responded, 2 * TIMEOUT_MS)
            return
        try:
            local.append(batch)
        except KafkaError as error:
            then(error)
        else:
            local.wait_committed(local.end_offset, CallbackWaiter(finish, self.clock.monotonic_ms() + TIMEOUT_MS), None)
