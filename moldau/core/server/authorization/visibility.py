"""Decides which names a client may see, in responses and in metrics.

A topic, group or transactional id is visible with DESCRIBE on it, or with DESCRIBE or DESCRIBE_CONFIGS on the cluster,
because Kafka's listings for administrators contain everything. A tenant's cluster contains only its own.
"""

from __future__ import annotations

from typing import NamedTuple

from moldau.core.protocol.schema import EntityType
from moldau.core.server.authorization.access_check import java_host
from moldau.core.server.dispatch.context import RequestContext
from moldau.security.acl import CLUSTER_NAME, NO_GROUPS, AclOperation, AclResourceType, Authorizer

# The resource type for each entity type of a message field.
ENTITIES: dict[EntityType, AclResourceType] = {
    "topicName": AclResourceType.TOPIC,
    "groupId": AclResourceType.GROUP,
    "transactionalId": AclResourceType.TRANSACTIONAL_ID,
}


class NameVisibility(NamedTuple):
    """What one reader may see."""

    authorizer: Authorizer
    principal: str
    host: str
    groups: frozenset[str] = NO_GROUPS

    def sees(self, kind: AclResourceType, name: str) -> bool:
        """Whether the client may learn that this resource exists."""
        if self._may(AclOperation.DESCRIBE, kind, name):
            return True
        return self.authorizer.reaches(self.principal, AclOperation.DESCRIBE, kind, name) and (
            self._may(AclOperation.DESCRIBE, AclResourceType.CLUSTER, CLUSTER_NAME)
            or self._may(AclOperation.DESCRIBE_CONFIGS, AclResourceType.CLUSTER, CLUSTER_NAME)
        )

    def _may(self, operation: AclOperation, kind: AclResourceType, name: str) -> bool:
        return self.authorizer.allows(self.principal, self.host, operation, kind, name, self.groups)


def visibility_for(ctx: RequestContext) -> NameVisibility | None:
    """What the sender of a request may see; None without an authorizer, when everything is visible."""
    authorizer = ctx.services.authorizer
    if authorizer is None:
        return None
    return NameVisibility(authorizer, ctx.principal, java_host(ctx.client_host), ctx.principal_groups)
