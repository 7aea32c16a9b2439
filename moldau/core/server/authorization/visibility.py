"""A client sees the name of a topic, group or transactional id only if it may describe it.

- This holds for responses, error messages and metrics. The broker's log may contain any name.
- Anyone who may describe the cluster or its configs sees all names, because Kafka's listings for administrators contain
  everything. A tenant's cluster contains only the tenant's own names.
- Members of a consumer group see each other's subscriptions, because one of them assigns the partitions. Other clients
  see the subscriptions only if they may describe the group and all topics in them.
- The metrics listener shows the names that `moldau.metrics.principal` may see. Grant it `describe` on the topics and
  groups of your dashboards. Totals over all topics are visible to everyone who reaches the listener.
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
