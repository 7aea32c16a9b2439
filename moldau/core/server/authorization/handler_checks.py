"""ACL checks made by the handlers themselves. They cover topics that do not appear in the request.

Fetch and ShareFetch check on each read, because a session can outlive a permission. ConsumerGroupHeartbeat checks the
topics that match a regular expression.
"""

from __future__ import annotations

from collections.abc import Callable

from moldau.core.base.errors import ErrorCode
from moldau.core.server.authorization.access_check import AccessCheck
from moldau.core.server.dispatch.context import RequestContext
from moldau.security.acl import AclOperation

DENIED = ErrorCode.TOPIC_AUTHORIZATION_FAILED


def describable(ctx: RequestContext) -> Callable[[str], bool] | None:
    """Return a test for whether the client may describe a topic, or None if there is no authorizer."""
    if ctx.services.authorizer is None:
        return None
    ask = AccessCheck(ctx)
    return lambda name: ask.topic(AclOperation.DESCRIBE, name)


def may_read(
    ctx: RequestContext, topic: str, topic_id: bytes, *, follower: bool = False, is_audited: bool = True
) -> bool:
    """Return whether the client may read a topic, given by name or id. An unknown id is allowed.

    A follower needs CLUSTER_ACTION, which covers all topics. Any other permitted read is reported to the audit log,
    unless `is_audited` is false because the client gets no records.
    """
    if follower:
        return AccessCheck(ctx).cluster(AclOperation.CLUSTER_ACTION)
    if not topic:
        image = ctx.services.controller.image.topics_by_id.get(topic_id)
        if image is None:
            return True
        topic = image.name
    allowed = AccessCheck(ctx).topic(AclOperation.READ, topic)
    if ctx.services.audit_access is not None and allowed and is_audited:
        ctx.services.audit_access(ctx, "read", topic)
    return allowed


def denial_of(ctx: RequestContext, topic_id: bytes) -> ErrorCode:
    """Return the error code for a topic that the client may not read.

    A tenant gets UNKNOWN_TOPIC_ID for another owner's topic, so that it cannot tell that the topic exists.
    """
    tenant = ctx.tenant
    is_foreign = tenant is not None and tenant.own_topic(ctx.image.topics_by_id[topic_id].name) is None
    return ErrorCode.UNKNOWN_TOPIC_ID if is_foreign else DENIED
