"""Which connectors a user may see, by the cluster's ACLs. Workers with logins and the console apply this rule."""

from __future__ import annotations

from collections.abc import Sequence

from moldau.client.connect_rest import ConnectorStatus, connector_topics, sink_group
from moldau.client.permissions import Permissions
from moldau.security.acl import AclOperation


def may_see_details(user: Permissions) -> bool:
    """Whether the user may see connectors' configs, offsets and error messages, which can quote records."""
    return user.allows_cluster(AclOperation.DESCRIBE_CONFIGS) or user.allows_cluster(AclOperation.ALTER)


def own_connectors(connectors: Sequence[ConnectorStatus], user: Permissions) -> list[ConnectorStatus]:
    """The connectors that the user may see.

    Teams read each other's topics, so a connector is the user's only if they may write its topics, or see them and its
    consumer group. One that lists no topics (it has a pattern or a prefix) needs a permission on the cluster.
    """
    if user.allows_cluster(AclOperation.DESCRIBE) or may_see_details(user):
        return list(connectors)
    named = {topic for each in connectors for topic in connector_topics(each.config)}
    visible = set(user.allowed_topics(AclOperation.DESCRIBE, named))
    writable = set(user.allowed_topics(AclOperation.WRITE, named))
    groups = user.visible_groups({sink_group(each) for each in connectors if each.kind == "sink"})

    def is_own(connector: ConnectorStatus) -> bool:
        topics = connector_topics(connector.config)
        has_group = connector.kind == "sink" and sink_group(connector) in groups
        return bool(topics) and (visible if has_group else writable).issuperset(topics)

    return list(filter(is_own, connectors))
