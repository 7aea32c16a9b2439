"""FindCoordinator v0-6: finds the broker that coordinates a group, transaction or share-partition.

v1: key types, messages. v3: flexible. v4: several keys. v6: share-partitions.
The first lookup creates the coordinator's internal topic, and the response waits for that.

Deviations: Kafka returns COORDINATOR_NOT_AVAILABLE while it creates the topic.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.coordinators.group.config import OFFSETS_TOPIC
from moldau.core.coordinators.share.state import SharePartitionKey
from moldau.core.coordinators.transaction.config import TRANSACTIONS_TOPIC
from moldau.core.metadata.topics.topic_names import SHARE_STATE
from moldau.core.protocol.messages.find_coordinator import (
    Coordinator,
    FindCoordinatorRequest,
    FindCoordinatorResponse,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext

GROUP = 0
TRANSACTION = 1
SHARE = 2
SHARE_SINCE = 6
TOPICS = {GROUP: OFFSETS_TOPIC, TRANSACTION: TRANSACTIONS_TOPIC, SHARE: SHARE_STATE}
NO_NODE = -1


@handles(FindCoordinatorRequest)
def find_coordinator(
    ctx: RequestContext, request: FindCoordinatorRequest, version: int
) -> FindCoordinatorResponse | Pending[FindCoordinatorResponse]:
    topic = _topic(request.key_type, version)
    if topic is None or topic in ctx.image.topics_by_name:
        return _response(ctx, request, version)
    return ctx.controller.ensure_topics([topic]).map(lambda _outcome: _response(ctx, request, version))


def _response(ctx: RequestContext, request: FindCoordinatorRequest, version: int) -> FindCoordinatorResponse:
    if version >= 4:
        coordinators = [_find(ctx, request.key_type, key, version) for key in request.coordinator_keys]
        return FindCoordinatorResponse(coordinators=coordinators)
    coordinator = _find(ctx, request.key_type, request.key, version)
    return FindCoordinatorResponse(
        error_code=coordinator.error_code,
        error_message=ErrorCode(coordinator.error_code).name,  # "NONE" on success, as in Kafka
        node_id=coordinator.node_id,
        host=coordinator.host,
        port=coordinator.port,
    )


def _topic(key_type: int, version: int) -> str | None:
    """Return the internal topic for a coordinator key type, or None if the type is not supported."""
    return None if key_type == SHARE and version < SHARE_SINCE else TOPICS.get(key_type)


def _find(ctx: RequestContext, key_type: int, key: str, version: int) -> Coordinator:
    """Return a key's coordinator, which is the leader of its partition in the internal topic."""
    name = _topic(key_type, version)
    if name is None:
        return _rejected(key, ErrorCode.INVALID_REQUEST)
    topic = ctx.image.topics_by_name.get(name)
    if key_type == SHARE:
        try:
            index = ctx.services.share.coordinator.partition_for(SharePartitionKey.parse(key))
        except ValueError:
            return _rejected(key, ErrorCode.INVALID_REQUEST)
    else:
        index = (ctx.groups if key_type == GROUP else ctx.services.transactions).partition_for(key)
    if topic is None or index >= len(topic.partitions):
        return _rejected(key, ErrorCode.COORDINATOR_NOT_AVAILABLE)
    leader = topic.partitions[index].leader
    address = ctx.address_of(leader)
    if address is None:
        return _rejected(key, ErrorCode.COORDINATOR_NOT_AVAILABLE)
    return Coordinator(key, leader, *address, ErrorCode.NONE, "")


def _rejected(key: str, error: ErrorCode) -> Coordinator:
    return Coordinator(key, NO_NODE, "", -1, error, "")
