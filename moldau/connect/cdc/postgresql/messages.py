"""The records of logical messages, which applications write with pg_logical_emit_message()."""

from __future__ import annotations

import time
from typing import Any

from moldau.connect.cdc.events import Source
from moldau.connect.cdc.postgresql.pgoutput import LogicalMessage
from moldau.connect.cdc.postgresql.settings import PostgresSettings
from moldau.connect.cdc.postgresql.source_info import SOURCE
from moldau.connect.cdc.schemas import INT64, STRING, TRANSACTION_BLOCK, binary, optional
from moldau.connect.records import Schema, SourceRecord


def _struct(name: str, **fields: Schema) -> Schema:
    return Schema("struct", name=f"io.debezium.connector.postgresql.{name}", version=1, fields=fields)


_KEY = _struct("MessageKey", prefix=optional(STRING))


class MessageEvents:
    """Builds the records of the topic PREFIX.message."""

    def __init__(self, settings: PostgresSettings) -> None:
        content, self._convert = binary(settings.binary_mode)
        message = _struct("Message", prefix=optional(STRING), content=optional(content))
        self._schema = _struct(
            "MessageValue",
            op=STRING,
            ts_ms=optional(INT64),
            source=SOURCE,
            transaction=TRANSACTION_BLOCK,
            message=message,
        )
        self._topic = settings.topic("message")

    def record(self, message: LogicalMessage, source: Source, transaction: dict[str, Any] | None) -> SourceRecord:
        content = {"prefix": message.prefix, "content": self._convert(message.content)}
        value = {
            "op": "m",
            "ts_ms": time.time_ns() // 1_000_000,
            "source": source,
            "transaction": transaction,
            "message": content,
        }
        return SourceRecord(self._topic, value, {"prefix": message.prefix}, None, (), self._schema, _KEY)
