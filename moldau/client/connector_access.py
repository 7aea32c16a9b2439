"""Decides from the cluster's ACLs which connectors a user may see. Workers with logins and the console use it."""

from __future__ import annotations

from collections.abc import Sequence

from moldau.client.connect_rest import ConnectorStatus, connector_topics, sink_group
from moldau.client.permissions import Permissions
from moldau.security.acl import AclOperation


def may_see_details(user: Permissions) -> bool:
    """Return whether the user may see connectors' configs, offsets and errors, which can quote records."""
    return user.allows_cluster(AclOperation.DESCRIBE_CONFIGS) or user.allows_cluster(AclOperation.ALTER)


def own_connectors(connectors: Sequence[ConnectorStatus], user: Permissions) -> list[ConnectorStatus]:
    """Return the connectors that the user may see.

    A user with DESCRIBE, DESCRIBE_CONFIGS or ALTER on the cluster sees all connectors. Other users see a connector if
    they may write all its topics. They also see a sink if they may describe its topics and its group. Read access to
    the topics is not enough, because teams read each other's topics. A connector that uses a pattern or prefix lists no
    topics. Only users with one of the three cluster rights see such a connector.
    """
    if user.allows_cluster(AclOperation.DESCRIBE) or may_see_details(user):
        return list(connectors)
    named = {topic for connector in connectors for topic in connector_topics(connector.config)}
    visible = set(user.allowed_topics(AclOperation.DESCRIBE, named))
    writable = set(user.allowed_topics(AclOperation.WRITE, named))
    groups = user.visible_groups({sink_group(status) for status in connectors if status.kind == "sink"})

    def is_own(connector: ConnectorStatus) -> bool:
        topics = connector_topics(connector.config)
        has_group = connector.kind == "sink" and sink_group(connector) in groups
        return bool(topics) and (visible if has_group else writable).issuperset(topics)

    return list(filter(is_own, connectors))
