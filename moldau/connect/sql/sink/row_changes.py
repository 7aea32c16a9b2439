"""Turns records into changes of rows: which fields are written, and which are the key."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

import msgspec
import sqlalchemy as sa

from moldau.connect.declared_views import NO_VIEW, SinkView
from moldau.connect.json_numbers import exact_number
from moldau.connect.records import Schema, SinkRecord
from moldau.connect.sql.database import Database, SqlTable
from moldau.connect.sql.sink.keys.view_keys import (
    NEW_TOPIC,
    check_view_key,
    key_advice,
    matched_key_fields,
    null_key_advice,
)
from moldau.connect.sql.sink.options import SinkOptions
from moldau.connect.sql.sink.snapshots.table_writers import source_of
from moldau.connect.sql.sink.statement_groups import RowChange
from moldau.connect.sql.values import text_of
from moldau.serialization.json_strings import marked_fields
from moldau.serialization.retractions import is_retraction

KAFKA_COLUMNS = ("__connect_topic", "__connect_partition", "__connect_offset")
HELD = ("moldau.held", None)  # The sink adds this header to a retraction whose result it has found in the key's row.
_REGROUPED = "If a program's group_by was edited, the topic mixes old and new keys: use a new topic and table"
# A stream program writes \N for a null key, and adds a backslash to a real key that looks like this marker.
_NULL_GROUP = re.compile(r"\\+N")
_MIXED_KEYS = f"its key is not its view's current key, so the topic mixes old and new keys: {NEW_TOPIC}"
_NO_FIELDS = "its value has no fields; check that value.converter matches the topic's format"

_decode_json = msgspec.json.Decoder(float_hook=exact_number).decode


def change_of(options: SinkOptions, record: SinkRecord) -> RowChange:
    """Return the fields and the key that a record writes. The fields are None for a delete.

    Raise ValueError if the record cannot be written with these options.
    """
    key = key_of(options, record)
    fields = record.value
    if fields is None:
        if not options.deletes:
            raise ValueError("the record has no value; set delete.enabled=true to delete the row with its key")
        return RowChange(None, key)
    # A retraction withdraws one window's result. It deletes the row only if the primary key includes the window, or if
    # the row was checked. Otherwise the row may by now hold another window's result.
    is_retracted = record.headers and options.deletes_retracted and is_retraction(record.headers)
    if is_retracted and (_has_window(options, key) or HELD in record.headers):
        return RowChange(None, key)
    if not isinstance(fields, dict):
        raise ValueError(_NO_FIELDS)
    if options.replaces_nulls and record.value_schema is not None:
        known = record.value_schema.fields
        fields = {
            name: known[name].default if value is None and name in known else value for name, value in fields.items()
        }
    if options.is_written is not None:
        fields = {
            name: value
            for name, value in fields.items()
            if name in key or name in options.pk_fields or options.is_written(record.topic, name)
        }
    if options.pk_mode == "record_key" and (view := options.view_of(record)) is not NO_VIEW:
        check_view_key(options, view, key, fields)
    if options.pk_mode in ("kafka", "record_key"):
        fields = {**fields, **key}
    return RowChange(fields, key)


def _has_window(options: SinkOptions, key: Mapping[str, Any]) -> bool:
    """Return whether a primary key identifies one window's result.

    Two sessions can have the same end. Their records are certain to be in order only if that end is in the record key.
    """
    has_ordered_ends = options.applies_revisions and options.pk_mode == "record_key"
    return "window_start" in key or (has_ordered_ends and "window_end" in key)


def with_json_texts(
    options: SinkOptions, database: Database, table: SqlTable, record: SinkRecord, change: RowChange
) -> RowChange:
    """Put JSON quotes around the plain strings that go into JSON columns, and return the updated change.

    The record's header `moldau.json.strings` lists the fields to encode. A materialized view may also have a column of
    the type `JSON[]`. An element that is itself a JSON array is encoded too, because the database would otherwise read
    it as another dimension of the array column.

    Raise ValueError if that header is invalid.
    """
    fields, key = change
    depths = options.view_of(record).json_depths
    lists = {name: fields[name] for name in depths if fields and type(fields.get(name)) is list}
    texts = {
        name: _quoted(value, depths.get(name, -1))
        for name, value in (marked_fields(fields, record.headers) | lists).items()
        if (column := table.column(name))
        and (database.is_json(table, column) if type(value) is str else _is_json_array(table.columns[column]))
        and (name not in key or options.pk_mode == "record_value")
    }
    if not fields or not texts:
        return change
    return RowChange({**fields, **texts}, {name: texts.get(name, part) for name, part in key.items()})


def _is_json_array(column_type: object) -> bool:
    return isinstance(column_type, sa.ARRAY) and isinstance(column_type.item_type, sa.JSON)


def _quoted(value: Any, depth: int) -> Any:
    """Encode a string, or each string in a list, as JSON. Also encode the lists inside `depth` levels of lists."""
    if type(value) is list:
        return [_quoted(item, depth - 1) for item in value] if depth else text_of(value)
    return msgspec.json.encode(value).decode() if type(value) is str else value


def key_of(options: SinkOptions, record: SinkRecord) -> Mapping[str, Any]:
    """Return the record's primary key by field name. Raise ValueError if it is missing or has a forbidden null."""
    mode = options.pk_mode
    names = options.pk_fields
    if mode == "none":
        return {}
    if mode == "kafka":
        # Use the original topic name, because a transform may give two topics the same name, and their keys would
        # collide. A sink that reads only one topic uses the transformed name, because its existing rows already have
        # that name.
        topic = record.topic if options.reads_one_topic else record.original_topic or record.topic
        return dict(zip(names or KAFKA_COLUMNS, (topic, record.partition, record.offset), strict=True))
    part, which = (record.key, "key") if mode == "record_key" else (record.value, "value")
    lacks_columns = part is None or not (names or isinstance(part, dict))
    if lacks_columns and mode == "record_key" and (view := options.view_of(record)).keyless_kind:
        raise ValueError(f"its view has no key that identifies a row: {key_advice(options, view)}")
    if part is None:
        advice = "; moldau.keyless.tables=skip skips such tables" * (mode == "record_key" and any(source_of(record)))
        raise ValueError(f"the record has no {which}, but {options.names.pk_mode} uses it as the primary key{advice}")
    if names and (view := options.view_of(record)).key_parts and (matched := matched_key_fields(options, view)):
        names, part = _view_key(record, view, matched, names)
    may_be_null = options.keeps_null_groups and options.view_of(record).has_row_keys
    if not isinstance(part, dict):
        if mode == "record_value":
            raise ValueError(_NO_FIELDS)
        if not names and (view := options.view_of(record)).has_plain_key:
            names = list(view.key)
        if len(names) == 1:
            if type(part) is str and _NULL_GROUP.fullmatch(part):
                if may_be_null and names[0] in options.view_of(record).fields:
                    return {names[0]: _group_value(record, part, names[0])}
                _check_null_group(options, record, part, names[0])
            return {names[0]: part}
        try:
            part = _named_parts(names, options.names.pk_fields, part, record.value)
        except ValueError:
            if names and not options.pk_fields:  # The view has declared the names.
                raise ValueError(_MIXED_KEYS) from None
            raise
        if options.applies_revisions and part.get("window_start") is not None:
            _check_window_start(options.names.pk_fields, part["window_start"], record.value)
    key = {name: part.get(name) for name in names} if names else part
    if None in key.values() and not may_be_null:
        missing = next(name for name, value in key.items() if value is None)
        is_group = mode == "record_key" and not isinstance(record.key, dict)
        advice = f". {null_key_advice(options.view_of(record))}" if is_group else ""
        raise ValueError(f"its {which} has no {missing}, but the primary key needs that field{advice}")
    return key


def _view_key(
    record: SinkRecord, view: SinkView, matched: Sequence[str], pk_fields: Sequence[str]
) -> tuple[Sequence[str], Any]:
    """Return the fields that identify a view's row, and the record key from which to read them.

    `matched` has the sink's field for each part of the view's key. Raise ValueError if the record has an earlier key.
    """
    key = record.key
    if view.has_plain_key and not isinstance(key, dict):
        if len(matched) == 1 < len(pk_fields) and key_replaces_its_part(record, matched[0]):
            raise ValueError(_MIXED_KEYS)
        return matched, key
    if view.has_plain_key or not isinstance(key, dict):  # The converter has not split the key into its parts.
        return pk_fields, key
    if len(matched) == len(pk_fields) and key.keys() >= set(pk_fields):
        return pk_fields, key
    if len(key) != len(matched) or (view.key and list(key) != list(view.key)):
        raise ValueError(_MIXED_KEYS)
    return matched, dict(zip(matched, key.values(), strict=True))


def _group_value(record: SinkRecord, key: str, column: str) -> str | None:
    """Return the group that a key stands for if it is a stream program's marker for NULL, or looks like the marker."""
    # A program that drops null groups does not escape its keys.
    if isinstance(record.value, dict) and record.value.get(column) == key:
        return key
    return None if key == r"\N" else key[1:]


def _check_null_group(options: SinkOptions, record: SinkRecord, key: str, column: str) -> None:
    """Raise ValueError if the key is a stream program's marker for NULL, or an escaped form of the marker."""
    if isinstance(record.value, dict) and record.value.get(column, key) in (None, key[1:]):
        advice = null_key_advice(options.view_of(record))
        raise ValueError(f"its {column} is NULL or looks like \\N, so it cannot be the primary key. {advice}")


def _named_parts(names: Sequence[str], setting: str, key: Any, value: Any) -> dict[str, Any]:
    """Map the key columns `names` to the parts of a JSON array key, as stream programs write it.

    Raise ValueError if the number or the order of the parts does not match.
    """
    if isinstance(key, str):
        with suppress(msgspec.DecodeError, RecursionError):
            key = _decode_json(key)
    if not isinstance(key, list) or not key:
        raise ValueError(f"its key is a single value: {setting} must name exactly one column")
    parts = dict(zip(names, key, strict=False))
    fields = value if isinstance(value, dict) else {}
    is_swapped = any(name in fields and fields[name] != part and fields[name] in key for name, part in parts.items())
    if len(names) != len(key):
        raise ValueError(
            f"its key has {len(key)} parts: {setting} must name a column for each, in the same order. {_REGROUPED}"
        )
    if is_swapped:
        raise ValueError(f"{setting} must list the columns in the order of the record's key. {_REGROUPED}")
    return parts


def _check_window_start(setting: str, start: Any, value: Any) -> None:
    """Raise ValueError if the key's part for the column `window_start` is the end of the value's window."""
    if isinstance(value, dict) and start == value.get("window_end") != value.get("window_start"):
        raise ValueError(f"its key has a session's end: {setting} must name window_end instead of window_start")


def key_replaces_its_part(record: SinkRecord, column: str) -> bool:
    """Return whether the key is an array of several items, and the value's field `column` equals one of them."""
    key = record.key
    fields = record.value
    if isinstance(key, str) and key.startswith("["):
        with suppress(msgspec.DecodeError, RecursionError):
            key = _decode_json(key)
    parts = key if isinstance(key, list) else []
    return len(parts) > 1 and isinstance(fields, dict) and column in fields and fields[column] in parts


def other_key_field(record: SinkRecord, column: str) -> str | None:
    """Return the field of the value that holds the record's key, if it is not the expected field `column`.

    Return None if the value lacks `column`, if `column` equals the key, or if no field equals the key.
    """
    key = record.key
    fields = record.value
    if not isinstance(key, str | int) or not isinstance(fields, dict) or column not in fields:
        return None
    equal = [name for name, value in fields.items() if isinstance(value, str | int) and str(value) == str(key)]
    return equal[0] if equal and column not in equal else None


def field_schemas(options: SinkOptions, record: SinkRecord, key: Mapping[str, Any]) -> dict[str, Schema]:
    """Return the known schemas of a record's value and key fields. Types from the settings take precedence."""
    schemas = {} if record.value_schema is None else dict(record.value_schema.fields)
    if options.pk_mode == "record_key" and (of_key := record.key_schema) is not None:
        for name in key:
            schema = of_key.fields.get(name) if of_key.type == "struct" else of_key
            if schema is not None:
                schemas[name] = schema
    return schemas | dict(options.field_types)
