"""ConsumerGroupHeartbeat v0-1: a member joins, stays in or leaves a KIP-848 group.

The member sends epoch 0 to join, -1 to leave, and -2 to leave temporarily.

v1: the client generates its member id; subscriptions by regular expression.
Deviations: a regular expression is resolved in the heartbeat that sets it, not asynchronously.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.pending import Pending
from moldau.core.coordinators.group.assignors import Partitions
from moldau.core.coordinators.group.consumer.member import JOINING_EPOCH, LEAVING_EPOCH, STATIC_LEAVING_EPOCH
from moldau.core.coordinators.group.consumer.requests import ConsumerHeartbeatParams, ConsumerHeartbeatResult
from moldau.core.metadata.features import GROUP_VERSION
from moldau.core.protocol.messages.consumer_group_heartbeat import (
    Assignment,
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
    TopicPartitions,
)
from moldau.core.server.authorization.handler_checks import describable
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.common.coordinators import client_host, to_response

MEMBER_ID_REQUIRED_SINCE = 1


@handles(ConsumerGroupHeartbeatRequest)
def consumer_group_heartbeat(
    ctx: RequestContext, request: ConsumerGroupHeartbeatRequest, version: int
) -> ConsumerGroupHeartbeatResponse | Pending[ConsumerGroupHeartbeatResponse]:
    """Validate a consumer's heartbeat and pass it to the group coordinator."""
    if ctx.image.features.get(GROUP_VERSION, 0) < 1:
        return _refused(ErrorCode.UNSUPPORTED_VERSION)
    problem = _problem(request, version)
    if problem is None:
        problem = ctx.groups.unsupported_assignor(request.server_assignor)
    if problem is not None:
        return ConsumerGroupHeartbeatResponse(error_code=problem.code, error_message=problem.message)
    if request.member_epoch == JOINING_EPOCH and (full := ctx.group_limit_problem(request.group_id)):
        return ConsumerGroupHeartbeatResponse(error_code=ErrorCode.GROUP_MAX_SIZE_REACHED, error_message=full)
    names = request.subscribed_topic_names
    ask = ConsumerHeartbeatParams(
        group_id=request.group_id,
        member_id=request.member_id or ctx.groups.new_member_id(),
        epoch=request.member_epoch,
        client_id=ctx.client_id or "",
        client_host=client_host(ctx.client_host),
        instance_id=request.instance_id,
        rack_id=request.rack_id,
        rebalance_timeout_ms=request.rebalance_timeout_ms,
        topics=None if names is None else frozenset(names),
        regex=request.subscribed_topic_regex,
        assignor=request.server_assignor,
        owned=None if request.topic_partitions is None else _partitions(request.topic_partitions),
        may_describe=describable(ctx),
    )
    return to_response(ctx.groups.consumer_heartbeat(ask), _answer, _refused)


def _problem(request: ConsumerGroupHeartbeatRequest, version: int) -> Refusal | None:
    """Return the first error in the request's fields, or None. Order and messages are the same as Kafka's."""
    epoch = request.member_epoch
    joins = epoch == JOINING_EPOCH
    needs_id = version >= MEMBER_ID_REQUIRED_SINCE or epoch > 0 or epoch == LEAVING_EPOCH
    owned = request.topic_partitions
    names = request.subscribed_topic_names
    regex = request.subscribed_topic_regex
    checks = (
        (needs_id and not request.member_id.strip(), "MemberId can't be empty."),
        (not request.group_id.strip(), "GroupId can't be empty."),
        (request.instance_id is not None and not request.instance_id.strip(), "InstanceId can't be empty."),
        (request.rack_id is not None and not request.rack_id.strip(), "RackId can't be empty."),
        (joins and request.rebalance_timeout_ms == -1, "RebalanceTimeoutMs must be provided in first request."),
        (joins and (owned is None or bool(owned)), "TopicPartitions must be empty when (re-)joining."),
        (
            joins and names is None and regex is None,
            "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining.",
        ),
        (epoch == STATIC_LEAVING_EPOCH and request.instance_id is None, "InstanceId can't be null."),
        (epoch < STATIC_LEAVING_EPOCH, "MemberEpoch is invalid."),
    )
    return next((Refusal(ErrorCode.INVALID_REQUEST, message) for is_so, message in checks if is_so), None)


def _partitions(topics: list[TopicPartitions]) -> Partitions:
    """Return a member's owned partitions as sets of indexes by topic id."""
    owned: dict[bytes, frozenset[int]] = {}
    for topic in topics:
        if topic.partitions:
            owned[topic.topic_id] = owned.get(topic.topic_id, frozenset()).union(topic.partitions)
    return owned


def _answer(answer: ConsumerHeartbeatResult) -> ConsumerGroupHeartbeatResponse:
    assignment = None
    if answer.assignment is not None:
        topics = [TopicPartitions(topic_id, sorted(indexes)) for topic_id, indexes in sorted(answer.assignment.items())]
        assignment = Assignment(topics)
    return ConsumerGroupHeartbeatResponse(
        error_code=answer.error,
        error_message=answer.message,
        member_id=answer.member_id,
        member_epoch=answer.epoch,
        heartbeat_interval_ms=answer.interval_ms,
        assignment=assignment,
    )


def _refused(error: ErrorCode) -> ConsumerGroupHeartbeatResponse:
    return ConsumerGroupHeartbeatResponse(error_code=error)
