"""JoinGroup v0-9: joins a group and waits for its next generation.

v0 uses the session timeout as the rebalance timeout. v4: a new member gets an id and has to join again with it. v5:
static members. v6: flexible. v7: protocol type in the response, null for no protocol. v8: a reason, which Kafka only
logs. v9: a returning static leader is told to skip the assignment.

Deviations: a join that is rejected for its protocols does not create the group. If a member joins again while its first
request waits, the first request gets REBALANCE_IN_PROGRESS.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.coordinators.group.requests import JoinParams, JoinResult
from moldau.core.protocol.messages.join_group import JoinGroupRequest, JoinGroupResponse, JoinGroupResponseMember
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.common.coordinators import client_host, to_response


@handles(JoinGroupRequest)
def join_group(
    ctx: RequestContext, request: JoinGroupRequest, version: int
) -> JoinGroupResponse | Pending[JoinGroupResponse]:
    """Pass a member's join to the group coordinator, and respond when the next generation starts."""
    ask = JoinParams(
        group_id=request.group_id,
        member_id=request.member_id,
        instance_id=request.group_instance_id,
        client_id=ctx.client_id or "",
        client_host=client_host(ctx.client_host),
        protocol_type=request.protocol_type,
        protocols=tuple((protocol.name, protocol.metadata) for protocol in request.protocols),
        session_timeout_ms=request.session_timeout_ms,
        rebalance_timeout_ms=request.rebalance_timeout_ms if version >= 1 else request.session_timeout_ms,
        needs_member_id=version >= 4,
        knows_skip_assignment=version >= 9,
    )

    def refused(error: ErrorCode) -> JoinGroupResponse:
        return join_response(JoinResult(error=error), version)

    if not request.member_id and ctx.group_limit_problem(request.group_id):
        return refused(ErrorCode.GROUP_MAX_SIZE_REACHED)
    return to_response(ctx.groups.join(ask), lambda result: join_response(result, version), refused)


def join_response(answer: JoinResult, version: int) -> JoinGroupResponse:
    return JoinGroupResponse(
        error_code=answer.error,
        generation_id=answer.generation,
        protocol_type=answer.protocol_type,
        protocol_name=answer.protocol if answer.protocol is not None or version >= 7 else "",
        leader=answer.leader,
        skip_assignment=answer.skip_assignment,
        member_id=answer.member_id,
        members=[JoinGroupResponseMember(*member) for member in answer.members],
    )
