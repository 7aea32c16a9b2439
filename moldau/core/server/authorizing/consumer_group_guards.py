"""Guards for the consumer group APIs of KIP-848."""

from __future__ import annotations

from typing import Any

from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.coordinators.waiting import mapped
from moldau.core.protocol.messages.consumer_group_describe import (
    ConsumerGroupDescribeRequest,
    ConsumerGroupDescribeResponse,
    DescribedGroup,
)
from moldau.core.protocol.messages.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest
from moldau.core.server.authorizing.asking import Asker
from moldau.core.server.context import Context
from moldau.core.server.registry import Handler
from moldau.security.acl import Operation, Resource

HIDDEN_TOPICS = "The group has described topic(s) that the client is not authorized to describe."


def heartbeat(handler: Handler) -> Handler:
    """READ on the group, DESCRIBE on each topic that is subscribed by its name."""

    def guarded(ctx: Context, request: ConsumerGroupHeartbeatRequest, version: int) -> Any:
        ask = Asker(ctx)
        if not ask.group(Operation.READ, request.group_id):
            raise KafkaError(ErrorCode.GROUP_AUTHORIZATION_FAILED)
        if not all(ask.topic(Operation.DESCRIBE, name) for name in request.subscribed_topic_names or ()):
            raise KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED)
        return handler(ctx, request, version)

    return guarded


def describe(handler: Handler) -> Handler:
    """DESCRIBE on each group and on all topics assigned to its members."""

    def guarded(ctx: Context, request: ConsumerGroupDescribeRequest, version: int) -> Any:
        ask = Asker(ctx)
        refused = {name for name in request.group_ids if not ask.group(Operation.DESCRIBE, name)}
        rows = [
            DescribedGroup(ErrorCode.GROUP_AUTHORIZATION_FAILED, group_id=name)
            for name in request.group_ids
            if name in refused
        ]
        request.group_ids = [name for name in request.group_ids if name not in refused]

        def look(answer: ConsumerGroupDescribeResponse) -> ConsumerGroupDescribeResponse:
            answer.groups = rows + [_described(ask, group) for group in answer.groups]
            if request.include_authorized_operations:
                for group in answer.groups:
                    if not group.error_code:
                        group.authorized_operations = ask.operations(Resource.GROUP, group.group_id)
            return answer

        return mapped(handler(ctx, request, version), look)

    return guarded


def _described(ask: Asker, group: DescribedGroup) -> DescribedGroup:
    topics = {
        topic.topic_name
        for member in group.members
        for assignment in (member.assignment, member.target_assignment)
        for topic in assignment.topic_partitions
    }
    if all(ask.topic(Operation.DESCRIBE, name) for name in topics):
        return group
    return DescribedGroup(ErrorCode.TOPIC_AUTHORIZATION_FAILED, HIDDEN_TOPICS, group.group_id)
