"""Adds and removes a tenant's name prefix in the APIs for classic and KIP-848 groups and their offsets.

Consumer protocol bytes and regular expressions pass unchanged, so their topic names lack the tenant's prefix. The
coordinator takes that into account: see `moldau.core.coordinators.group.tenant_topics`.
"""

from __future__ import annotations

from typing import Any

from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.coordinators.group.requests import JoinResult
from moldau.core.protocol.api_keys import APIS
from moldau.core.protocol.messages.consumer_group_describe import ConsumerGroupDescribeRequest, DescribedGroup
from moldau.core.protocol.messages.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest
from moldau.core.protocol.messages.delete_groups import DeleteGroupsRequest
from moldau.core.protocol.messages.describe_groups import DescribeGroupsRequest
from moldau.core.protocol.messages.heartbeat import HeartbeatRequest
from moldau.core.protocol.messages.join_group import JoinGroupRequest
from moldau.core.protocol.messages.leave_group import LeaveGroupRequest
from moldau.core.protocol.messages.list_groups import ListGroupsRequest
from moldau.core.protocol.messages.offset_commit import OffsetCommitRequest
from moldau.core.protocol.messages.offset_delete import OffsetDeleteRequest
from moldau.core.protocol.messages.offset_fetch import OffsetFetchRequest
from moldau.core.protocol.messages.sync_group import SyncGroupRequest
from moldau.core.protocol.schema import schema_of
from moldau.core.server.handlers.join_group import join_response
from moldau.core.server.tenants.declarations import Serve, declare, rejection
from moldau.core.server.tenants.fields import TEXT, TOPIC, FieldKind
from moldau.core.server.tenants.in_place import group_in_place, topics_in_place
from moldau.core.server.tenants.partial_requests import rejecting
from moldau.core.server.tenants.scope import TenantScope

MEMBER = "member_id group_instance_id"


def _stored_subscription(scope: TenantScope, name: str, _holder: Any) -> str:
    """Add the tenant's prefix to a topic name in a subscription.

    If the name is an alias for a shared topic, the alias is not resolved, because it may later point to another topic.
    """
    return scope.tenant.stored_name(name) if name in scope.tenant.shares else scope.stored_topic(name)


def _own_group_text(scope: TenantScope, text: str, row: Any) -> str:
    """Remove the tenant's prefix from an error message about a group.

    The usual method, `own_text`, looks for the prefix in each word. That can fail for a group id, which may contain any
    character.
    """
    if text.startswith(f"Group {row.group_id} "):
        return text.replace(scope.tenant.prefix, "", 1)
    return scope.own_text(text)


def _own_heartbeat_text(scope: TenantScope, text: str, _holder: Any) -> str:
    """Remove the tenant's prefix from a heartbeat's error message.

    A message that quotes the client's regular expression is left unchanged.
    """
    return text if text.startswith("SubscribedTopicRegex ") else scope.own_text(text)


GROUP_TEXT = FieldKind(TEXT.inward, _own_group_text)
SUBSCRIPTION = FieldKind(_stored_subscription, TOPIC.outward)


# As in Kafka, OffsetCommit and OffsetFetch accept an empty group id, so they do not use these checks.


def _reject_empty_id(scope: TenantScope, request: Any, serve: Serve) -> Any:
    """Reject an empty group id. The handler would miss it, because the id is not empty with the tenant's prefix."""
    if request.group_id:
        return serve(request)
    return rejection(APIS[schema_of(type(request)).key], request, scope.version, ErrorCode.INVALID_GROUP_ID)


def _reject_empty_join(scope: TenantScope, request: JoinGroupRequest, serve: Serve) -> Any:
    """Reject a JoinGroup with an empty group id. With the tenant's prefix, the id would no longer be empty."""
    if request.group_id:
        return serve(request)
    return join_response(JoinResult(error=ErrorCode.INVALID_GROUP_ID, member_id=request.member_id), scope.version)


def reject_blank_id(_scope: TenantScope, request: Any, serve: Serve) -> Any:
    """Reject a blank group id. The handler would miss it, because the id is not blank with the tenant's prefix."""
    if request.group_id.strip():
        return serve(request)
    raise KafkaError(ErrorCode.INVALID_REQUEST, "GroupId can't be empty.")


def _undescribable(_scope: TenantScope, group_id: str) -> DescribedGroup | None:
    """Return the error result for an empty group id, or None for any other id."""
    return None if group_id else DescribedGroup(ErrorCode.INVALID_GROUP_ID, None, group_id)


declare(OffsetCommitRequest, plain=f"{MEMBER} committed_metadata", tune=topics_in_place)
declare(OffsetFetchRequest, plain="member_id partitions.metadata")
declare(OffsetDeleteRequest, outside=_reject_empty_id)
declare(
    JoinGroupRequest,
    plain=f"{MEMBER} protocol_type protocol_name protocols.name metadata reason leader",
    outside=_reject_empty_join,
)
declare(SyncGroupRequest, plain=f"{MEMBER} protocol_type protocol_name assignment", outside=_reject_empty_id)
declare(HeartbeatRequest, plain=MEMBER, outside=_reject_empty_id, tune=group_in_place)
declare(LeaveGroupRequest, plain=f"{MEMBER} reason", outside=_reject_empty_id)
declare(
    DescribeGroupsRequest,
    plain=f"{MEMBER} group_state protocol_type protocol_data client_id client_host member_metadata member_assignment",
    response={"groups.error_message": GROUP_TEXT},
)
declare(ListGroupsRequest, plain="states_filter types_filter protocol_type group_state group_type")
declare(DeleteGroupsRequest)
declare(
    ConsumerGroupHeartbeatRequest,
    plain="member_id instance_id rack_id subscribed_topic_regex server_assignor",
    request={"subscribed_topic_names": SUBSCRIPTION},
    response={"error_message": FieldKind(TEXT.inward, _own_heartbeat_text)},
    outside=reject_blank_id,
)
declare(
    ConsumerGroupDescribeRequest,
    plain="group_state assignor_name member_id instance_id rack_id client_id client_host subscribed_topic_regex",
    response={"groups.error_message": GROUP_TEXT},
    outside=rejecting("group_ids", "groups", _undescribable),
)
