"""Defines the immutable image of the cluster's metadata at one offset of `__cluster_metadata`.

Each change creates a new `MetadataImage` that shares the unchanged parts with the old one. Callers can therefore detect
changes by comparing parts with `is`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Any, NamedTuple

from moldau.core.base.ids import ZERO_UUID
from moldau.security.acl import AclBinding
from moldau.security.tenants.tenant import Tenant

NO_LEADER = -1

# Reserved directory ids (KIP-858, Kafka's `DirectoryId`). The first marks a replica that was created before directory
# ids existed. The second marks a replica that has no directory yet.
MIGRATING_DIRECTORY = bytes(16)
UNASSIGNED_DIRECTORY = bytes(15) + b"\x01"


class ResourceType(IntEnum):
    """Kafka's ConfigResource.Type."""

    TOPIC = 2
    BROKER = 4
    BROKER_LOGGER = 8
    CLIENT_METRICS = 16
    GROUP = 32


# The broker resource with this name holds the cluster-wide defaults.
CLUSTER_DEFAULT = ""

ConfigResource = tuple[int, str]

NO_SETTINGS: Mapping[str, str] = {}

# A set of (entity type, name); the name None is the default entity of that type.
QuotaEntity = frozenset[tuple[str, str | None]]


class MoveState(IntEnum):
    RUNNING = 0
    DONE = 1
    CANCELLED = 2


OPERATOR = 0  # the value of `LastMove.goal` if a client, not the balancer, requested the move


class LastMove(NamedTuple):
    """A partition's latest reassignment, with the fields of `MoveDetails`."""

    goal: int
    reason: str
    started_ms: int
    before: tuple[int, ...]
    after: tuple[int, ...]
    size: int
    traffic: int
    is_pinned: bool
    state: MoveState
    departures: tuple[tuple[int, int], ...] = ()


class PartitionImage(NamedTuple):
    """The state of one partition. It is immutable, so that images can share it."""

    leader: int
    leader_epoch: int
    partition_epoch: int
    replicas: tuple[int, ...]
    isr: tuple[int, ...]
    directories: tuple[bytes, ...] = ()
    adding: tuple[int, ...] = ()
    removing: tuple[int, ...] = ()
    eligible: tuple[int, ...] = ()
    last_known_eligible: tuple[int, ...] = ()
    recovery_state: int = 0
    original: tuple[int, ...] = ()  # the replica list from before the current reassignment, if known
    last_move: LastMove | None = None  # None if Apache Kafka or an earlier release began the move

    @property
    def is_balancing(self) -> bool:
        """Whether the balancer is moving this partition."""
        move = self.last_move
        return move is not None and move.state is MoveState.RUNNING and move.goal != OPERATOR

    @property
    def min_isr_cap(self) -> int:
        """The upper bound of the partition's effective `min.insync.replicas`.

        The bound is the number of replicas, without the replicas that a reassignment is adding. Otherwise, moving a
        partition with one replica would block writes until the new replica is in sync.

        If Apache Kafka or an earlier release began the reassignment, all replicas count. This exception makes the
        leader compute the same minimum as the controller.
        """
        is_known = self.last_move is not None and self.last_move.state is MoveState.RUNNING
        return max(1, len(self.replicas) - is_known * len(self.adding))


class TopicImage(NamedTuple):
    """One topic; `partitions[i]` is partition i."""

    name: str
    id: bytes
    partitions: tuple[PartitionImage, ...]


class EndpointImage(NamedTuple):
    """A listener of a broker or controller. `security_protocol` is Kafka's numeric id."""

    name: str
    host: str
    port: int
    security_protocol: int


class FeatureRange(NamedTuple):
    lowest: int
    highest: int


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerImage:
    """One registered broker. `epoch` is the offset of its registration."""

    id: int
    epoch: int
    incarnation_id: bytes = ZERO_UUID
    endpoints: Mapping[str, EndpointImage] = field(default_factory=dict)
    features: Mapping[str, FeatureRange] = field(default_factory=dict)
    rack: str | None = None
    fenced: bool = True
    in_controlled_shutdown: bool = False
    directories: tuple[bytes, ...] = ()
    cordoned: tuple[bytes, ...] | None = None

    @property
    def live(self) -> bool:
        """Whether the broker may lead partitions."""
        return not self.fenced and not self.in_controlled_shutdown

    @property
    def accepts_new_replicas(self) -> bool:
        """Whether the broker has a log directory that is not cordoned."""
        return not self.cordoned or not set(self.directories) <= set(self.cordoned)


@dataclass(frozen=True, slots=True, kw_only=True)
class MetadataImage:
    """The cluster's metadata up to and including `offset`, which is -1 for an empty image.

    `configs` is keyed by (resource type, name), and omits resources without configs. `similar_names` groups the topics
    whose names are equal once '.' is replaced by '_'. `acls` is keyed by record id. `kept` holds the records that are
    stored verbatim: SCRAM credentials, delegation tokens, controllers and shadow topic configs. `tenants` is derived
    from `configs`.
    """

    cluster_id: str = ""
    offset: int = -1
    epoch: int = 0
    timestamp_ms: int = 0
    brokers: Mapping[int, BrokerImage] = field(default_factory=dict)
    topics_by_name: Mapping[str, TopicImage] = field(default_factory=dict)
    topics_by_id: Mapping[bytes, TopicImage] = field(default_factory=dict)
    similar_names: Mapping[str, frozenset[str]] = field(default_factory=dict)
    configs: Mapping[ConfigResource, Mapping[str, str]] = field(default_factory=dict)
    features: Mapping[str, int] = field(default_factory=dict)
    next_producer_id: int = 0
    acls: Mapping[bytes, AclBinding] = field(default_factory=dict)
    quotas: Mapping[QuotaEntity, Mapping[str, float]] = field(default_factory=dict)
    kept: Mapping[tuple[object, ...], Any] = field(default_factory=dict)
    tenants: Mapping[str, Tenant] = field(default_factory=dict)

    def partition(self, topic: str, index: int) -> PartitionImage | None:
        """Return a partition, or None if the topic or the index does not exist."""
        topic_image = self.topics_by_name.get(topic)
        if topic_image is None or not 0 <= index < len(topic_image.partitions):
            return None
        return topic_image.partitions[index]

    def config(self, resource_type: int, name: str) -> Mapping[str, str]:
        """Return a resource's dynamic configs. The result may be empty."""
        return self.configs.get((resource_type, name), NO_SETTINGS)

    def live_brokers(self) -> list[BrokerImage]:
        """Return the brokers that may lead partitions, sorted by id."""
        return [self.brokers[id] for id in sorted(self.brokers) if self.brokers[id].live]
