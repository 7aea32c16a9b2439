"""Heartbeat v0-4: keeps a classic group member's session alive. v3: static members. v4: flexible.

REBALANCE_IN_PROGRESS tells the member to rejoin.

Succeeds while the group is still being loaded. Deviations: none known.
"""

from __future__ import annotations

from moldau.core.base.pending import Pending
from moldau.core.coordinators.pending_results import map_pending
from moldau.core.protocol.messages.heartbeat import HeartbeatRequest, HeartbeatResponse
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext


@handles(HeartbeatRequest)
def heartbeat(
    ctx: RequestContext, request: HeartbeatRequest, version: int
) -> HeartbeatResponse | Pending[HeartbeatResponse]:
    answer = ctx.groups.heartbeat(request.group_id, request.member_id, request.group_instance_id, request.generation_id)
    return map_pending(answer, lambda error: HeartbeatResponse(error_code=error))
