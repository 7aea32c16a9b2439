"""ShareGroupDescribe v1: returns the state and members of each requested share group.

Deviations: results are in request order.
"""

from __future__ import annotations

from typing import Any

from moldau.core.base.errors import Refusal
from moldau.core.base.pending import Pending
from moldau.core.coordinators.group.share.assignor import ASSIGNOR_NAME
from moldau.core.coordinators.group.share.group import ShareGroup, partitions_of
from moldau.core.coordinators.pending_results import gather_pending, map_pending, with_weight
from moldau.core.protocol.messages.share_group_describe import (
    Assignment,
    DescribedGroup,
    Member,
    ShareGroupDescribeRequest,
    ShareGroupDescribeResponse,
    TopicPartitions,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.common.coordinators import GROUP_OPERATIONS, named_partitions
from moldau.core.server.handlers.common.duplicates import limit_duplicates
from moldau.core.server.handlers.common.share_requests import group_problem


@handles(ShareGroupDescribeRequest)
def share_group_describe(
    ctx: RequestContext, request: ShareGroupDescribeRequest, version: int
) -> ShareGroupDescribeResponse | Pending[ShareGroupDescribeResponse]:
    """Return the state and members of each requested share group."""
    limit_duplicates(request.group_ids)

    def describe(group_id: str, group: ShareGroup | Refusal) -> DescribedGroup:
        if isinstance(group, Refusal):
            return DescribedGroup(group.code, group.message if group_id else None, group_id)
        described = DescribedGroup(
            group_id=group_id,
            group_state=group.state.value,
            group_epoch=group.metadata.epoch,
            assignment_epoch=group.target.assignment_epoch,
            assignor_name=ASSIGNOR_NAME,
            members=[_member(ctx, group, member_id) for member_id in group.members],
        )
        if request.include_authorized_operations:
            described.authorized_operations = GROUP_OPERATIONS
        return described

    def respond(groups: list[ShareGroup | Refusal]) -> ShareGroupDescribeResponse:
        return ShareGroupDescribeResponse(groups=list(map(describe, request.group_ids, groups)))

    groups: list[Any] = [
        group_problem(ctx, group_id) or ctx.groups.share_group(group_id) for group_id in request.group_ids
    ]
    return with_weight(map_pending(gather_pending(groups), respond), len(groups))


def _member(ctx: RequestContext, group: ShareGroup, member_id: str) -> Member:
    member = group.members[member_id]
    current = group.assignment_of(member_id)
    topics = named_partitions(ctx, partitions_of(current.assigned_partitions))
    return Member(
        member_id,
        member.rack_id,
        current.member_epoch,
        member.client_id,
        member.client_host,
        list(member.subscribed_topic_names),
        Assignment([TopicPartitions(*topic) for topic in topics]),
    )
