"""Validates share group requests, applies their acknowledgements, and builds their responses."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from moldau.core.base.errors import ErrorCode, KafkaError, Refusal
from moldau.core.base.pending import Pending
from moldau.core.coordinators.group.share.topic_state import TopicIdPartition
from moldau.core.coordinators.share.in_flight import GAP, REJECT, RENEW, Acknowledgement
from moldau.core.metadata.features import SHARE_VERSION
from moldau.core.metadata.topics.topic_records import UNKNOWN_PARTITION
from moldau.core.protocol.messages.share_acknowledge import LeaderIdAndEpoch, NodeEndpoint, ShareAcknowledgeRequest
from moldau.core.protocol.messages.share_fetch import ShareFetchRequest
from moldau.core.replication.partition import Partition
from moldau.core.server.authorization.handler_checks import denial_of, may_read
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.services.share.sessions import ShareSession
from moldau.core.services.share.share_partition import CONFIRMED

MEMBER_ID_MAX = 36
DISABLED = Refusal(
    ErrorCode.UNSUPPORTED_VERSION,
    "Share groups are not enabled on this cluster. Run: moldau cluster upgrade --feature share.version=1",
)
INVALID_GROUP_ID = Refusal(ErrorCode.INVALID_GROUP_ID, "The group id is invalid.")


def is_enabled(ctx: RequestContext) -> bool:
    return ctx.image.features.get(SHARE_VERSION, 0) >= 1


def group_problem(ctx: RequestContext, group_id: str) -> Refusal | None:
    """Return an error if share groups are disabled or an admin request has an empty group id."""
    if not is_enabled(ctx):
        return DISABLED
    return None if group_id else INVALID_GROUP_ID


def check_member(ctx: RequestContext, group_id: str | None, member_id: str | None) -> tuple[str, str]:
    """Return the group id and member id. Raise KafkaError if they are invalid or share groups are off."""
    if not is_enabled(ctx):
        raise KafkaError(DISABLED.code, DISABLED.message)
    if group_id is None or not member_id or len(member_id) > MEMBER_ID_MAX:
        raise KafkaError(ErrorCode.INVALID_REQUEST)
    return group_id, member_id


def led_partition(ctx: RequestContext, place: TopicIdPartition) -> Partition | ErrorCode:
    """Return the partition if this broker leads it and the client may read it, or else an error code.

    This is checked on each use, because leadership and ACLs can change during a share session.
    """
    topic_id, index = place
    services = ctx.services
    hosted = services.replicas.by_id.get(topic_id)
    if hosted is None:
        return ErrorCode.UNKNOWN_TOPIC_ID
    if services.authorizer is not None and not may_read(ctx, "", topic_id):
        return denial_of(ctx, topic_id)
    if not 0 <= index < len(hosted):
        return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    partition = hosted[index]
    if partition is not None and partition.log.offline:
        return ErrorCode.KAFKA_STORAGE_ERROR
    return ErrorCode.NOT_LEADER_OR_FOLLOWER if partition is None or partition.closed else partition


def acknowledge(
    ctx: RequestContext, session: ShareSession, request: ShareFetchRequest | ShareAcknowledgeRequest
) -> dict[TopicIdPartition, Refusal | Pending[Refusal]]:
    """Apply a request's acknowledgements, and return CONFIRMED or an error by partition."""
    listed: dict[TopicIdPartition, list[Acknowledgement]] = {}
    for topic in request.topics:
        for part in topic.partitions:
            listed.setdefault((topic.topic_id, part.partition_index), []).extend(part.acknowledgement_batches)
    results: dict[TopicIdPartition, Refusal | Pending[Refusal]] = {}
    has_valid_batches = False
    for place, batches in listed.items():
        partition = led_partition(ctx, place)
        is_valid = _is_valid(batches, RENEW if request.is_renew_ack else REJECT)
        if not is_valid and partition is not ErrorCode.UNKNOWN_TOPIC_ID:
            results[place] = Refusal(ErrorCode.INVALID_REQUEST)
        elif isinstance(partition, ErrorCode):
            results[place] = Refusal(partition)
        elif not batches:
            results[place] = CONFIRMED
        else:
            has_valid_batches = True
            loaded = session.group.partitions.get(place)
            results[place] = UNKNOWN_PARTITION if loaded is None else loaded.acknowledge(session.member_id, batches)
    if has_valid_batches:
        return results
    return {place: result for place, result in results.items() if result is not CONFIRMED}  # as in Kafka


def _is_valid(batches: Sequence[Acknowledgement], highest_type: int) -> bool:
    """Return whether acknowledgement batches are in offset order and have valid types."""
    previous = -1
    for batch in batches:
        first = batch.first_offset
        last = batch.last_offset
        types = batch.acknowledge_types
        if not previous <= first <= last or len(types) not in (1, last - first + 1):
            return False
        if min(types) < GAP or max(types) > highest_type:
            return False
        previous = last
    return True


def fill_response(
    ctx: RequestContext, response: Any, parts: dict[TopicIdPartition, Any], topic_type: type[Any]
) -> None:
    """Add partition results to a response, grouped by topic, with the new leader of any moved partition."""
    topics: dict[bytes, Any] = {}
    leaders: set[int] = set()
    for (topic_id, index), part in parts.items():
        if topic_id not in topics:
            topics[topic_id] = topic_type(topic_id)
        topics[topic_id].partitions.append(part)
        if part.error_code and part.error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER:
            part.current_leader = LeaderIdAndEpoch(*ctx.leader_of("", topic_id, index))
            leaders.add(part.current_leader.leader_id)
    response.responses = list(topics.values())
    if leaders:
        response.node_endpoints = [NodeEndpoint(*node) for leader in sorted(leaders) for node in ctx.nodes(leader)]
