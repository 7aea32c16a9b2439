"""Defines the consumer group interface of subscriptions, and implements it in memory for `MemoryLog`."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Protocol
from weakref import WeakKeyDictionary

from moldau.eventstore.logs.log import EventLog


class Member(Protocol):
    """The callbacks of a consumer group's member. They are called on the event loop."""

    def assigned(self, partitions: Collection[int]) -> None: ...

    async def revoked(self, partitions: Collection[int], *, lost: bool) -> None:
        """Stop working on the partitions. If they are `lost`, another member may already own them."""

    def failed(self, error: BaseException) -> None: ...


class Group(Protocol):
    poll_s: float  # the interval between checks for replay requests and due timeouts
    reset: set[int]  # partitions whose offset was set by hand; `commit` does not remove them from this set

    async def join(self, member: Member) -> None: ...

    async def committed(self) -> Mapping[int, int]:
        """Return the committed offsets by partition. Raise Unreachable if they are not available now."""

    async def commit(self, partition: int, offset: int) -> None:
        """Commit an offset. Raise Unreachable for a temporary failure, including a lost membership."""

    async def leave(self) -> None: ...


@dataclass(slots=True)
class LocalGroupState:
    offsets: dict[int, int] = field(default_factory=dict)
    members: list[Member] = field(default_factory=list)


_LOCAL: WeakKeyDictionary[EventLog, dict[str, LocalGroupState]] = WeakKeyDictionary()


def local_state(log: EventLog, name: str) -> LocalGroupState:
    return _LOCAL.setdefault(log, {}).setdefault(name, LocalGroupState())


class LocalGroup:
    """An in-memory consumer group whose oldest member owns all partitions."""

    poll_s = 0.005

    def __init__(self, log: EventLog, name: str) -> None:
        self.reset: set[int] = set()
        self._partitions = range(log.partitions)
        self._state = local_state(log, name)
        self._member: Member | None = None

    async def join(self, member: Member) -> None:
        """Join the in-memory consumer group. Its oldest member gets all partitions."""
        self._member = member
        self._state.members.append(member)
        member.assigned(self._partitions if len(self._state.members) == 1 else ())

    async def committed(self) -> Mapping[int, int]:
        return dict(self._state.offsets)

    async def commit(self, partition: int, offset: int) -> None:
        self._state.offsets[partition] = offset

    async def leave(self) -> None:
        members = self._state.members
        if self._member in members:
            was_active = members[0] is self._member
            members.remove(self._member)
            if was_active and members:
                members[0].assigned(self._partitions)
