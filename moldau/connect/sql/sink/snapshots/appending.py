"""Decides whether a table appends a row for each record, instead of keeping one row for each source key.

A table appends with `insert.mode=insert`, or if its key includes the record's offset, time or other metadata. For such
a table, the sink skips the rows that capture repeats automatically.
"""

from __future__ import annotations

import re
from collections.abc import Collection

from moldau.connect.records import SinkRecord
from moldau.connect.sql.sink.options import SinkOptions

# Matches the metadata fields that ExtractNewRecordState adds, except fields that are the same for all events.
_EVENT_FIELD = re.compile(r"__(?!deleted$|dbz__|(source_)?(table|schema|db|name|connector)$)")


def appends(options: SinkOptions, record: SinkRecord, event_fields: Collection[str], *, is_log: bool) -> bool:
    """Return whether a row that is captured a second time would be stored beside the first.

    Args:
        options: The sink's options.
        record: The row's record.
        event_fields: The fields that the sink's transforms fill with facts about each record.
        is_log: Whether the table stores change events as rows.
    """
    if options.insert_mode == "insert" or options.pk_mode in ("none", "kafka"):
        return True
    if is_log if options.pk_mode == "record_value" else record.key is None:
        return True
    keyed = record.key if options.pk_mode == "record_key" else record.value
    names = options.pk_fields or (keyed if isinstance(keyed, dict) else ())
    return any(name in event_fields or _EVENT_FIELD.match(name) for name in names)
