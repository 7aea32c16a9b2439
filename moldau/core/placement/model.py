"""The planner's input and output. Sizes are in bytes, and traffic is in produced bytes per second."""

from __future__ import annotations

from collections.abc import Iterable
from enum import IntEnum

from msgspec import Struct

from moldau.core.base.options import MIB


class BrokerState(IntEnum):
    ACTIVE = 0
    CORDONED = 1  # keeps its replicas, and gets no more
    DOWN = 2  # the same, and its leaders and its disk are left alone
    LEAVING = 3  # loses all replicas
    GONE = 4  # the same, for another reason


class Broker(Struct, frozen=True, array_like=True):
    """`disk_bytes` is 0 if the size of its disks is unknown. `used_bytes` includes the files of other programs.

    `releasing_bytes` of them belong to replicas that it has lost, and are about to be deleted. A replica must fit
    on one of its `disks`, which are taken to be alike.
    """

    id: int
    rack: str = ""
    state: BrokerState = BrokerState.ACTIVE
    disk_bytes: int = 0
    used_bytes: int = 0
    releasing_bytes: int = 0
    disks: int = 1


class Mobility(IntEnum):
    """For which goals a partition may move. Each level includes the ones before it."""

    NONE = 0  # it only counts as load
    REQUIRED = 1  # off a broker that is leaving or gone, and to its replication factor
    COUNTS = 2  # for racks, disks, the replica counts of its topic, and leaders
    LOAD = 3


class Partition(Struct, frozen=True, array_like=True):
    """`factor` 0 keeps the number of replicas. `hosts` are the only brokers that support it, if not all do.

    It moves to a broker in `avoided` only if it must.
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
    """`load` is a broker's allowed distance from the mean, as a fraction of it, but at least `min_bytes`.

    For traffic, that minimum is spread over ten seconds. Without `evens_out`, only the goals up to DISK are pursued.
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
    """`moves` are ordered by their goals. `impossible` has the required moves that no broker can take."""

    moves: list[PartitionMove] = []
    impossible: list[str] = []
    warnings: list[str] = []

    @property
    def copied_bytes(self) -> int:
        return sum(move.copied_bytes for move in self.moves)


def disk_usage(spaces: Iterable[tuple[int, int]]) -> tuple[int, int, int]:
    """A broker's total bytes, used bytes and disks, from the total and usable bytes of its log directories.

    Directories with the same figures are on one file system.
    """
    known = {(total, usable) for total, usable in spaces if total > 0}
    return sum(total for total, _ in known), sum(total - usable for total, usable in known), max(1, len(known))
