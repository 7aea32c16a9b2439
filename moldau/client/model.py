"""Data classes that describe brokers, topics, configs and groups, independently of the client that read them."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import NamedTuple

from moldau.security.acl import AclOperation

PartitionKey = tuple[str, int]  # topic, partition
Address = tuple[str, int]

# A Moldau stream program announces its anchor, the input topic by which it divides its work. It puts "+anchor=TOPIC@"
# into its client id.
ANCHOR_MARK = "+anchor="
SOLE_MARK = "*"  # follows the topic, with a partition whose owner does all the work
_ANCHOR = re.compile(rf"{re.escape(ANCHOR_MARK)}([^@+]+)@[^@]*$")
# The client id prefix of Connect workers. They never read their assigned partitions, so they have no lag.
CONNECT_WORKER = "moldau-connect-worker-"

# The special timestamps of ListOffsets.
LATEST = -1
EARLIEST = -2
EARLIEST_LOCAL = -4
# The value of `authorized_operations` if the broker omits them.
OPERATIONS_OMITTED = -0x80000000


def is_authorized(operations: int, operation: AclOperation) -> bool:
    """Return whether an `authorized_operations` bit field allows an operation. An omitted field allows all."""
    return operations == OPERATIONS_OMITTED or bool(operations >> operation & 1)


@lru_cache
def operation_names(operations: int) -> frozenset[str]:
    """Return the names of the operations in an `authorized_operations` bit field, such as READ and WRITE."""
    specific = (operation for operation in AclOperation if operation > AclOperation.ALL)
    return frozenset(operation.name for operation in specific if is_authorized(operations, operation))


@dataclass(frozen=True, slots=True)
class BrokerNode:
    id: int
    host: str
    port: int
    rack: str | None


@dataclass(frozen=True, slots=True)
class PartitionInfo:
    """A partition's leader, replicas and in-sync replicas. `leader` is -1 if there is none."""

    id: int
    leader: int
    replicas: tuple[int, ...]
    isr: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class TopicDescription:
    """A topic and its partitions. `operations` is the bit field of the user's authorized operations."""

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
        """The names of the operations that the user may perform on the topic."""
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
        """Whether the config is set on the topic or group itself, instead of being inherited."""
        return self.source in ("DYNAMIC_TOPIC_CONFIG", "DYNAMIC_GROUP_CONFIG")

    @property
    def is_default(self) -> bool:
        return self.source == "DEFAULT_CONFIG"

    @property
    def is_dynamic(self) -> bool:
        """Whether this is a dynamic broker config, which can be deleted at run time."""
        return self.source in ("DYNAMIC_BROKER_CONFIG", "DYNAMIC_DEFAULT_BROKER_CONFIG")


@dataclass(frozen=True, slots=True)
class MemberDescription:
    """A member of a group. `epoch` is None in classic groups, and only KIP-848 groups set `target` and `pattern`."""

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
        """The anchor topic of a stream program, parsed from the member's client id. It is "" if there is none.

        The group of a stream program with several inputs assigns only one topic, the anchor. A member reads the same
        partition numbers of the other inputs.
        """
        return self._announced.partition(SOLE_MARK)[0]

    @property
    def sole_partition(self) -> int | None:
        """The anchor's partition whose owner reads everything, or None if the members share the work."""
        number = self._announced.partition(SOLE_MARK)[2]
        return int(number) if number.isdecimal() and len(number) < 10 else None

    @property
    def _announced(self) -> str:
        match = _ANCHOR.search(self.client_id) if ANCHOR_MARK in self.client_id else None
        return match[1] if match else ""

    @property
    def label(self) -> str:
        """The client id for display, without the `+anchor=TOPIC` that a stream program adds to it."""
        return self.client_id.replace(f"{ANCHOR_MARK}{self._announced}@", "@").removesuffix("@")

    def reads(self, topic: str, partition: int) -> bool:
        """Return whether the member reads a partition of one of its group's topics.

        A stream program is assigned only one of its input topics, and reads the same partition numbers of the others.
        """
        return (
            self.anchor or topic,
            partition if self.sole_partition is None else self.sole_partition,
        ) in self.assignment


class ShareCounts(NamedTuple):
    """Running counts of a share group's records. They restart at 0 with a new leader, or after a reset of the group.

    `redelivered` counts each delivery of a record except the first. `expired` counts the locks that ended without an
    acknowledgement. `rejected` counts the records that a member rejected or that reached the delivery limit.
    """

    accepted: int = 0
    redelivered: int = 0
    expired: int = 0
    rejected: int = 0


@dataclass(frozen=True, slots=True)
class GroupDescription:
    """A group with its members and offsets.

    `state` is Kafka's state in lower case. `kind` is classic, consumer (KIP-848), share or streams. `operations` has
    the user's authorized operations. While `epoch` and `assignment_epoch` differ, the members wait for a new
    assignment.

    For a share group:

    - `committed` has the start offsets. All records before them are finished.
    - `share_lag` has the number of unfinished offsets in every partition that the group has state for, or None if the
      broker does not know it.
    - `offsets_problem` says why some or all offsets could not be read.
    - `share_configs` has the configs that are set for the group, or is None if they could not be read.
    - `share_counts` is filled only by `all_groups`. It omits partitions whose leader does not respond or runs Apache
      Kafka.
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
        """The sorted partitions for which the group has an assignment, an offset or share state."""
        return sorted({*self.committed, *self.owners, *self.share_lag})

    @property
    def owners(self) -> dict[PartitionKey, MemberDescription]:
        """The member that reads each partition. If several members share a partition, one of them is returned."""
        return self.owners_of(self.committed)

    def owners_of(self, known: Iterable[PartitionKey]) -> dict[PartitionKey, MemberDescription]:
        """Return the member that reads each partition. Connect workers read no partitions and are left out.

        The group assigns only one of a stream program's input topics. A member also reads the same partition numbers of
        the other inputs. These other partitions are included if they are in `known`.
        """
        readers = [member for member in self.members if not member.client_id.startswith(CONNECT_WORKER)]
        assigned = {key: member for member in readers for key in member.assignment}
        anchored = {partition: member for member in self.members if member.anchor for _, partition in member.assignment}
        for partition, member in anchored.items():
            if partition == member.sole_partition:
                return dict.fromkeys([*known, *assigned], member)
        return {key: anchored[key[1]] for key in known if key[1] in anchored} | assigned if anchored else assigned
