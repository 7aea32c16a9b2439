"""Restores the types and exact values of change data capture records from their headers, for a SQL sink.

`type_headers.py` writes the headers. They are normally applied before the transforms run; `late_types.py` has the
exceptions. Types that do not match the record are ignored, because a program may have changed its fields.

A key that was read as JSON text is parsed into its fields. It stays text if the sink stores the whole key in one
column, or wraps it with `HoistField$Key`.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any

import msgspec
from msgspec import structs

from moldau.connect.converters import ConversionFailed, Converter
from moldau.connect.converters.bit_strings import BITS_HEADER, BitString
from moldau.connect.converters.exact_values import with_replaced
from moldau.connect.converters.plain import MessagePackConverter, StringConverter
from moldau.connect.converters.registry.names import scrubbed
from moldau.connect.converters.typed_values import MISMATCH, typed_reader
from moldau.connect.converters.types_header import CAPTURE_HEADER, unpack_types
from moldau.connect.json_numbers import exact_number
from moldau.connect.records import Schema, SinkRecord
from moldau.connect.transforms.chain import Chain
from moldau.connect.transforms.kafka.structure import HoistField
from moldau.serialization.changes.headers import TYPES_HEADER, VALUES_HEADER
from moldau.serialization.changes.wrappers import names_connector
from moldau.serialization.json_strings import JSON_STRINGS_HEADER, marked_fields

_HEADERS = frozenset({TYPES_HEADER, BITS_HEADER, VALUES_HEADER, CAPTURE_HEADER, JSON_STRINGS_HEADER})
_HEADERS_CACHED = 1000
_BITS_MAX = 2**31 - 1  # PostgreSQL's maximum length of a bit string
_JSON = msgspec.json.Decoder(float_hook=exact_number)

_Path = list[str | int]
_Restore = Callable[[Any, Schema | None], tuple[Any, Schema | None]]


def needs_restoring(headers: Iterable[Sequence[tuple[str, Any]]]) -> bool:
    """Return whether the headers of some record may change its value or its types."""
    return any(name in _HEADERS for of_record in filter(None, headers) for name, _ in of_record)


class RestoredTypes:
    """Restores the types of one task's records from their headers. `key_fields` is the configured primary key."""

    def __init__(self, key_converter: Converter, value_converter: Converter, chain: Chain, key_fields: Sequence[str]):
        self._converters = {"key": key_converter, "value": value_converter}
        self.topics: Container[str] | None = None  # If this is set, the records of other topics stay unchanged.
        self._has_chain = bool(chain)
        # Keep a JSON key or value as text if the sink wraps it with HoistField, or stores the key in one column.
        # Earlier releases stored text in these cases, so the fields in the types header are not used.
        hoists = [step.transform for step in chain.steps if isinstance(step.transform, HoistField)]
        self._hoisted = {"key" if hoist.on_key else "value" for hoist in hoists}
        is_whole_key = len(key_fields) == 1 and not any(step.transform.on_key for step in chain.steps)
        self._key_column = key_fields[0] if is_whole_key else None
        self._restorers = lru_cache(_HEADERS_CACHED)(self._new_restorers)
        # The topics that have had change events. Only its topic shows that a tombstone is from a captured table.
        self._captured_topics: set[str] = set()

    def restore_all(self, records: list[SinkRecord]) -> list[SinkRecord]:
        """Return the records with their types restored. Raise ConversionFailed if a header is damaged."""
        if self._captured_topics or any(record.headers or names_connector(record.value) for record in records):
            return list(map(self.restore, records))
        return records

    def restore(self, record: SinkRecord) -> SinkRecord:
        """Return a record with the types and exact values from its headers.

        Raise ConversionFailed if a header is damaged.
        """
        if self.topics is not None and record.topic not in self.topics:
            return record
        headers = dict(record.headers)
        if JSON_STRINGS_HEADER in headers:
            try:
                marked_fields(record.value, record.headers)  # called only to validate the header
            except ValueError as error:
                raise ConversionFailed(f"the header {JSON_STRINGS_HEADER} is damaged: {error}") from None
        if (types := headers.get(TYPES_HEADER)) is not None:
            restore_key, restore_value = self._restorers(types)
            key, key_schema = restore_key(record.key, record.key_schema)
            value, value_schema = restore_value(record.value, record.value_schema)
            rows = None
            if record.value_schema is None and names_connector(plain := record.value):
                rows = {side: plain[side] for side in ("before", "after") if side in plain}
            record = structs.replace(
                record, key=key, key_schema=key_schema, value=value, value_schema=value_schema, untyped_rows=rows
            )
        if CAPTURE_HEADER in headers or names_connector(record.value):
            self._captured_topics.add(record.topic)
            record = self._with_key_fields(record)
            # Add the header, because the transforms may remove the Debezium envelope by which a change event is
            # recognized.
            if self._has_chain and CAPTURE_HEADER not in headers:
                connector = str(record.value["source"]["connector"]).encode()
                record = structs.replace(record, headers=(*record.headers, (CAPTURE_HEADER, connector)))
        elif record.value is None and record.topic in self._captured_topics:
            record = self._with_key_fields(record)
        for name, replace in ((VALUES_HEADER, _exact_value), (BITS_HEADER, _bit_string)):
            if (entries := headers.get(name)) is not None:
                record = _with_entries(record, name, entries, replace)
        return record

    def _with_key_fields(self, record: SinkRecord) -> SinkRecord:
        """Parse a JSON key into the row's key columns. StringConverter has read the key as plain text."""
        if type(record.key) is str and record.key_schema is None and record.key.startswith('{"'):
            with suppress(ValueError, RecursionError):
                fields = _JSON.decode(record.key)
                if not self._stays_text("key", fields):
                    return structs.replace(record, key=fields)
        return record

    def _stays_text(self, side: str, fields: Mapping[str, Any]) -> bool:
        """Return whether the sink is configured to store this key or value as JSON text instead of as fields."""
        column = self._key_column if side == "key" and fields else None
        return side in self._hoisted or (column is not None and column not in fields)

    def _new_restorers(self, header: bytes) -> tuple[_Restore, _Restore]:
        key, value = unpack_types(header)
        return self._restorer("key", key), self._restorer("value", value)

    def _restorer(self, side: str, schema: Schema | None) -> _Restore:
        """Return a function that applies a schema to a key or value.

        Data that does not match the schema stays unchanged.
        """
        converter = self._converters[side]
        is_text = isinstance(converter, StringConverter)
        if schema is None or (is_text and (schema.type == "bytes" or self._stays_text(side, schema.fields))):
            return lambda data, own: (data, own)
        is_json = is_text and schema.type != "string"
        logical_text = isinstance(converter, MessagePackConverter)
        forms = [schema] if (renamed := _scrubbed(schema)) == schema else [schema, renamed]
        readers = [(typed_reader(form, logical_text=logical_text), form) for form in forms]

        def restore(data: Any, own: Schema | None) -> tuple[Any, Schema | None]:
            for read, form in readers if data is not None else ():
                try:
                    return read(_JSON.decode(data) if is_json else data), form
                except MISMATCH:
                    continue
            return data, own

        return restore


def _scrubbed(schema: Schema) -> Schema:
    """Return the schema with the field names that a converter writes under `scrub.invalid.names`."""
    return structs.replace(schema, fields={scrubbed(name): _scrubbed(field) for name, field in schema.fields.items()})


def _with_entries(
    record: SinkRecord, name: str, header: bytes, replace: Callable[[Schema, Any, Any], Any]
) -> SinkRecord:
    """Return the record with some values replaced.

    The function `replace` is called for each path listed in the header.
    """
    try:
        entries = msgspec.json.decode(header, type=list[tuple[_Path, Any]])
    except (ValueError, RecursionError) as error:
        raise ConversionFailed(f"the header {name} is damaged: {error}") from None
    for path, content in entries:
        with suppress(*MISMATCH):  # skip a path that no longer matches, because a program has changed the record
            side, *steps = path
            data, schema = {"key": (record.key, record.key_schema), "value": (record.value, record.value_schema)}[
                str(side)
            ]
            steps, schema = _located(steps, schema)
            record = structs.replace(
                record, **{str(side): with_replaced(data, steps, partial(replace, schema, content))}
            )
    return record


def _located(path: _Path, schema: Schema | None) -> tuple[_Path, Schema]:
    """Follow a path through a schema, and return the path and the schema at its end.

    If the converter has renamed a field because of `scrub.invalid.names`, the returned path has the new name. Raise
    LookupError if the path does not exist.
    """
    steps: _Path = []
    for step in path if schema is not None else ():
        assert schema is not None
        if isinstance(step, int):
            steps.append(step)
            schema = schema.items or schema
        else:
            steps.append(name := step if step in schema.fields else scrubbed(step))
            schema = schema.fields[name]
    if schema is None:
        raise LookupError("it has no schema")
    return steps, schema


def _exact_value(schema: Schema, payload: Any, _written: Any) -> Any:
    return typed_reader(schema)(payload)


def _bit_string(_schema: Schema, length: Any, written: Any) -> Any:
    """Convert bytes to a BitString with the given length in bits. Bytes that do not fit the length stay unchanged."""
    fits = type(written) is bytes and int.from_bytes(written, "little").bit_length() <= length <= _BITS_MAX
    return BitString(written, int(length)) if fits else written
