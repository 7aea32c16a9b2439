"""ConsumerGroupDescribe v0-1: returns the state and members of each requested KIP-848 group.

v1: whether a member speaks the classic protocol.
Deviations: none known.
"""

from __future__ import annotations

from functools import partial

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.coordinators.group.assignors import Partitions
from moldau.core.coordinators.group.consumer.requests import ConsumerGroupDescription, ConsumerMemberDescription
from moldau.core.coordinators.group.requests import WRONG_GROUP_TYPE
from moldau.core.coordinators.pending_results import gather_pending, map_pending, with_weight
from moldau.core.metadata.features import GROUP_VERSION
from moldau.core.protocol.messages.consumer_group_describe import (
    Assignment,
    ConsumerGroupDescribeRequest,
    ConsumerGroupDescribeResponse,
    DescribedGroup,
    Member,
    TopicPartitions,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.common.coordinators import GROUP_OPERATIONS, named_partitions, to_response
from moldau.core.server.handlers.common.duplicates import limit_duplicates

CLASSIC_MEMBER = 0
CONSUMER_MEMBER = 1


@handles(ConsumerGroupDescribeRequest)
def consumer_group_describe(
    ctx: RequestContext, request: ConsumerGroupDescribeRequest, version: int
) -> ConsumerGroupDescribeResponse | Pending[ConsumerGroupDescribeResponse]:
    limit_duplicates(request.group_ids)

    def respond(groups: list[DescribedGroup]) -> ConsumerGroupDescribeResponse:
        if request.include_authorized_operations:
            for group in groups:
                if group.error_code == ErrorCode.NONE:
                    group.authorized_operations = GROUP_OPERATIONS
        return ConsumerGroupDescribeResponse(groups=groups)

    answers = gather_pending([_describe(ctx, group_id) for group_id in request.group_ids])
    return with_weight(map_pending(answers, respond), len(request.group_ids))


def _describe(ctx: RequestContext, group_id: str) -> DescribedGroup | Pending[DescribedGroup]:
    def refused(error: ErrorCode) -> DescribedGroup:
        if error is WRONG_GROUP_TYPE:
            text = f"Group {group_id} is not a consumer group."
            return DescribedGroup(ErrorCode.GROUP_ID_NOT_FOUND, text, group_id)
        message = f"Group {group_id} not found." if error is ErrorCode.GROUP_ID_NOT_FOUND else None
        return DescribedGroup(error, message, group_id)

    if ctx.image.features.get(GROUP_VERSION, 0) < 1:
        return refused(ErrorCode.UNSUPPORTED_VERSION)
    if not group_id:
        return refused(ErrorCode.INVALID_GROUP_ID)
    return to_response(ctx.groups.describe_consumers(group_id), partial(_described, ctx), refused)


def _described(ctx: RequestContext, group: ConsumerGroupDescription) -> DescribedGroup:
    return DescribedGroup(
        group_id=group.group_id,
        group_state=group.state.value,
        group_epoch=group.epoch,
        assignment_epoch=group.target_epoch,
        assignor_name=group.assignor,
        members=[_member(ctx, member) for member in group.members],
    )


def _member(ctx: RequestContext, member: ConsumerMemberDescription) -> Member:
    return Member(
        member_id=member.member_id,
        instance_id=member.subscription.instance_id,
        rack_id=member.subscription.rack_id,
        member_epoch=member.epoch,
        client_id=member.subscription.client_id,
        client_host=member.subscription.client_host,
        subscribed_topic_names=sorted(member.subscription.topics),
        subscribed_topic_regex=member.subscription.regex,
        assignment=_assignment(ctx, member.assigned),
        target_assignment=_assignment(ctx, member.target),
        member_type=CLASSIC_MEMBER if member.subscription.classic else CONSUMER_MEMBER,
    )


def _assignment(ctx: RequestContext, partitions: Partitions) -> Assignment:
    return Assignment([TopicPartitions(*topic) for topic in named_partitions(ctx, partitions)])
