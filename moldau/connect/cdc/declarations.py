"""Decides whether a captured table may be declared, and derives its declaration from the schemas of its records."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from moldau.client.views.captured_tables import ColumnRename, TableDeclaration
from moldau.connect.cdc.connector import CaptureSource
from moldau.connect.cdc.names import TableId
from moldau.connect.cdc.sql_types import is_inexact, sql_type
from moldau.connect.converters import Converter
from moldau.connect.records import Schema
from moldau.serialization.changes.placeholder import PLACEHOLDER

_FORMATS = {
    "JsonConverter": "json",
    "StringConverter": "json",  # it writes a struct as JSON
    "MessagePackConverter": "msgpack",
    "AvroConverter": "avro",
    "ProtobufConverter": "protobuf",
    "JsonSchemaConverter": "json-schema",
}


class Layout(NamedTuple):
    """The schemas of a table's records, and the entries of their header `moldau.renames`.

    `is_complete` is false for the layout of a single record, which may lack the key or generated columns.
    """

    key: Schema | None
    value: Schema
    renames: Sequence[tuple[str, str | None, int | str]]
    is_complete: bool = False


def obstacle(source: CaptureSource, converters: Sequence[Converter]) -> str | None:
    """Return why readers could not compute a table's rows from the connector's records, or None if they can."""
    if source.kept_operations or {"c", "u"}.intersection(source.skipped_operations):
        return "skipped.operations leaves out changes"
    if not source.rereads:
        return "moldau.reread.enabled is false"
    if source.placeholder != PLACEHOLDER:
        return "unavailable.value.placeholder is set"
    if not source.sends_types_header:
        return "moldau.types.header is false"
    for converter in converters:
        if type(converter).__name__ not in _FORMATS:
            return f"SQL cannot read the format of {type(converter).__name__}"
    return None


def declaration_of(
    source: CaptureSource,
    converters: Sequence[Converter],
    table: TableId,
    layout: Layout,
    stored: TableDeclaration | None,
    now_ms: int,
) -> TableDeclaration:
    """Return the declaration that replaces `stored`. `converters` are those of the key and the value."""
    source_types = source.history.source_types.get(table, {})
    fields = layout.value.fields["after"].fields
    columns = {name: sql_type(field, source_types.get(name)) for name, field in fields.items()}
    inexact = {name for name, field in fields.items() if is_inexact(field, source_types.get(name))}
    inexact |= {*(stored.inexact_columns if stored else ())} - fields.keys()
    renames = all_renames(layout.renames, stored, now_ms)
    # A missing column was not dropped, unless the renames say so.
    if stored is not None and not layout.is_complete and renames == stored.renames:
        kept = {name: kind for name, kind in stored.columns.items() if source.columns.match(f"{table}.{name}")}
        if columns.keys() < kept.keys():
            source_types = {
                name: kind for name, kind in stored.source_types.items() if name not in columns
            } | source_types
            columns = kept | columns
    key = () if layout.key is None else tuple(layout.key.fields)
    if not key and stored is not None and not layout.is_complete:  # a truncate event has no key
        key = stored.key
    key_format, value_format = (_FORMATS[type(converter).__name__] for converter in converters)
    return TableDeclaration(
        prefix=source.prefix,
        namespace=table.namespace,
        table=table.name,
        columns=columns,
        key=key if set(key) <= columns.keys() else (),
        format=value_format,
        key_format=key_format,
        renames=renames,
        delimiter=source.delimiter,
        has_snapshots=source.reread_obstacle(table) is None and source.snapshot_select(table) is None,
        connector=source.name,
        source_types={name: source_types[name] for name in columns if name in source_types},
        inexact_columns=tuple(name for name in columns if name in inexact),
    )


def all_renames(
    reported: Sequence[tuple[str, str | None, int | str]], stored: TableDeclaration | None, now_ms: int
) -> tuple[ColumnRename, ...]:
    """Add the newly reported renames to the declared ones, which a connector forgets when its offsets are reset."""
    declared = () if stored is None else stored.renames
    known = {(rename.old, rename.new, rename.id) for rename in declared}
    time_ms = max([now_ms + 1, *(rename.time_ms for rename in declared)])
    renames = (ColumnRename(old, new, time_ms, str(place)) for old, new, place in reported)
    return declared + tuple(rename for rename in renames if (rename.old, rename.new, rename.id) not in known)
