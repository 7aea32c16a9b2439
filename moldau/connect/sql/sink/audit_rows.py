"""Tells an application's own audit records from change events that have no schema and no `source.connector`.

Both have the fields `op`, `source`, and `before` or `after`. The fields that the sink is told to store decide.
"""

from __future__ import annotations

from moldau.connect.records import SinkRecord
from moldau.connect.sql.database import SqlTable
from moldau.connect.sql.sink.envelopes import changed_row
from moldau.connect.sql.sink.options import SinkOptions

_EVENT_FIELDS = ("op", "source")
# The fields of Debezium's envelope, apart from its rows. A captured table may have columns with the same names.
_METADATA_FIELDS = frozenset({*_EVENT_FIELDS, "transaction", "ts_ms", "ts_us", "ts_ns"})


def is_audit_row(options: SinkOptions, table: SqlTable | None, record: SinkRecord) -> bool:
    """Return whether a record that looks like a change event must be stored as a row.

    The sink is told to store the fields that its settings name, and the fields that have a column. The record is a row
    if one of these fields is only at its top level, and none is only in its changed row.
    """
    key_fields = set(options.pk_fields if options.pk_mode == "record_value" else ())

    def is_written(field: str) -> bool:
        return options.is_written is None or options.is_written(record.topic, field)

    def is_stored(field: str) -> bool:
        is_named = field in options.listed_fields or (table is not None and table.column(field) is not None)
        return field in key_fields or (is_named and is_written(field))

    # Unless a setting names or excludes `op` and `source`, a table of audit rows has a column for both.
    if key_fields.isdisjoint(_EVENT_FIELDS) and not all(map(is_stored, filter(is_written, _EVENT_FIELDS))):
        return False
    outer_fields = set(filter(is_stored, record.value))
    row_fields = set(changed_row(record.value))
    if outer_fields <= row_fields:
        return False
    # The record's key fills its columns in both cases, so these columns decide nothing.
    if options.pk_mode == "record_key":
        row_fields.difference_update(options.pk_fields or (record.key if isinstance(record.key, dict) else ()))
    # A delete may have only the key, and a truncate has no row. Their table may still have a column such as `source`.
    if not row_fields:
        return not outer_fields <= _METADATA_FIELDS
    return not any(map(is_stored, row_fields - outer_fields))
