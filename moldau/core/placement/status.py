"""What the balancer reports. The active controller sends it as JSON, so readers skip fields that they do not know."""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

BalancerState = Literal["off", "planning", "paused", "moving", "idle"]


class BrokerLoad(Struct, frozen=True):
    """`traffic` is the produced bytes per second of its replicas. Figures are None until the broker has sent them.

    `heal_in_ms`: for a broker that is down, the time until it counts as gone.
    """

    id: int
    rack: str | None
    state: Literal["active", "cordoned", "down", "gone"]
    in_maintenance: bool
    replicas: int
    leaders: int
    bytes: int | None = None
    traffic: int | None = None
    disk_bytes: int | None = None
    used_bytes: int | None = None
    heal_in_ms: int | None = None


class MoveStatus(Struct, frozen=True):
    """`goal` is the lower-case name of a `Goal`, or "operator". `bytes` are to be copied in all; 0 if unknown.

    `started_ms` is wall-clock time. Only the latest move of each partition is kept.
    """

    topic: str
    partition: int
    before: tuple[int, ...]
    after: tuple[int, ...]
    state: Literal["planned", "running", "done", "cancelled"]
    goal: str
    reason: str
    bytes: int = 0
    bytes_left: int = 0
    started_ms: int | None = None

    @property
    def known_bytes(self) -> int | None:
        """None if the size is unknown: the metadata does not record it for an operator's move."""
        is_unknown = not self.bytes and self.goal == "operator" and not set(self.after) <= set(self.before)
        return None if is_unknown else self.bytes


class BalancerStatus(Struct, frozen=True):
    """`summary` explains `state`. `problems` need an operator; `notes` say why the balancer holds back.

    While it is off or paused, `planned` is what it would do. `planned` and `past` (newest first) are shortened.
    `seconds_left` estimates the running and planned moves at the throttled rate.
    """

    enabled: bool
    state: BalancerState
    summary: str
    brokers: list[BrokerLoad]
    running: list[MoveStatus]
    planned: list[MoveStatus]
    planned_count: int
    bytes_left: int
    seconds_left: int
    past: list[MoveStatus]
    problems: list[str]
    notes: list[str]
    maintenance_nodes: list[int] = []  # also controllers, and nodes that have left
