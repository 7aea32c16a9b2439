"""The rights of a connector follow from its `NAME` and from `GROUP`, the worker's `group.id` (default `connect`).

- **A sink** needs `read on topic TOPIC` and `read on group connect-NAME`, and `write,create` on its dead letter topic.
- **A source** needs `write on topic TOPIC`, `read,write,create,describe-configs on topic GROUP-offsets` and
  `write on transactional-id GROUP-NAME-0`.
- **Several tasks** of a source need `write on transactional-id prefixed GROUP-NAME-`. A source runs only as many tasks
  as it has ids for, and logs a warning.
- **A source with `node`** uses the transactional id `GROUP-NAME@NODE-0` instead. `prefixed GROUP-NAME@` covers all
  machines.
- **A source with `topic.creation.*`** needs `create` on its topics, for the login of `admin.override.*` if that is set.
- **Change data capture** needs `write on topic prefixed PREFIX`, and `write` on its heartbeat topic. The login of
  `signal.consumer.*`, or else that of the worker, needs `read` on the signal topic.
- **A transform that routes records** needs `write` on every topic that it chooses. This is not checked at startup.
- **A worker of a Connect cluster** needs its connectors' rights, `read,write,create,describe-configs` on its config and
  status topics, `read on group GROUP` and `write on transactional-id connect-cluster-GROUP`.

A worker with access to `connect-offsets` uses that topic, unless `offset.storage.topic` names another, or the source
has offsets only in `GROUP-offsets`. Offsets are never copied between topics. Before you revoke that access, read each
source's offsets with the REST API. Afterwards, set them again while the source is stopped. Otherwise the source logs a
warning and starts from the beginning.
"""

from __future__ import annotations

from collections.abc import Sequence

from moldau.client.config import Connection
from moldau.client.diagnostics.authorization_errors import GROUP, TOPIC, TRANSACTIONAL_ID
from moldau.client.diagnostics.permission_check import RequiredAcl, require_permissions
from moldau.connect.runtime.config import ConnectorConfig
from moldau.connect.runtime.offsets.offsets_topic import SHARED_TOPIC

_LOGIN = ("sasl.", "ssl.", "security.", "bootstrap.servers")
_SHARED = (
    f"Whoever may use {SHARED_TOPIC} can read and change the offsets of every source there: if teams share this "
    "cluster, set group.id in the worker's file instead, which gives the worker the topic GROUP-offsets"
)


def require_source_rights(
    connection: Connection, config: ConnectorConfig, offsets_topic: str, transactional_id: str | None
) -> None:
    """Raises KafkaException. The worker's login reads the offsets, and the connector's login writes."""
    topic = config.given.get("topic", "")
    # A user's class may store no positions, and its `topic` may be one of another system.
    is_known = bool(topic) and ":" not in config.given.get("connector.class", "")
    warning = _SHARED if offsets_topic == SHARED_TOPIC else ""
    reading = [RequiredAcl("read,create,describe-configs", TOPIC, offsets_topic, warning=warning)]
    writing = [RequiredAcl("write", TOPIC, offsets_topic, is_vital=is_known, warning=warning)]
    if transactional_id:
        writing.append(RequiredAcl("write", TRANSACTIONAL_ID, transactional_id))
    if topic and "$" not in topic and not config.given.get("transforms"):  # otherwise the name is not known yet
        writing.append(RequiredAcl("write", TOPIC, topic, is_vital=is_known))
    if any(name.startswith(_LOGIN) for name in config.client):
        require_permissions(connection, reading)
        require_permissions(connection.with_settings(config.client), writing)
    else:
        require_permissions(connection, reading + writing)


def require_sink_rights(
    connection: Connection, config: ConnectorConfig, group: str, topics: Sequence[str], dead_letters: str | None = None
) -> None:
    """Raises KafkaException. The connector's login reads, and the worker's login writes dead letters."""
    rights = [RequiredAcl("read", GROUP, config.client.get("group.id", group))]
    require_permissions(
        connection.with_settings(config.client), rights + [RequiredAcl("read", TOPIC, topic) for topic in topics]
    )
    if dead_letters:
        require_permissions(connection, [RequiredAcl("write,create", TOPIC, dead_letters, is_vital=False)])
