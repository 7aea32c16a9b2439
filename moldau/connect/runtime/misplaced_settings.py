"""Lists settings that are often misplaced in database connectors. They are ignored with a warning.

Many working Kafka Connect configurations have such settings. Kafka Connect ignores them too, so ignoring them changes
nothing. Only listed names are ignored, so that a typo stays an error. Never list a setting that a user would rely on
for encryption, or to keep data out of a topic or table.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import NamedTuple

from moldau.connect.connector import Connector
from moldau.connect.runtime.plugins import BUILT_IN
from moldau.connect.settings import declared

_POSTGRESQL = ("PostgresConnector",)
_MYSQL = ("MySqlConnector", "MariaDbConnector")
_SOURCES = (*_POSTGRESQL, *_MYSQL, "JdbcSource")
_SINKS = ("JdbcSink", "DebeziumJdbcSink")
_JDBC = ("JdbcSource", *_SINKS)
_ALL = (*_SOURCES, *_SINKS)


class _Rule(NamedTuple):
    connectors: tuple[str, ...]
    names: str  # separated by spaces; * stands for any text
    why: str

    def covers(self, name: str) -> bool:
        return any(re.fullmatch(re.escape(pattern).replace(r"\*", ".*"), name) for pattern in self.names.split())


_RULES = (
    _Rule(
        _ALL,
        "bootstrap.servers group.id plugin.path connector.client.config.override.policy offset.flush.interval.ms"
        " offset.flush.timeout.ms offset.storage offset.storage.* config.storage.* status.storage.*"
        " internal.key.converter* internal.value.converter*",
        "it is a setting of the worker",
    ),
    _Rule(
        _ALL,
        "acks compression.type linger.ms max.request.size request.timeout.ms auto.offset.reset max.poll.records"
        " max.poll.interval.ms producer.acks producer.batch.size producer.buffer.memory producer.compression.type"
        " producer.linger.ms producer.max.request.size producer.request.timeout.ms consumer.auto.offset.reset"
        " consumer.max.poll.records consumer.max.poll.interval.ms",
        "settings of the Kafka client begin with producer.override. or consumer.override.",
    ),
    _Rule(
        _ALL,
        "schemas.enable schema.registry.url decimal.format json.output.decimal.format",
        "settings of converters begin with key.converter. or value.converter.",
    ),
    _Rule(_ALL, "key.serializer value.serializer key.deserializer value.deserializer", "converters do that work"),
    _Rule(_ALL, "connector.id connector.displayName", "it is a label of a user interface"),
    _Rule(
        _ALL,
        "message.max.bytes max.message.bytes replica.fetch.max.bytes retention.ms segment.ms",
        "it is a setting of brokers or topics; for a source's new topics, use the prefix topic.creation.default.",
    ),
    _Rule(_SINKS, "database.type", "connection.url decides that"),
    _Rule(_ALL, "autoReconnect", "a failed task is restarted anyway"),
    _Rule(
        _SOURCES,
        "auto.create auto.evolve insert.mode delete.enabled pk.mode pk.fields behavior.on.null.values",
        "it is a setting of sinks",
    ),
    _Rule(
        (*_POSTGRESQL, *_MYSQL),
        "database.names database.instance database.pdb.name",
        "it is a setting of Debezium's connectors for other databases",
    ),
    _Rule(_POSTGRESQL, "database.trustServerCertificate", "database.sslmode decides what is verified"),
    _Rule(_POSTGRESQL, "database.schema", "schema.include.list selects schemas"),
    _Rule(
        _MYSQL,
        "plugin.name slot.name slot.drop.on.stop publication.name publication.autocreate.mode",
        "it is a setting of PostgreSQL's capture connector",
    ),
    _Rule(
        _JDBC,
        "heartbeat.interval.ms decimal.handling.mode time.precision.mode tombstones.on.delete include.schema.changes"
        " snapshot.mode plugin.name database.server.id database.server.name database.history.* schema.history.*",
        "it is a setting of the capture connectors",
    ),
    _Rule(_SINKS, "poll.interval.ms topic.prefix batch.max.rows numeric.mapping", "it is a setting of sources"),
    _Rule(
        ("JdbcSink",),
        "schema.evolution primary.key.mode primary.key.fields quote.identifiers database.time_zone",
        "it is a setting of Debezium's sink",
    ),
    _Rule(
        ("DebeziumJdbcSink",),
        "dialect.name quote.sql.identifiers db.timezone max.retries retry.backoff.ms connection.attempts"
        " connection.backoff.ms",
        "it is a setting of Confluent's sink",
    ),
)


def misplaced_settings(kind: type[Connector], names: Iterable[str]) -> dict[str, str]:
    """Return the settings among `names` that this connector ignores, each with the reason."""
    target = f"{kind.__module__}:{kind.__name__}"
    rules = [
        rule for plugin in BUILT_IN if plugin.target == target for rule in _RULES if plugin.name in rule.connectors
    ]
    own = declared(kind)
    return {name: rule.why for name in names if name not in own for rule in rules if rule.covers(name)}
