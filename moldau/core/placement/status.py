"""Defines the balancer's status report.

The active controller sends it as JSON, so readers can skip fields that they do not know.
"""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

BalancerState = Literal["off", "planning", "paused", "moving", "idle"]


class BrokerLoad(Struct, frozen=True):
    """A broker's state and load. The measured figures are None until the broker has reported them.

    `traffic` is the produce rate of its replicas, in bytes per second. `heal_in_ms` is the time until a broker that is
    down counts as gone.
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
    """A partition's planned or latest move.

    `goal` is the lower-case name of a `Goal`, or "operator". `bytes` is the total to copy, or 0 if unknown.
    `started_ms` is wall-clock time.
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
        """The bytes to copy, or None for a manual reassignment whose size was not recorded."""
        is_unknown = not self.bytes and self.goal == "operator" and not set(self.after) <= set(self.before)
        return None if is_unknown else self.bytes


class BalancerStatus(Struct, frozen=True):
    """The balancer's state, and its running, planned and past moves.

    `summary` explains `state`. `problems` need an operator, and `notes` say why the balancer is waiting. While the
    balancer is off or paused, `planned` shows what it would do. `planned` and `past` (newest first) are truncated.
    `seconds_left` estimates the time for the running and planned moves at the throttled rate.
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
    maintenance_nodes: list[int] = []  # may include controllers, and nodes that have left the cluster
