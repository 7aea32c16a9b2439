"""Generates the row class of a SQL table or view, and converts its rows from and to a topic's format."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from datetime import UTC
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any
from zoneinfo import ZoneInfo

import msgspec
from duckdb.sqltypes import DuckDBPyType
from msgspec import inspect as mi
from msgspec.structs import astuple

from moldau.serialization.changes.cell_rules import NULL, CellRule, Output
from moldau.serialization.changes.column_types import UNKNOWN_TYPE
from moldau.serialization.changes.column_values import dump_json, load_json
from moldau.serialization.changes.payloads import Payload, PayloadReader, json_payload
from moldau.serialization.json_strings import path_of
from moldau.streams.columnar.keys import plain_key
from moldau.streams.columnar.projections.projection_protocol import Projection
from moldau.streams.columnar.row_formats import ValueDecoder
from moldau.streams.columnar.serde import to_json
from moldau.streams.dsl.topology import JSON
from moldau.streams.sql.topics.column_projection import ColumnProjection, is_plain
from moldau.streams.sql.topics.field_check import FieldCheck
from moldau.streams.sql.topics.json_batches import RowDecoder
from moldau.streams.sql.topics.keyed_json import KeyedJson
from moldau.streams.sql.topics.options import TEXT
from moldau.streams.sql.topics.value_readers import (
    folded,
    is_json,
    narrowed_rule,
    read_fields,
    value_reader,
    with_advice,
)
from moldau.streams.sql.topics.value_writers import Target, ValueWriter, json_paths, row_type, value_writer
from moldau.streams.sql.values.types import INTEGERS, LISTS, field_type, members
from moldau.worker.class_fields import ROW_FORMAT

if TYPE_CHECKING:
    from moldau.serialization.schema_cache import CachedSchema
    from moldau.serialization.structs.registry import StructRegistry

_BINARY_KEY_BYTES = 4  # the size of the shortest binary key that is detected, a Java int
# In these formats, a JSON column is written as a plain string, and no schema marks it as JSON.
_UNTYPED_TEXT = ("msgpack", "protobuf")


class SqlRows:
    """Converts the rows of a SQL table or view from and to their topic format; implements `RowFormat`.

    `value` describes the generated row class, and `required` lists the NOT NULL columns. `form` and `key_form` are the
    formats of the topic's values and keys. They decide whether a JSON column arrives as a string.

    `significant` holds the columns that go into the program's fingerprint, a hash that detects edits. Only these
    columns are sure to exist in stored rows. Of a change event, only the columns in `decoded` are read.
    """

    def __init__(
        self,
        name: str,
        columns: Mapping[str, DuckDBPyType],
        *,
        key_columns: Sequence[str] = (),
        required: Sequence[str] = (),
        time_zone: str = "UTC",
        form: str = JSON,
        key_form: str = JSON,
        schema: CachedSchema | None = None,
        on_rounding: Callable[..., None] = lambda _column: None,
        exact: Collection[str] = (),
        unbounded: Collection[str] = (),
        advice: str = "",
    ) -> None:
        """Generate the row class, and prepare a reader for each column.

        `on_rounding` is called with a column's name before one of its numbers is rounded. It may raise ValueError.
        The columns in `exact` are never rounded. Those in `unbounded` also take infinite dates and timestamps, for
        which `on_rounding` is called with `is_infinite=True`. `advice` ends the error for a value that does not fit.
        """
        self.schema = schema
        self.text_column = next(column for column in columns if column not in key_columns) if form == TEXT else None
        self.check_fields = FieldCheck(columns, key_columns)
        self.significant = set(columns)
        self.decoded = set(columns)
        self.columns = columns
        self.key_columns = key_columns
        self.required = required
        annotations = {column: field_type(kind).python for column, kind in columns.items()}
        self.value = row_type(name, annotations, has_defaults=bool(key_columns))
        self.attributes: Mapping[str, str] = dict(zip(columns, self.value.schema, strict=True))
        self.has_plain_names = list(columns) == [field.encode_name for field in self.value.fields]
        self.is_plain = self.has_plain_names and all(map(is_plain, columns.values()))
        zone = UTC if time_zone == "UTC" else ZoneInfo(time_zone)
        rounded = set(columns).difference(exact, key_columns)  # Rounding a key could merge two rows.
        limited = rounded.intersection(unbounded)
        self._readers = {
            column: value_reader(
                kind,
                zone,
                has_json_text=form in _UNTYPED_TEXT,
                on_rounding=partial(on_rounding, column) if column in rounded else None,
                on_infinity=partial(on_rounding, column, is_infinite=True) if column in limited else None,
            )
            for column, kind in columns.items()
        }
        self._key_readers = {
            column: value_reader(columns[column], zone, has_json_text=key_form in _UNTYPED_TEXT)
            for column in key_columns
        }
        if advice:
            self._readers = with_advice(self._readers, advice)
            self._key_readers = with_advice(self._key_readers, advice)
        self._has_text_key = [str(columns[column]) for column in key_columns] == ["VARCHAR"]
        self._has_integer_key = len(key_columns) == 1 and columns[key_columns[0]].id in INTEGERS
        self.options: tuple[object, ...] = (key_columns, required, time_zone, self.text_column)
        setattr(self.value.type, ROW_FORMAT, self)

    def __repr__(self) -> str:
        return repr((self.declared(self.significant), *self.options))

    def declared(self, columns: Collection[str]) -> str:
        """Return the names and SQL types of the given columns as text, such as "id BIGINT, name VARCHAR"."""
        return ", ".join(f"{column} {kind}" for column, kind in self.columns.items() if column in columns)

    def key(self, payload: Payload) -> list[Any]:
        """Return the values of the primary key columns in a record key. Raise ValueError if the key does not fit.

        The key may be a single value, an array or an object. An object's fields are matched by name, or else by
        position.
        """
        key, types = payload
        if isinstance(key, msgspec.Raw):
            data = bytes(key)
            if types is UNKNOWN_TYPE and self._has_text_key and not data.startswith((b"{", b"\\", b"\0")):
                return [data.decode()]
            key, types = (
                (int(data), types) if self._has_integer_key and data.isdigit() else self._unformatted_key(payload)
            )
        columns = self.key_columns
        if self._names_key_columns(key):
            return _canonical((read_fields(self._key_readers, key, types) or {}).values())
        if len(columns) == 1 and (not isinstance(key, dict) or self._has_document_key):
            return _canonical([self._key_readers[columns[0]](key, types)])
        if isinstance(key, dict):  # match by position, because a key column may have been renamed at the source
            parts = [(part, types.of(name)) for name, part in key.items()]
            places = {folded(column): place for place, column in enumerate(columns)}
            if any(places.get(folded(name), place) != place for place, name in enumerate(key)):
                raise ValueError(f"its fields are {', '.join(key)}")
        else:
            parts = [(part, UNKNOWN_TYPE) for part in (key if isinstance(key, list) else [key])]
        if len(parts) != len(columns):
            raise ValueError(f"it has {len(parts)} values, not {len(columns)}")
        return _canonical([read(*part) for read, part in zip(self._key_readers.values(), parts, strict=True)])

    def _names_key_columns(self, key: Any) -> bool:
        """Return whether `key` is an object whose fields are exactly the key columns, ignoring case."""
        return isinstance(key, dict) and sorted(map(folded, key)) == sorted(map(folded, self.key_columns))

    @cached_property
    def _has_document_key(self) -> bool:
        """Whether the first key column is JSON or has a nested type."""
        kind = self.columns[self.key_columns[0]]
        return is_json(kind) or bool(members(kind))

    def _unformatted_key(self, payload: Payload) -> Payload:
        """Decode a record key for a table that has no `key_format`.

        A key may be written as stream programs do (`7`), or as Kafka Connect does (`{"id": 7}`).
        """
        data = plain_key(bytes(payload[0]))
        types = payload[1]
        is_binary = data is not None and data.startswith(b"\0") and len(data) >= _BINARY_KEY_BYTES
        if is_binary and [self.columns[column].id for column in self.key_columns] != ["blob"]:
            raise ValueError("it is binary; set the table's key_format, such as 'avro' or 'long'")
        if data is None or len(self.key_columns) > 1 or self._has_document_key:
            return (None, types) if data is None else json_payload(data)
        kind = self.columns[self.key_columns[0]].id
        if kind == "blob":
            return data, types
        if kind != "varchar" or data.startswith(b"{"):
            with suppress(msgspec.DecodeError):
                key, stated = json_payload(data)
                if stated is not UNKNOWN_TYPE or kind not in ("varchar", "enum") or self._names_key_columns(key):
                    return key, types if stated is UNKNOWN_TYPE else stated
        return data.decode(), types

    def row(self, payload: Payload, key: Sequence[Any] = (), unchanged: Collection[str] = ()) -> Any:
        """Build a row from a decoded value and its key columns. Raise ValueError if it is not a valid row.

        The `unchanged` columns may be null despite NOT NULL, because they are filled in later.
        """
        self.check_fields(payload[0])
        fields = read_fields(self._readers, *payload)
        if fields is None:
            raise ValueError("the value is JSON's null, not an object")
        for column, part in zip(self.key_columns, key, strict=False):
            # The reprs are compared too, because NaN is not equal to itself.
            if (cell := fields[column]) is not None and cell != part and repr(cell) != repr(part):
                raise ValueError(
                    f"the primary key column {column} is {part!r:.60} in the record key, but {cell!r:.60} in the "
                    "value; PRIMARY KEY must list all parts of the record key, in their order. Also check key_format"
                )
            fields[column] = part
        for column in self.required:
            if fields[column] is None and column not in unchanged:
                raise ValueError(f"{column} is null or missing, but is declared NOT NULL")
        return self.value.type(*fields.values())

    def plain_json_reader(self) -> Callable[[bytes, Sequence[Any]], bytes | None]:
        return KeyedJson(self, self.key_columns).internal_row

    def narrowed(self, column: str, rule: CellRule) -> CellRule:
        return narrowed_rule(self.columns[column], rule)

    def captured_outputs(self, outputs: Mapping[str, Output]) -> tuple[Mapping[str, Output | None], list[Output]]:
        """Adapt the conversions of a change event's columns to this table's SQL types.

        Return the conversions for the row's fields, and the conversions for its key. Raise KeyError if a key column or
        a NOT NULL column is missing.
        """
        own = {}
        for column in {*outputs, *self.required}:
            path, rule, encode = outputs[column]
            rule = self.narrowed(column, rule)
            accepts = rule.accepts | NULL * (column not in self.required)
            own[column] = Output(path, rule._replace(accepts=accepts), partial(self._cell, column, encode))
        fields = zip(self.value.fields, map(own.get, self.columns), strict=True)
        return {field.encode_name: output for field, output in fields}, [own[column] for column in self.key_columns]

    def _cell(self, column: str, encode: Callable[[Any], Any], value: Any) -> bytes | None:
        """Return the internal JSON of one value of a change event, or None if the value violates NOT NULL."""
        cell = self._readers[column](load_json(encode(value)), UNKNOWN_TYPE)
        return None if cell is None and column in self.required else to_json(cell)

    def decoder(self, read: PayloadReader) -> ValueDecoder:
        return RowDecoder(self, read)

    def projection(self, needed: Sequence[str], registry: StructRegistry | None) -> Projection | None:
        if registry is None:
            return ColumnProjection(self, needed)
        from moldau.streams.sql.topics.schema_batches import schema_projection

        return schema_projection(self, needed, registry)

    def captured_types(self) -> Mapping[str, mi.Type]:
        """Return the type to which each column of a change event is converted before `row` reads it."""
        decoded = (column for column in self.columns if column in self.decoded)
        return {column: mi.type_info(_captured_type(self.columns[column])) for column in decoded}

    def writers(self, target: Target) -> dict[str, ValueWriter]:
        return {column: value_writer(kind, target) for column, kind in self.columns.items()}

    @cached_property
    def _json_writers(self) -> dict[str, ValueWriter]:
        return {column: write for column, write in self.writers(Target.JSON).items() if write.convert}

    @cached_property
    def _python_writers(self) -> dict[str, ValueWriter]:
        return self.writers(Target.PYTHON)

    def to_json(self, row: Any) -> bytes:
        is_unchanged = self.has_plain_names and not self._json_writers
        return dump_json(row if is_unchanged else self._written(row, self._json_writers))

    def json_fields(self) -> list[str]:
        """Return the names of the JSON columns, and the paths of the JSON values inside other columns."""
        return [
            field
            for column, kind in self.columns.items()
            for field in ([column] if is_json(kind) else json_paths(kind, path_of(column)))
        ]

    def queried(self, row: Any) -> dict[str, Any]:
        """Return a row as a dict of Python values, as queries show it. Leave out the columns that are not decoded."""
        fields = self._written(row, self._python_writers)
        return {column: value for column, value in fields.items() if column in self.decoded}

    def typed_form(self, form: str) -> tuple[type, Callable[[Any], Any]]:
        """Return the Struct for writing a format other than JSON, and a function that converts a row to it."""
        return self.struct_for(Target.PROTOBUF if form == "protobuf" else Target.TYPED)

    def struct_for(self, target: Target) -> tuple[type, Callable[[Any], Any]]:
        """Return a Struct with the columns' types for `target`, and a function that converts a row to it."""
        writers = self.writers(target)
        annotations = {column: write.annotation for column, write in writers.items()}
        struct = row_type(self.value.type.__name__, annotations).type
        return struct, lambda row: struct(*self._written(row, writers).values())

    def _written(self, row: Any, writers: Mapping[str, ValueWriter]) -> dict[str, Any]:
        """Return a row as a dict. Convert the columns that have an entry in `writers`."""
        fields = dict(zip(self.columns, astuple(row), strict=True))
        for column, write in writers.items():
            fields[column] = write(fields[column])
        return fields


def _canonical(key: Collection[Any]) -> list[Any]:
    """Return the parts of a key with -0.0 replaced by 0.0, so that both give the same key."""
    return [0.0 if isinstance(part, float) and part == 0 else part for part in key]


def _captured_type(kind: DuckDBPyType) -> Any:
    """Map a SQL type to the Python type for a change event's column."""
    if kind.id in LISTS:
        return list[_captured_type(members(kind)["child"])]  # type: ignore[misc]
    if is_json(kind) or members(kind):
        return dict
    return value_writer(kind, Target.TYPED).annotation
