"""The planner's input and output. Sizes are in bytes, and traffic is in produced bytes per second."""

from __future__ import annotations

from collections.abc import Iterable
from enum import IntEnum

from msgspec import Struct

from moldau.core.base.options import MIB


class BrokerState(IntEnum):
    ACTIVE = 0
    CORDONED = 1  # keeps its replicas, but gets no new replicas
    DOWN = 2  # like CORDONED; in addition, its leaders and disk usage are not balanced
    LEAVING = 3  # all its replicas must move away
    GONE = 4  # is not expected back, so all its replicas must be replaced


class Broker(Struct, frozen=True, array_like=True):
    """A broker as the planner sees it.

    `disk_bytes` is 0 if the disk size is unknown. `used_bytes` includes the files of other programs. `releasing_bytes`
    is the part of `used_bytes` that belongs to former replicas and is about to be deleted. A replica must fit on one of
    the broker's `disks`, which are assumed to be equal.
    """

    id: int
    rack: str = ""
    state: BrokerState = BrokerState.ACTIVE
    disk_bytes: int = 0
    used_bytes: int = 0
    releasing_bytes: int = 0
    disks: int = 1


class Mobility(IntEnum):
    """The reasons for which the planner may move a partition. Each level includes the lower levels."""

    NONE = 0  # never moves, but counts towards the load of its brokers
    REQUIRED = 1  # may move off a broker that is leaving or gone, or to reach its replication factor
    COUNTS = 2  # may also move to balance racks, disks, its topic's replica counts, and leaders
    LOAD = 3


class Partition(Struct, frozen=True, array_like=True):
    """A partition as the planner sees it.

    `factor` is the wanted replication factor, or 0 to keep it. `hosts`, if set, lists the only brokers that can host
    the partition. Brokers in `avoided` get a replica only if a move is required, and never just for balance.
    """

    topic: str
    index: int
    replicas: tuple[int, ...]
    size: int = 0
    traffic: int = 0
    mobility: Mobility = Mobility.LOAD
    factor: int = 0
    hosts: tuple[int, ...] | None = None
    avoided: tuple[int, ...] = ()


class Tolerances(Struct, frozen=True):
    """How much imbalance the planner accepts.

    `load` is how far a broker may be from the mean, as a fraction of the mean. Small differences are always allowed:
    `min_bytes` of stored data, and `min_bytes` of traffic per ten seconds. If `evens_out` is false, the goals with a
    lower priority than `Goal.DISK` are ignored.
    """

    disk: float = 0.8
    replicas: int = 1
    load: float = 0.1
    min_bytes: int = MIB
    evens_out: bool = True


class Goal(IntEnum):
    """Why a partition moves, by priority. The numbers are stored in the metadata log."""

    EVACUATION = 1
    FACTOR = 2
    RACKS = 3
    DISK = 4
    TOPIC_COUNT = 5
    BYTES = 6
    TRAFFIC = 7
    COUNT = 8
    LEADERS = 9


class PartitionMove(Struct, frozen=True, array_like=True):
    """A partition's current and target replicas, preferred leader first."""

    topic: str
    partition: int
    before: tuple[int, ...]
    after: tuple[int, ...]
    goal: Goal
    reason: str
    size: int = 0
    traffic: int = 0

    @property
    def adding(self) -> list[int]:
        return [broker for broker in self.after if broker not in self.before]

    @property
    def copied_bytes(self) -> int:
        return len(self.adding) * self.size


class Plan(Struct, frozen=True):
    """The planner's result.

    `moves` are ordered by the priority of their goals. `impossible` describes the moves that are required but have no
    suitable target broker.
    """

    moves: list[PartitionMove] = []
    impossible: list[str] = []
    warnings: list[str] = []

    @property
    def copied_bytes(self) -> int:
        return sum(move.copied_bytes for move in self.moves)


def disk_usage(spaces: Iterable[tuple[int, int]]) -> tuple[int, int, int]:
    """Return a broker's total bytes, used bytes and number of disks.

    `spaces` holds (total bytes, usable bytes) per log directory. Directories with the same figures count as one disk.
    """
    known = {(total, usable) for total, usable in spaces if total > 0}
    return sum(total for total, _ in known), sum(total - usable for total, usable in known), max(1, len(known))
