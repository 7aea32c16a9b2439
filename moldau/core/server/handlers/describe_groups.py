"""DescribeGroups v0-6: returns the state and members of each requested classic group.

v3: authorized operations. v4: instance ids. v5: flexible. v6: an unknown group or a KIP-848 group gets
GROUP_ID_NOT_FOUND. Older versions show such a group as Dead, without an error.
Deviations: none known.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.coordinators.group import requests
from moldau.core.coordinators.group.states import ClassicGroupState
from moldau.core.coordinators.pending_results import gather_pending, map_pending, with_weight
from moldau.core.protocol.messages.describe_groups import (
    DescribedGroup,
    DescribedGroupMember,
    DescribeGroupsRequest,
    DescribeGroupsResponse,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.common.coordinators import GROUP_OPERATIONS, to_response
from moldau.core.server.handlers.common.duplicates import limit_duplicates


@handles(DescribeGroupsRequest)
def describe_groups(
    ctx: RequestContext, request: DescribeGroupsRequest, version: int
) -> DescribeGroupsResponse | Pending[DescribeGroupsResponse]:
    limit_duplicates(request.groups)

    def respond(groups: list[DescribedGroup]) -> DescribeGroupsResponse:
        if request.include_authorized_operations:
            for group in groups:
                if group.error_code == ErrorCode.NONE:
                    group.authorized_operations = GROUP_OPERATIONS
        return DescribeGroupsResponse(groups=groups)

    answers = gather_pending([_describe(ctx, group_id, version) for group_id in request.groups])
    return with_weight(map_pending(answers, respond), len(request.groups))


def _describe(ctx: RequestContext, group_id: str, version: int) -> DescribedGroup | Pending[DescribedGroup]:
    def refused(error: ErrorCode) -> DescribedGroup:
        group = DescribedGroup(error_code=error, group_id=group_id)
        if error in (ErrorCode.GROUP_ID_NOT_FOUND, requests.WRONG_GROUP_TYPE):
            group.group_state = ClassicGroupState.DEAD.value
            group.error_code = ErrorCode.NONE
            if version >= 6:
                group.error_code = ErrorCode.GROUP_ID_NOT_FOUND
                why = "is not a classic group" if error is requests.WRONG_GROUP_TYPE else "not found"
                group.error_message = f"Group {group_id} {why}."
        return group

    return to_response(ctx.groups.describe(group_id), _described, refused)


def _described(group: requests.ClassicGroupDescription) -> DescribedGroup:
    return DescribedGroup(
        group_id=group.group_id,
        group_state=group.state.value,
        protocol_type=group.protocol_type,
        protocol_data=group.protocol,
        members=[DescribedGroupMember(*member) for member in group.members],
    )
