"""Builds records from logical messages, which applications write with pg_logical_emit_message()."""

from __future__ import annotations

import time
from typing import Any

from moldau.connect.cdc.events import Source
from moldau.connect.cdc.postgresql.pgoutput import LogicalMessage
from moldau.connect.cdc.postgresql.settings import PostgresSettings
from moldau.connect.cdc.postgresql.source_info import SOURCE
from moldau.connect.cdc.schemas import INT64, STRING, TRANSACTION_BLOCK, binary, connector_struct, optional
from moldau.connect.records import SourceRecord

_KEY = connector_struct("postgresql.MessageKey", prefix=optional(STRING))


class MessageEvents:
    """Builds the records of the topic PREFIX.message."""

    def __init__(self, settings: PostgresSettings) -> None:
        content, self._convert = binary(settings.binary_mode)
        message = connector_struct("postgresql.Message", prefix=optional(STRING), content=optional(content))
        self._schema = connector_struct(
            "postgresql.MessageValue",
            op=STRING,
            ts_ms=optional(INT64),
            source=SOURCE,
            transaction=TRANSACTION_BLOCK,
            message=message,
        )
        self._topic = settings.topic("message")

    def record(self, message: LogicalMessage, source: Source, transaction: dict[str, Any] | None) -> SourceRecord:
        """Convert a PostgreSQL logical decoding message to a record in Debezium's format."""
        content = {"prefix": message.prefix, "content": self._convert(message.content)}
        now_ms = time.time_ns() // 1_000_000
        value = {"op": "m", "ts_ms": now_ms, "source": source, "transaction": transaction, "message": content}
        return SourceRecord(self._topic, value, {"prefix": message.prefix}, None, (), self._schema, _KEY)
