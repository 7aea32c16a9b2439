"""Decides which names a client may see, in responses and in metrics.

A topic, group or transactional id is visible with DESCRIBE on it, or with DESCRIBE or DESCRIBE_CONFIGS on the cluster,
because Kafka's listings for administrators contain everything.
"""

from __future__ import annotations

from moldau.core.protocol.schema import EntityType
from moldau.core.server.authorizing.asking import java_host
from moldau.core.server.context import Context
from moldau.security.acl import CLUSTER_NAME, Authorizer, Operation, Resource

# The resource type for each entity type of a message field.
ENTITIES: dict[EntityType, Resource] = {
    "topicName": Resource.TOPIC,
    "groupId": Resource.GROUP,
    "transactionalId": Resource.TRANSACTIONAL_ID,
}


class Visibility:
    """What one reader may see."""

    __slots__ = ("_authorizer", "_host", "_principal")

    def __init__(self, authorizer: Authorizer, principal: str, host: str) -> None:
        self._authorizer = authorizer
        self._principal = principal
        self._host = host

    def sees(self, kind: Resource, name: str) -> bool:
        """Whether the client may learn that this resource exists."""
        allows = self._authorizer.allows
        return (
            allows(self._principal, self._host, Operation.DESCRIBE, kind, name)
            or allows(self._principal, self._host, Operation.DESCRIBE, Resource.CLUSTER, CLUSTER_NAME)
            or allows(self._principal, self._host, Operation.DESCRIBE_CONFIGS, Resource.CLUSTER, CLUSTER_NAME)
        )


def visibility_for(ctx: Context) -> Visibility | None:
    """What the sender of a request may see; None without an authorizer, when everything is visible."""
    authorizer = ctx.services.authorizer
    return None if authorizer is None else Visibility(authorizer, ctx.principal, java_host(ctx.client_host))
