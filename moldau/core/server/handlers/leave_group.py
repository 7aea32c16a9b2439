"""LeaveGroup v0-5: removes members without waiting for their sessions to expire.

Before v3, a request names one member, and the top-level error code is its result. From v3, it lists members, and each
gets its own error code. An admin client removes a static member by giving its instance id without a member id. v4:
flexible. v5: a reason, which Kafka only logs.

Deviations: none known.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.coordinators.group.requests import LeaveResult, LeavingMember
from moldau.core.protocol.messages.leave_group import LeaveGroupRequest, LeaveGroupResponse, MemberResponse
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.common.coordinators import to_response


@handles(LeaveGroupRequest)
def leave_group(
    ctx: RequestContext, request: LeaveGroupRequest, version: int
) -> LeaveGroupResponse | Pending[LeaveGroupResponse]:
    if version >= 3:
        leavers = [LeavingMember(member.member_id, member.group_instance_id) for member in request.members]
    else:
        leavers = [LeavingMember(request.member_id, None)]

    def accepted(answers: list[LeaveResult]) -> LeaveGroupResponse:
        if version < 3:
            return LeaveGroupResponse(error_code=answers[0].error)
        return LeaveGroupResponse(members=[MemberResponse(*answer) for answer in answers])

    return to_response(ctx.groups.leave(request.group_id, leavers), accepted, _refused)


def _refused(error: ErrorCode) -> LeaveGroupResponse:
    return LeaveGroupResponse(error_code=error)
