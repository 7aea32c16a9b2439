"""Heartbeat (API key 12): keeps a classic group member's session alive. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import int16, int32, message, string


@message("request", 12, "0-4", flexible="4+")
class HeartbeatRequest:
    group_id: str = string(entity="groupId")
    generation_id: int = int32()
    member_id: str = string()
    group_instance_id: str | None = string("3+", nullable="3+", default=None)


@message("response", 12, "0-4", flexible="4+")
class HeartbeatResponse:
    """The error code; REBALANCE_IN_PROGRESS means rejoin."""

    throttle_time_ms: int = int32("1+", ignorable=True)
    error_code: int = int16()
