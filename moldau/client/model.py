"""The values that describe a cluster, whether librdkafka or our codec fetched them. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import NamedTuple

from moldau.security.acl import AclOperation

PartitionKey = tuple[str, int]  # topic, partition
Address = tuple[str, int]

ANCHOR_MARK = "+anchor="  # in the client id of our stream programs, before the topic and "@"
_ANCHOR = re.compile(rf"{re.escape(ANCHOR_MARK)}([^@+]+)@[^@]*$")
# How the client ids of a Connect cluster's workers begin. They never read their assignment, so they have no lag.
CONNECT_WORKER = "moldau-connect-worker-"

# The special timestamps of ListOffsets.
LATEST, EARLIEST, EARLIEST_LOCAL = -1, -2, -4
# The value of `authorized_operations` if the broker omits them.
OPERATIONS_OMITTED = -0x80000000


def is_authorized(operations: int, operation: AclOperation) -> bool:
    """Whether a response's `authorized_operations` include an operation. True if the broker omitted them."""
    return operations == OPERATIONS_OMITTED or bool(operations >> operation & 1)


@lru_cache
def operation_names(operations: int) -> frozenset[str]:
    """The names in a response's `authorized_operations`: READ, WRITE, DELETE, ALTER, ..."""
    return frozenset(each.name for each in AclOperation if each > AclOperation.ALL and is_authorized(operations, each))


@dataclass(frozen=True, slots=True)
class BrokerNode:
    id: int
    host: str
    port: int
    rack: str | None


@dataclass(frozen=True, slots=True)
class PartitionInfo:
    """`leader` is -1 if there is none."""

    id: int
    leader: int
    replicas: tuple[int, ...]
    isr: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class TopicDescription:
    """`operations`: the user's authorized operations, as a bit field."""

    name: str
    id: str
    internal: bool
    partitions: tuple[PartitionInfo, ...]
    operations: int = OPERATIONS_OMITTED

    @property
    def replication_factor(self) -> int:
        return max((len(partition.replicas) for partition in self.partitions), default=0)

    @property
    def keys(self) -> list[PartitionKey]:
        return [(self.name, partition.id) for partition in self.partitions]

    @property
    def may(self) -> frozenset[str]:
        return operation_names(self.operations)


@dataclass(frozen=True, slots=True)
class ConfigDescription:
    """One config of a topic, group or broker. `source` is Kafka's: DYNAMIC_TOPIC_CONFIG, DEFAULT_CONFIG and so on.

    `value` is None for secrets. `default` is the value without the topic's override, if it is known.
    """

    name: str
    value: str | None
    source: str
    default: str | None = None
    read_only: bool = False
    sensitive: bool = False
    documentation: str = ""

    @property
    def own(self) -> bool:
        """Whether it is set on the topic or group itself."""
        return self.source in ("DYNAMIC_TOPIC_CONFIG", "DYNAMIC_GROUP_CONFIG")

    @property
    def is_default(self) -> bool:
        return self.source == "DEFAULT_CONFIG"

    @property
    def is_dynamic(self) -> bool:
        """Whether it is a dynamic broker config, which can be deleted at run time."""
        return self.source in ("DYNAMIC_BROKER_CONFIG", "DYNAMIC_DEFAULT_BROKER_CONFIG")


@dataclass(frozen=True, slots=True)
class MemberDescription:
    """A group member. Those of classic groups have no `epoch`. Only KIP-848 has a `target` and a `pattern`."""

    id: str
    client_id: str
    host: str
    instance_id: str | None
    assignment: tuple[PartitionKey, ...]
    target: tuple[PartitionKey, ...] | None = None
    epoch: int | None = None
    classic: bool = True
    pattern: str | None = None

    @property
    def anchor(self) -> str:
        """Of a stream program with several inputs: the one topic that its group assigns. Else empty."""
        found = _ANCHOR.search(self.client_id) if ANCHOR_MARK in self.client_id else None
        return found[1] if found else ""

    @property
    def label(self) -> str:
        """The client id, without the marks of a stream program."""
        return self.client_id.replace(f"{ANCHOR_MARK}{self.anchor}@", "@").removesuffix("@")

    def reads(self, topic: str, partition: int) -> bool:
        """Whether it owns a partition of one of its group's topics. With an anchor's, it owns that of each topic."""
        return (self.anchor or topic, partition) in self.assignment


class ShareCounts(NamedTuple):
    """Running counts of a share group's records. They restart at 0 with a new leader, or after a reset of the group.

    `redelivered`: deliveries after a record's first. `expired`: locks that ended without an acknowledgement.
    `rejected`: records that a member rejected, or that reached the delivery limit.
    """

    accepted: int = 0
    redelivered: int = 0
    expired: int = 0
    rejected: int = 0


@dataclass(frozen=True, slots=True)
class GroupDescription:
    """A group. `state` is Kafka's, in lower case. `kind`: classic, consumer (KIP-848), share or streams.

    `operations`: the user's authorized operations. While the two epochs differ, members wait for a new assignment.

    Of a share group, `committed` has the start offsets: all records before them are finished. `share_lag` has every
    partition that the group has state for, with its unfinished offsets, or None if the broker does not know them.
    `offsets_problem` says why some or all of its offsets could not be read. `share_configs` has its own configs, or is
    None if they could not be read. Only `all_groups` fills `share_counts`. It omits partitions whose leader does not
    respond or runs Apache Kafka.
    """

    name: str
    state: str
    kind: str
    coordinator: int = -1
    assignor: str = ""
    members: tuple[MemberDescription, ...] = ()
    committed: Mapping[PartitionKey, int] = field(default_factory=dict)
    operations: int = OPERATIONS_OMITTED
    epoch: int | None = None
    assignment_epoch: int | None = None
    share_lag: Mapping[PartitionKey, int | None] = field(default_factory=dict)
    offsets_problem: str = ""
    share_configs: Mapping[str, str] | None = None
    share_counts: Mapping[PartitionKey, ShareCounts] = field(default_factory=dict)

    @property
    def partitions(self) -> list[PartitionKey]:
        """The partitions that it is assigned or has offsets or state for, sorted."""
        return sorted({*self.committed, *self.owners, *self.share_lag})

    @property
    def owners(self) -> dict[PartitionKey, MemberDescription]:
        """The member that each partition is assigned to, itself or through an anchor. In a share group: one of them."""
        return self.owners_of(self.committed)

    def owners_of(self, known: Iterable[PartitionKey]) -> dict[PartitionKey, MemberDescription]:
        """`owners`, for a caller that also knows the inputs that have no offsets yet."""
        readers = [member for member in self.members if not member.client_id.startswith(CONNECT_WORKER)]
        assigned = {key: member for member in readers for key in member.assignment}
        anchored = {partition: member for member in self.members if member.anchor for _, partition in member.assignment}
        return {key: anchored[key[1]] for key in known if key[1] in anchored} | assigned if anchored else assigned
