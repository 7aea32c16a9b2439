"""Parameters and results of KIP-848 group operations, independent of protocol versions."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from moldau.core.base.errors import ErrorCode
from moldau.core.coordinators.group.assignors import Partitions
from moldau.core.coordinators.group.consumer.member import MemberSubscription
from moldau.core.coordinators.group.states import ConsumerGroupState


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsumerHeartbeatParams:
    """A ConsumerGroupHeartbeat request. Unchanged fields are None, or -1 for the timeout."""

    group_id: str
    member_id: str
    epoch: int
    client_id: str = ""
    client_host: str = ""
    instance_id: str | None = None
    rack_id: str | None = None
    rebalance_timeout_ms: int = -1
    topics: frozenset[str] | None = None
    regex: str | None = None
    assignor: str | None = None
    owned: Partitions | None = None
    # Regular expressions match only topics for which this returns True. If it is None, all topics can match.
    may_describe: Callable[[str], bool] | None = None

    @property
    def is_full(self) -> bool:
        """Whether the request has the subscription, the rebalance timeout and the owned partitions.

        A member sends all three after it has lost a response, so it needs its assignment again.
        """
        reads = self.topics is not None or self.regex is not None
        return reads and self.rebalance_timeout_ms != -1 and self.owned is not None


class ConsumerHeartbeatResult(NamedTuple):
    """The result of a heartbeat: an error, or the member's epoch and an optional assignment."""

    error: ErrorCode = ErrorCode.NONE
    message: str | None = None
    member_id: str | None = None
    epoch: int = 0
    interval_ms: int = 0
    assignment: Partitions | None = None


class ConsumerMemberDescription(NamedTuple):
    member_id: str
    subscription: MemberSubscription
    epoch: int
    assigned: Partitions
    target: Partitions


class ConsumerGroupDescription(NamedTuple):
    group_id: str
    state: ConsumerGroupState
    epoch: int
    target_epoch: int
    assignor: str
    members: tuple[ConsumerMemberDescription, ...]
