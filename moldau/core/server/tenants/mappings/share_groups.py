"""Adds and removes the tenant's prefix in the share group APIs.

The share coordinator's APIs are rejected, because they are only for brokers.

The topic ids in a share session are passed on unchanged, because a tenant can gain or lose access to a topic during the
session. Instead, access is checked on every use, and an id that the tenant may not see is reported as unknown. See
`moldau.core.server.authorization.handler_checks`.
"""

from __future__ import annotations

from typing import Any

from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.coordinators.share.operations import OPERATIONS
from moldau.core.protocol.messages.alter_share_group_offsets import AlterShareGroupOffsetsRequest
from moldau.core.protocol.messages.delete_share_group_offsets import DeleteShareGroupOffsetsRequest
from moldau.core.protocol.messages.describe_share_group_offsets import DescribeShareGroupOffsetsRequest
from moldau.core.protocol.messages.share_acknowledge import ShareAcknowledgeRequest
from moldau.core.protocol.messages.share_fetch import ShareFetchRequest
from moldau.core.protocol.messages.share_group_describe import DescribedGroup, ShareGroupDescribeRequest
from moldau.core.protocol.messages.share_group_heartbeat import ShareGroupHeartbeatRequest
from moldau.core.server.handlers.common.share_requests import INVALID_GROUP_ID
from moldau.core.server.network.tenant_throttling import limit_share_fetch
from moldau.core.server.tenants.declarations import Serve, declare, reject
from moldau.core.server.tenants.fields import PLAIN, TEXT
from moldau.core.server.tenants.mappings.groups import GROUP_TEXT, SUBSCRIPTION, reject_blank_id
from moldau.core.server.tenants.partial_requests import rejecting
from moldau.core.server.tenants.scope import TenantScope


def _reject_empty_id(_scope: TenantScope, request: Any, serve: Serve) -> Any:
    """Reject an empty group id. After the tenant's prefix is added, it would no longer look empty."""
    if not request.group_id:
        raise KafkaError(INVALID_GROUP_ID.code, INVALID_GROUP_ID.message)
    return serve(request)


def _undescribable(_scope: TenantScope, group_id: str) -> DescribedGroup | None:
    """Return the error result for an empty group id, or None for any other id."""
    return None if group_id else DescribedGroup(ErrorCode.INVALID_GROUP_ID, None, group_id)


def _within_fetch_rate(scope: TenantScope, request: ShareFetchRequest, serve: Serve) -> Any:
    """Limit the size of a ShareFetch according to the tenant's fetch rate.

    Applying the limit here adds no cost to other requests.
    """
    if scope.ctx.account is not None:
        limit_share_fetch(scope.ctx.account, request)
    return serve(request)


declare(
    ShareGroupHeartbeatRequest,
    plain="member_id rack_id",
    request={"subscribed_topic_names": SUBSCRIPTION},
    outside=reject_blank_id,
)
declare(
    ShareGroupDescribeRequest,
    plain="group_state assignor_name member_id rack_id client_id client_host",
    response={"groups.error_message": GROUP_TEXT},
    outside=rejecting("group_ids", "groups", _undescribable),
)
declare(
    ShareFetchRequest,
    plain="member_id host rack",
    request={"topics.topic_id": PLAIN, "forgotten_topics_data.topic_id": PLAIN},
    response={"responses.topic_id": PLAIN, "responses.partitions.acknowledge_error_message": TEXT},
    outside=_within_fetch_rate,
)
declare(
    ShareAcknowledgeRequest,
    plain="member_id host rack",
    request={"topics.topic_id": PLAIN},
    response={"responses.topic_id": PLAIN},
)
declare(DescribeShareGroupOffsetsRequest)
declare(AlterShareGroupOffsetsRequest, outside=_reject_empty_id)
declare(DeleteShareGroupOffsetsRequest, outside=_reject_empty_id)

reject(*(operation.request for operation in OPERATIONS))
