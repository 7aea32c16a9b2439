"""The rights that a connector's task needs, checked when it starts."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from moldau.client.config import Connection
from moldau.client.denials import GROUP, TOPIC, TRANSACTIONAL_ID
from moldau.client.rights import Right, require_rights
from moldau.connect.config import ConnectorConfig


def require_source_rights(
    connection: Connection, config: ConnectorConfig, offsets_topic: str, transactional_id: str | None
) -> None:
    """Raises KafkaException. The worker's login reads the offsets, and the connector's login writes."""
    own = _own_connection(connection, config)
    reading = Right("read,create,describe-configs", TOPIC, offsets_topic)
    writing = [Right("write", TOPIC, offsets_topic)]
    if transactional_id:
        writing.append(Right("write", TRANSACTIONAL_ID, transactional_id))
    topic = config.given.get("topic", "")
    if topic and "$" not in topic and not config.given.get("transforms"):  # otherwise the name is not known yet
        writing.append(Right("write", TOPIC, topic))
    if config.client:
        require_rights(connection, [reading])
        require_rights(own, writing)
    else:
        require_rights(connection, [Right("read,write,create,describe-configs", TOPIC, offsets_topic), *writing[1:]])


def require_sink_rights(connection: Connection, config: ConnectorConfig, group: str, topics: Sequence[str]) -> None:
    """Raises KafkaException."""
    rights = [Right("read", GROUP, config.client.get("group.id", group))]
    require_rights(_own_connection(connection, config), rights + [Right("read", TOPIC, topic) for topic in topics])


def _own_connection(connection: Connection, config: ConnectorConfig) -> Connection:
    settings = {**connection.settings, **config.client}
    return replace(connection, bootstrap=settings.get("bootstrap.servers", connection.bootstrap), settings=settings)
