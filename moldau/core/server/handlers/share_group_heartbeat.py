"""ShareGroupHeartbeat v1: a member joins its share group (epoch 0), stays, or leaves (-1).

Deviations: a member whose first partitions are about to be assigned gets a short heartbeat interval. A member that
sends its previous epoch gets its assignment again.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode, KafkaError, Refusal
from moldau.core.base.pending import Pending
from moldau.core.coordinators.group.consumer.member import JOINING_EPOCH, LEAVING_EPOCH
from moldau.core.coordinators.group.share.heartbeats import ShareHeartbeat
from moldau.core.coordinators.group.share.manager import ShareHeartbeatResult
from moldau.core.protocol.messages.share_group_heartbeat import (
    Assignment,
    ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse,
    TopicPartitions,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.common.coordinators import client_host
from moldau.core.server.handlers.common.share_requests import check_member


@handles(ShareGroupHeartbeatRequest)
def share_group_heartbeat(
    ctx: RequestContext, request: ShareGroupHeartbeatRequest, version: int
) -> ShareGroupHeartbeatResponse | Pending[ShareGroupHeartbeatResponse]:
    """Validate a share consumer's heartbeat and pass it to the group coordinator."""
    group_id, member_id = check_member(ctx, request.group_id, request.member_id)
    epoch = request.member_epoch
    topics = request.subscribed_topic_names
    for is_invalid, message in (
        (not member_id.strip(), "MemberId can't be empty."),
        (not group_id.strip(), "GroupId can't be empty."),
        (request.rack_id is not None and not request.rack_id.strip(), "RackId can't be empty."),
        (epoch == JOINING_EPOCH and not topics, "SubscribedTopicNames must be set in first request."),
        (epoch < LEAVING_EPOCH, "MemberEpoch is invalid."),
    ):
        if is_invalid:
            raise KafkaError(ErrorCode.INVALID_REQUEST, message)
    if epoch == JOINING_EPOCH and (full := ctx.group_limit_problem(group_id)):
        raise KafkaError(ErrorCode.GROUP_MAX_SIZE_REACHED, full)

    def respond(result: ShareHeartbeatResult | Refusal) -> ShareGroupHeartbeatResponse:
        if isinstance(result, Refusal):
            return ShareGroupHeartbeatResponse(error_code=result.code, error_message=result.message)
        if result.needs_state:
            ctx.services.share.states.initialize(group_id)
        response = ShareGroupHeartbeatResponse(
            member_id=member_id, member_epoch=result.epoch, heartbeat_interval_ms=result.interval_ms
        )
        if result.assignment is not None:
            assigned = [TopicPartitions(topic_id, sorted(indexes)) for topic_id, indexes in result.assignment.items()]
            response.assignment = Assignment(assigned)
        return response

    client = (ctx.client_id or "", client_host(ctx.client_host))
    heartbeat = ShareHeartbeat(group_id, member_id, epoch, topics, request.rack_id, *client)
    reply = ctx.groups.share_heartbeat(heartbeat)
    return reply.map(respond) if isinstance(reply, Pending) else respond(reply)
