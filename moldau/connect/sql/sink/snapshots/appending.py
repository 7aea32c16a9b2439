"""Decides whether a table appends a row for each record, instead of keeping one row for each source key.

Rows are appended with `insert.mode=insert`, or if the table's key includes record metadata such as the offset or the
time. A change data capture source sometimes sends existing rows again without being asked to. The sink does not append
those rows, because they would be duplicates.
"""

from __future__ import annotations

import re
from collections.abc import Collection

from moldau.connect.records import SinkRecord
from moldau.connect.sql.sink.options import SinkOptions

# Matches the metadata fields from ExtractNewRecordState that differ between events, such as `__ts_ms`.
_EVENT_FIELD = re.compile(r"__(?!deleted$|dbz__|(source_)?(table|schema|db|name|connector)$)")


def appends(options: SinkOptions, record: SinkRecord, event_fields: Collection[str], *, is_log: bool) -> bool:
    """Return whether capturing the same row again would add a duplicate row to the table.

    Args:
        options: The sink's options.
        record: The row's record.
        event_fields: The fields that the sink's transforms fill with record metadata, such as the offset.
        is_log: Whether the table stores change events as rows.
    """
    if options.insert_mode == "insert" or options.pk_mode in ("none", "kafka"):
        return True
    if is_log if options.pk_mode == "record_value" else record.key is None:
        return True
    keyed = record.key if options.pk_mode == "record_key" else record.value
    names = options.pk_fields or (keyed if isinstance(keyed, dict) else ())
    return any(name in event_fields or _EVENT_FIELD.match(name) for name in names)
