"""Builds the BEGIN and END records and the `transaction` blocks of `provide.transaction.metadata`."""

from __future__ import annotations

from collections import Counter
from typing import Any

from moldau.connect.cdc.connector import CaptureSource
from moldau.connect.cdc.names import TableId
from moldau.connect.cdc.schemas import INT64, STRING, connector_struct, optional
from moldau.connect.records import Schema, SourceRecord

_COLLECTION = Schema("struct", True, "event.collection", {"data_collection": STRING, "event_count": INT64}, version=1)
_KEY = connector_struct("common.TransactionMetadataKey", id=STRING)
_VALUE = connector_struct(
    "common.TransactionMetadataValue",
    status=STRING,
    id=STRING,
    event_count=optional(INT64),
    data_collections=Schema("array", optional=True, items=_COLLECTION),
    ts_ms=INT64,
)


class TransactionMetadata:
    """Counts the changes of the current transaction.

    The counts are not stored. A connector that resumes inside a transaction must therefore count from the transaction's
    start: it builds the earlier records again, but does not send them.
    """

    def __init__(self, connector: CaptureSource) -> None:
        self._topic = connector.topic(connector.transaction_suffix)
        self._counts: Counter[TableId] = Counter()
        self._total = 0
        self.id = ""

    def begin(self, transaction_id: str, time_ms: int) -> SourceRecord:
        """Start counting the events of a database transaction, and return its BEGIN record."""
        self.id = transaction_id
        self._total = 0
        self._counts.clear()
        return self._record("BEGIN", None, None, time_ms)

    def count(self, table: TableId) -> dict[str, Any]:
        """Count a change of a table, and return the `transaction` block for its record."""
        self._total += 1
        self._counts[table] += 1
        return {"id": self.id, "total_order": self._total, "data_collection_order": self._counts[table]}

    def end(self, time_ms: int) -> SourceRecord:
        tables = [{"data_collection": str(table), "event_count": count} for table, count in self._counts.items()]
        return self._record("END", self._total, tables or None, time_ms)

    def _record(self, status: str, count: int | None, tables: list[Any] | None, time_ms: int) -> SourceRecord:
        value = {"status": status, "id": self.id, "event_count": count, "data_collections": tables, "ts_ms": time_ms}
        return SourceRecord(self._topic, value, {"id": self.id}, None, (), _VALUE, _KEY)
