"""ACL guards for the classic group and offset APIs."""

from __future__ import annotations

from functools import partial
from typing import Any

from moldau.core.base.errors import CorruptData, ErrorCode, KafkaError
from moldau.core.coordinators.group.classic.subscription import CONSUMER
from moldau.core.coordinators.group.consumer.consumer_protocol import with_stored_names
from moldau.core.coordinators.pending_results import gather_pending, map_pending
from moldau.core.protocol.codec import decoder
from moldau.core.protocol.messages.consumer_protocol import ConsumerProtocolAssignment, ConsumerProtocolSubscription
from moldau.core.protocol.messages.delete_groups import (
    DeletableGroupResult,
    DeleteGroupsRequest,
    DeleteGroupsResponse,
)
from moldau.core.protocol.messages.describe_groups import (
    DescribedGroup,
    DescribeGroupsRequest,
    DescribeGroupsResponse,
)
from moldau.core.protocol.messages.find_coordinator import (
    Coordinator,
    FindCoordinatorRequest,
    FindCoordinatorResponse,
)
from moldau.core.protocol.messages.list_groups import ListGroupsRequest, ListGroupsResponse
from moldau.core.protocol.messages.offset_commit import OffsetCommitRequest, OffsetCommitResponse
from moldau.core.protocol.messages.offset_delete import OffsetDeleteRequest
from moldau.core.protocol.messages.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchResponse,
    OffsetFetchResponseGroup,
)
from moldau.core.server.authorization.access_check import AccessCheck, Guard
from moldau.core.server.dispatch.api_registry import Handler
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.guards.denied_topics import (
    add_denied_topics,
    remove_denied_topics,
    topic_fields,
    topic_name_of,
)
from moldau.core.server.guards.topic_guards import serve_allowed_topics
from moldau.core.server.handlers.find_coordinator import SHARE, SHARE_SINCE
from moldau.security.acl import AclOperation, AclResourceType
from moldau.security.tenants.tenant import owner_of

DENIED = ErrorCode.GROUP_AUTHORIZATION_FAILED
TOPIC_DENIED = ErrorCode.TOPIC_AUTHORIZATION_FAILED
SEVERAL_SINCE = 8  # the first OffsetFetch version with several groups
WHOLE_ERROR_SINCE = 2  # the first OffsetFetch version with a top-level error code
KEYS_SINCE = 4  # the first FindCoordinator version with several keys
KEY_TYPES = {0: AclResourceType.GROUP, 1: AclResourceType.TRANSACTIONAL_ID}  # by FindCoordinator key type
VERSION_BYTES = 2  # the length of the version that precedes a member's subscription or assignment
NO_OFFSET = {"committed_offset": -1, "metadata": ""}


def group(operation: AclOperation) -> Guard:
    """Return a guard that requires `operation` on the request's group.

    The API must have a top-level error code.
    """

    def guard(handler: Handler, ctx: RequestContext, request: Any, version: int) -> Any:
        if not AccessCheck(ctx).group(operation, request.group_id):
            raise KafkaError(DENIED)
        return handler(ctx, request, version)

    return guard


def offset_commit(handler: Handler, ctx: RequestContext, request: OffsetCommitRequest, version: int) -> Any:
    """Require READ on the group and on each topic."""
    ask = AccessCheck(ctx)
    if not ask.group(AclOperation.READ, request.group_id):
        answer = OffsetCommitResponse()
        add_denied_topics(answer, type(request), request.topics, DENIED)
        return answer
    return serve_allowed_topics(handler, ctx, request, version, partial(ask.topic, AclOperation.READ))


def offset_delete(handler: Handler, ctx: RequestContext, request: OffsetDeleteRequest, version: int) -> Any:
    """Require DELETE on the group and READ on each topic."""
    ask = AccessCheck(ctx)
    if not ask.group(AclOperation.DELETE, request.group_id):
        raise KafkaError(DENIED)
    return serve_allowed_topics(handler, ctx, request, version, partial(ask.topic, AclOperation.READ))


def offset_fetch(handler: Handler, ctx: RequestContext, request: OffsetFetchRequest, version: int) -> Any:
    """Require DESCRIBE on the groups and topics. A request for all topics omits the denied topics."""
    ask = AccessCheck(ctx)
    if version < SEVERAL_SINCE:
        return _fetch_one(handler, ctx, request, version, ask)

    def fetch_group(group: OffsetFetchRequestGroup) -> Any:
        if not ask.group(AclOperation.DESCRIBE, group.group_id):
            return OffsetFetchResponseGroup(group.group_id, error_code=DENIED)
        alone = OffsetFetchRequest(groups=[group], require_stable=request.require_stable)
        return _fetch_topics(
            ctx, ask, group, lambda: map_pending(handler(ctx, alone, version), lambda answer: answer.groups[0])
        )

    answers = gather_pending([fetch_group(group) for group in request.groups])
    return map_pending(answers, lambda groups: OffsetFetchResponse(groups=groups))


def _fetch_one(
    handler: Handler, ctx: RequestContext, request: OffsetFetchRequest, version: int, ask: AccessCheck
) -> Any:
    """Authorize and serve an OffsetFetch of an old version, which has only one group."""
    if not ask.group(AclOperation.DESCRIBE, request.group_id):
        if version >= WHOLE_ERROR_SINCE:
            raise KafkaError(DENIED)
        answer = OffsetFetchResponse()
        add_denied_topics(answer, type(request), request.topics or [], DENIED, **NO_OFFSET)
        return answer
    return _fetch_topics(ctx, ask, request, lambda: handler(ctx, request, version))


def _fetch_topics(ctx: RequestContext, ask: AccessCheck, asked: Any, fetch: Any) -> Any:
    """Call `fetch` for the offsets of the topics in `asked` that the client may describe.

    A denied topic gets an error if the client named it, and is omitted otherwise.
    """
    allowed = partial(ask.topic, AclOperation.DESCRIBE)
    everything = asked.topics is None
    kind = type(asked)
    refused = remove_denied_topics(ctx, asked, allowed)

    def add(answer: Any) -> Any:
        if everything:
            place = topic_fields(type(answer))
            named = [(topic, topic_name_of(ctx, topic, place)) for topic in answer.topics]
            answer.topics = [topic for topic, name in named if name is not None and allowed(name)]
        elif not answer.error_code:
            add_denied_topics(answer, kind, refused, TOPIC_DENIED, **NO_OFFSET)
        return answer

    return map_pending(fetch(), add)


def find_coordinator(handler: Handler, ctx: RequestContext, request: FindCoordinatorRequest, version: int) -> Any:
    """Require DESCRIBE on the group or transactional id, or CLUSTER_ACTION for a share-partition."""
    ask = AccessCheck(ctx)
    kind = KEY_TYPES.get(request.key_type)
    if kind is None:
        if request.key_type == SHARE and version >= SHARE_SINCE and not ask.cluster(AclOperation.CLUSTER_ACTION):
            error = (ErrorCode.CLUSTER_AUTHORIZATION_FAILED, "Cluster authorization failed.")
            return FindCoordinatorResponse(
                coordinators=[Coordinator(key, -1, "", -1, *error) for key in request.coordinator_keys]
            )
        return handler(ctx, request, version)  # the handler rejects unknown key types
    code = DENIED if kind == AclResourceType.GROUP else ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
    if version < KEYS_SINCE:
        if ask.may(AclOperation.DESCRIBE, kind, request.key):
            return handler(ctx, request, version)
        return FindCoordinatorResponse(error_code=code, error_message=code.name, node_id=-1, port=-1)
    rows = [
        Coordinator(key, -1, "", -1, code, "")
        for key in request.coordinator_keys
        if not ask.may(AclOperation.DESCRIBE, kind, key)
    ]
    denied = {row.key for row in rows}
    request.coordinator_keys = [key for key in request.coordinator_keys if key not in denied]

    def add(answer: FindCoordinatorResponse) -> FindCoordinatorResponse:
        answer.coordinators += rows
        return answer

    if rows and not request.coordinator_keys:
        return add(FindCoordinatorResponse())
    return map_pending(handler(ctx, request, version), add)


def list_groups(handler: Handler, ctx: RequestContext, request: ListGroupsRequest, version: int) -> Any:
    """List only the groups that the client may describe.

    DESCRIBE on the cluster covers all groups. For a tenant's user, it covers only the tenant's groups.
    """
    ask = AccessCheck(ctx)

    everywhere = ask.cluster(AclOperation.DESCRIBE)

    def listed(name: str) -> bool:
        inside = ask.reaches(AclOperation.DESCRIBE, AclResourceType.GROUP, name)
        return inside and (everywhere or ask.group(AclOperation.DESCRIBE, name))

    def narrow(answer: ListGroupsResponse) -> ListGroupsResponse:
        answer.groups = [group for group in answer.groups if listed(group.group_id)]
        return answer

    answer = handler(ctx, request, version)
    return answer if everywhere and ctx.tenant is None else map_pending(answer, narrow)


def describe_groups(handler: Handler, ctx: RequestContext, request: DescribeGroupsRequest, version: int) -> Any:
    """Require DESCRIBE on each group, and hide subscriptions and assignments with denied topics.

    When a client outside any tenant describes a tenant's group, the topic names in the assignments get the tenant's
    prefix. They then match the topic names in the group's offsets.
    """
    ask = AccessCheck(ctx)
    rows = [DescribedGroup(DENIED, None, name) for name in request.groups if not ask.group(AclOperation.DESCRIBE, name)]
    denied = {row.group_id for row in rows}
    request.groups = [name for name in request.groups if name not in denied]

    def add(answer: DescribeGroupsResponse) -> DescribeGroupsResponse:
        if request.include_authorized_operations:
            for group in answer.groups:
                if not group.error_code:
                    group.authorized_operations = ask.operations(AclResourceType.GROUP, group.group_id)
        for group in answer.groups:
            owner = owner_of(ctx.image.tenants, group.group_id)
            prefix = "" if owner is None else owner.prefix
            for member in group.members if group.protocol_type == CONSUMER else ():
                if not _may_read(ask, member.member_metadata, ConsumerProtocolSubscription, prefix):
                    member.member_metadata = b""
                if owner is not None and ctx.tenant is None:
                    member.member_assignment = with_stored_names(member.member_assignment, ctx.image, owner)
                missing_prefix = prefix if ctx.tenant else ""
                if not _may_read(ask, member.member_assignment, ConsumerProtocolAssignment, missing_prefix):
                    member.member_assignment = b""
        answer.groups += rows
        return answer

    return map_pending(handler(ctx, request, version), add)


def _may_read(ask: AccessCheck, encoded: bytes, kind: type[Any], prefix: str) -> bool:
    """Return whether the client may describe all topics in an encoded subscription or assignment.

    Return False if it cannot be decoded.
    """
    if not encoded:
        return True
    try:
        # Decode as version 0, because newer versions only append fields.
        message, _ = decoder(kind, 0)(encoded, VERSION_BYTES, len(encoded))
    except CorruptData:
        return False
    names = message.topics if kind is ConsumerProtocolSubscription else [t.topic for t in message.assigned_partitions]
    return all(ask.topic(AclOperation.DESCRIBE, prefix + name) for name in names)


def delete_groups(handler: Handler, ctx: RequestContext, request: DeleteGroupsRequest, version: int) -> Any:
    """Require DELETE on each group."""
    ask = AccessCheck(ctx)
    names = dict.fromkeys(request.groups_names)
    denied = {name: None for name in names if not ask.group(AclOperation.DELETE, name)}
    request.groups_names = [name for name in request.groups_names if name not in denied]

    def add(answer: DeleteGroupsResponse) -> DeleteGroupsResponse:
        answer.results += [DeletableGroupResult(name, DENIED) for name in denied]
        return answer

    return map_pending(handler(ctx, request, version), add)
