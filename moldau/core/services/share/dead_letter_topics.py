"""Finds the partition for a share-partition's dead letters, and appends to it here or at its leader."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from moldau.core.base.clock import Clock
from moldau.core.base.errors import ErrorCode, KafkaError, Refusal
from moldau.core.base.ids import uuid_text
from moldau.core.base.pending import Pending
from moldau.core.coordinators.share.state import SharePartitionKey
from moldau.core.metadata.configs.dead_letters import ENABLE, DeadLetterPolicy, dead_letter_config
from moldau.core.metadata.image.metadata_image import TopicImage
from moldau.core.metadata.topics.topic_creation import NewTopic, TopicCreationResults
from moldau.core.replication.delayed_operations import CallbackWaiter
from moldau.core.replication.leader_produce import TIMEOUT_MS, produce_at_leader
from moldau.core.replication.partition import Partition
from moldau.core.services.share.dead_letter_origins import DeadLetterOrigins, origin_item
from moldau.security.tenants.tenant import owner_of

if TYPE_CHECKING:
    from moldau.core.metadata.configs.config_view import ConfigView
    from moldau.core.metadata.controller.quorum_controller import QuorumController
    from moldau.core.replication.replica_manager import ReplicaManager

PURPOSE = "dead-letters"  # names the connections to other brokers that this module uses
NEW_TOPIC_CONFIGS = ((ENABLE, "true"), ("cleanup.policy", "delete"))


class Destination(NamedTuple):
    """The partition that receives a share-partition's dead letters, with its size limits.

    `group_id` and `source_topic` go into the dead letters' headers. For a tenant's group, they are the names as the
    tenant sees them. `origin` is the item that the topic's declaration needs before it gets these dead letters.
    """

    topic: TopicImage
    partition: int
    max_bytes: int
    copy_bytes_max: int
    group_id: str
    source_topic: str
    origin: str


@dataclass(eq=False, repr=False)
class DeadLetterTopics:
    """Finds, creates and appends to the dead-letter topics of share groups."""

    controller: QuorumController
    replicas: ReplicaManager
    view: ConfigView
    clock: Clock
    counters: Counter[str]
    tenant_limit_problem: Callable[[str, int], str | None] = lambda _topic, _size: None
    # The latest attempt to create each topic.
    creations: dict[str, Pending[TopicCreationResults | Refusal]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self._origins = DeadLetterOrigins(self.controller, self.clock)

    def destination(self, key: SharePartitionKey, name: str) -> Destination:
        """Return the partition for a share-partition's dead letters. Raise KafkaError if it is not usable.

        `name` is the topic from the group's settings, without the tenant's prefix.
        """
        image = self.controller.image
        source = image.topics_by_id.get(key.topic_id)
        tenant = owner_of(image.tenants, key.group_id)
        prefix = "" if tenant is None else tenant.prefix
        if source is None:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_ID)
        if source.name == prefix + name:
            raise KafkaError(ErrorCode.INVALID_CONFIG, f"the group reads its own dead-letter topic {source.name}")
        policy = DeadLetterPolicy(image, self.view.log_config, dead_letter_config(self.view.settings(image)))
        if problem := policy.target_problem(key.group_id, name):
            raise KafkaError(ErrorCode.INVALID_CONFIG, problem)
        topic = image.topics_by_name.get(prefix + name)
        if topic is None:
            raise self._create(prefix + name)
        self.creations.pop(topic.name, None)
        config = self.view.log_config(image, topic.name)
        max_bytes = min(config.max_message_bytes, config.segment_size)
        if config.compression_type not in ("producer", "uncompressed"):
            max_bytes -= max_bytes // 100 + 64  # leave room, because compression can enlarge random data
        index = key.partition % len(topic.partitions)
        group_id = key.group_id.removeprefix(prefix)
        source_name = source.name if tenant is None else tenant.own_topic(source.name) or ""
        shared_id = "" if prefix + source_name == source.name else uuid_text(source.id)
        origin = origin_item(topic.name, prefix + source_name, shared_id)
        return Destination(topic, index, max_bytes, policy.config.copy_bytes_max, group_id, source_name, origin)

    def _create(self, name: str) -> KafkaError:
        """Start creating a dead-letter topic if necessary, and return the error to report meanwhile."""
        last = self.creations.get(name)
        if last is None or last.done:
            self.creations[name] = self.controller.create_for_broker([NewTopic(name, configs=NEW_TOPIC_CONFIGS)])
        outcome = None if last is None else last.value
        result = outcome.get(name) if isinstance(outcome, dict) else outcome
        if isinstance(result, Refusal):
            return KafkaError(result.code, f"the topic cannot be created: {result.message or result.code.name}")
        return KafkaError(ErrorCode.LEADER_NOT_AVAILABLE, "the topic is being created")

    def append(self, to: Destination, batch: bytes, then: Callable[[KafkaError | None], None]) -> None:
        """Declare the origin of a batch of dead letters, and append the batch at the partition's leader.

        `then` is called with None once the batch is committed, or with the error if the append fails.
        """

        def declared(error: KafkaError | None) -> None:
            if error is None:
                self._append(to, batch, then)
            else:
                then(error)

        self._origins.declare(to.topic.name, to.origin, declared)

    def _append(self, to: Destination, batch: bytes, then: Callable[[KafkaError | None], None]) -> None:
        def finish(code: int, message: str | None = None) -> None:
            then(KafkaError(ErrorCode(code), message) if code else None)

        local = self.replicas.get(to.topic.name, to.partition)
        if problem := self.tenant_limit_problem(to.topic.name, len(batch)):
            finish(ErrorCode.POLICY_VIOLATION, problem)
        elif local is not None:
            self._append_here(local, batch, finish)
        else:
            produce_at_leader(self.replicas.peers, PURPOSE, to.topic, to.partition, batch, finish)

    def _append_here(self, partition: Partition, batch: bytes, finish: Callable[..., None]) -> None:
        """Validate a batch and append it to a local partition. Validation applies the compression.type."""
        deadline_ms = self.clock.monotonic_ms() + TIMEOUT_MS

        def validated(outcome: bytes | Refusal) -> None:
            """Append a validated batch of dead letters, and call `finish` when it is committed or has failed."""
            if isinstance(outcome, Refusal):
                finish(outcome.code, outcome.message)
                return
            try:
                partition.append(outcome)
            except KafkaError as error:
                finish(error.code, error.message)
            else:
                partition.wait_committed(partition.end_offset, CallbackWaiter(finish, deadline_ms), None)

        outcome = batch if partition.gate is None else partition.gate.take(batch, validated, deadline_ms)
        if outcome is not None:
            validated(outcome)
