"""Keeps one large row from stopping the capture of all tables.

A topic's size limit is raised when its first large record arrives, unless somebody has set that limit for the topic. A
record that still does not fit is left out, and the connector reports the gap until the table is read again.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence

from confluent_kafka import KafkaError, KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.errors import error_text
from moldau.connect.cdc.connector import CaptureSource
from moldau.connect.records import SourceRecord
from moldau.connect.runtime.source.topic_creation import TopicCreation
from moldau.connect.runtime.source.topic_size_limit import DEFAULT_BYTES

logger = logging.getLogger("moldau.connect")

_LIMIT = "max.message.bytes"
# A shorter value fits any default limit together with its key and headers. Checking only the value is much faster.
_SMALL_BYTES = DEFAULT_BYTES // 4
_OVERHEAD_BYTES = 1024  # of a batch and its record, including a trace header
_REFUSALS = (KafkaError.TOPIC_AUTHORIZATION_FAILED, KafkaError.POLICY_VIOLATION, KafkaError.INVALID_CONFIG)


class LargeRecords:
    """Makes room for a capture connector's large records, or leaves them out, during one run of its task."""

    def __init__(self, source: CaptureSource, connection: Connection, new_topics: TopicCreation) -> None:
        self._source = source
        self._connection = connection
        self._new_topics = new_topics
        self._limits: dict[str, int] = {}

    def fitting(self, records: Sequence[SourceRecord]) -> Sequence[SourceRecord]:
        """Return the converted records without those that are too large. Raise KafkaException during an outage."""
        large = [record for record in records if len(record.value or b"") > _SMALL_BYTES]
        left_out = {id(record) for record in large if self._leaves_out(record)}
        return [record for record in records if id(record) not in left_out] if left_out else records

    def _leaves_out(self, record: SourceRecord) -> bool:
        """Return whether a record is left out. If it is, report a gap for the tables of its topic."""
        source = self._source
        size = _stored_size(record)
        obstacle = self._obstacle(record.topic, size) if size > DEFAULT_BYTES else None
        if obstacle is None:
            return False
        route = source.destinations.route
        # If the table is not known, no gap can be reported. The record is then sent, and fails the task.
        tables = [table for table in source.history.captured() if route(source.topic(*table)) == record.topic]
        for table in tables:
            source.gaps.note_lost_row(table, f"its record needs {size} bytes. Exclude the large column, or {obstacle}")
        source.counts["oversized_records"] += bool(tables)
        return bool(tables)

    def _obstacle(self, topic: str, size: int) -> str | None:
        """Return what the user must do so that a topic takes a record of this size, or None if it takes the record."""
        if size > self._source.record_bytes_max:
            return f"raise moldau.record.max.bytes and the topic's {_LIMIT}"
        if size <= self._limits.get(topic, 0):
            return None
        advice = f"run `moldau topic alter {topic} --set {_LIMIT}={self._source.record_bytes_max}`"
        try:
            self._limits[topic] = self._raised_limit(topic, size)
        except KafkaException as error:
            if error.args[0].code() not in _REFUSALS:
                raise
            return f"{advice}, and let the connector describe the topic's configs ({error_text(error)})"
        return None if size <= self._limits[topic] else advice

    def _raised_limit(self, topic: str, size: int) -> int:
        """Return a topic's size limit. First raise it if it is the broker's default, and is below `size`."""
        cluster = Admin(self._connection)
        if not cluster.has_topic(topic):
            self._new_topics.create_empty([topic])
        limit = next(config for config in cluster.topic_configs(topic) if config.name == _LIMIT)
        current = int(limit.value or DEFAULT_BYTES)
        if size <= current or limit.source == "DYNAMIC_TOPIC_CONFIG":
            return current
        raised = self._source.record_bytes_max
        cluster.alter_topic(topic, {_LIMIT: str(raised)}, [], validate_only=False)
        logger.info("%s has raised %s of topic %s to %d for a large row", self._source.name, _LIMIT, topic, raised)
        return raised


def _stored_size(record: SourceRecord) -> int:
    """Return the most bytes that a batch with only this record can have."""
    headers = sum(len(name) + len(value or b"") for name, value in record.headers)
    size = len(record.key or b"") + len(record.value) + headers
    return size + size // 100 + _OVERHEAD_BYTES  # compression slightly enlarges incompressible data
