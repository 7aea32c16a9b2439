"""Checks at startup that a source or sink has the ACLs that it needs.

Topics that a transform chooses are not known at startup, and are checked only once a write to them was denied.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from moldau.client.config import Connection
from moldau.client.diagnostics.authorization_errors import GROUP, TOPIC, TRANSACTIONAL_ID
from moldau.client.diagnostics.permission_check import RequiredAcl, require_permissions
from moldau.connect.cdc.connector import CaptureSource
from moldau.connect.connector import SourceConnector
from moldau.connect.runtime.config import ConnectorConfig
from moldau.connect.runtime.offsets.offsets_topic import SHARED_TOPIC

_LOGIN = ("sasl.", "ssl.", "security.", "bootstrap.servers")
_SHARED = (
    f"Anyone with access to {SHARED_TOPIC} can read and change the offsets of every source there. If teams share this "
    "cluster, set group.id in the worker's file instead; the worker then uses the topic GROUP-offsets"
)


def require_source_rights(
    connection: Connection, config: ConnectorConfig, offsets_topic: str, transactional_id: str | None
) -> None:
    """Raise KafkaException if a source lacks a permission that it needs.

    The offsets are read with the worker's credentials, and the records are written with the connector's.
    """
    topic = config.given.get("topic", "")
    # Require these rights only for built-in connectors. A user's connector may store no offsets, and its setting
    # `topic` may not mean a Kafka topic.
    is_known = bool(topic) and ":" not in config.given.get("connector.class", "")
    warning = _SHARED if offsets_topic == SHARED_TOPIC else ""
    reading = [RequiredAcl("read,create,describe-configs", TOPIC, offsets_topic, warning=warning)]
    writing = [RequiredAcl("write", TOPIC, offsets_topic, is_vital=is_known, warning=warning)]
    if transactional_id:
        writing.append(RequiredAcl("write", TRANSACTIONAL_ID, transactional_id))
    # Check the topic only if its name is certain. A placeholder or a transform could change it.
    if topic and "$" not in topic and not config.given.get("transforms"):
        writing.append(RequiredAcl("write", TOPIC, topic, is_vital=is_known))
    if any(name.startswith(_LOGIN) for name in config.client):
        require_permissions(connection, reading)
        require_permissions(connection.with_settings(config.client), writing)
    else:
        require_permissions(connection, reading + writing)


def require_topic_rights(connection: Connection, topics: Collection[str], source: SourceConnector) -> None:
    """Raise KafkaException if a source may not write one of these topics. `connection` has the source's login."""
    optional = source.optional_topics if isinstance(source, CaptureSource) else {}
    advice = {
        topic: f"With {setting}, the connector does not need the topic {topic}" for topic, setting in optional.items()
    }
    if rights := [RequiredAcl("write,create", TOPIC, topic, warning=advice.get(topic, "")) for topic in sorted(topics)]:
        require_permissions(connection, rights)


def require_sink_rights(
    connection: Connection, config: ConnectorConfig, group: str, topics: Sequence[str], dead_letters: str | None = None
) -> None:
    """Raise KafkaException if a sink lacks a permission that it needs.

    The topics are read with the connector's credentials, and dead letters are written with the worker's.
    """
    rights = [RequiredAcl("read", GROUP, config.client.get("group.id", group))]
    require_permissions(
        connection.with_settings(config.client), rights + [RequiredAcl("read", TOPIC, topic) for topic in topics]
    )
    if dead_letters:
        require_permissions(connection, [RequiredAcl("write,create", TOPIC, dead_letters, is_vital=False)])
