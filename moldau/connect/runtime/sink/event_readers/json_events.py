"""Reads change events in JSON with msgspec classes that are built from a sample event.

The types come from the schema in each record, from the header `moldau.types`, or from nowhere. A record's schema is
never parsed: its bytes are only compared with the sample's.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Literal

import msgspec

from moldau.connect.change_runs import SOURCE_NAMES, Row
from moldau.connect.converters import Converter
from moldau.connect.converters.defaults import default_filler
from moldau.connect.converters.json_converter import JsonConverter
from moldau.connect.converters.json_payloads import from_payload, number_reading
from moldau.connect.converters.plain import StringConverter
from moldau.connect.converters.registry.readers import chained
from moldau.connect.converters.typed_values import Reader, typed_reader
from moldau.connect.json_numbers import exact_number
from moldau.connect.records import Schema
from moldau.connect.runtime.sink.event_readers.base import (
    PLAIN_TYPES,
    EventReader,
    KeyReader,
    Sample,
    converting,
    require,
    source_names,
)

_NAMED_FIELDS = ("op", "before", "after")


def is_plain_json(converter: Converter) -> bool:
    """Return whether a converter's change events are JSON without schemas."""
    if type(converter) is StringConverter:
        return converter.encoding.upper() == "UTF-8"
    return type(converter) is JsonConverter and not converter.schemas


def key_reader(sample: Sample) -> KeyReader:
    """Return a reader of JSON keys that are like the sample."""
    decode = _decoder(sample, _struct_class(_row_types(sample.decoded, sample.schema)))
    values_of = _row_reader(sample, sample.decoded, sample.schema)
    if type(sample.converter) is not StringConverter or sample.schema is not None:
        return lambda content: values_of(decode(content))

    def read_text(content: bytes) -> Row:
        if content[:2] != b'{"':
            raise ValueError("the key stays text in a normal record")
        return values_of(decode(content))

    return read_text


def event_reader(sample: Sample) -> EventReader:
    """Return a reader of JSON change events that are like the sample."""
    if sample.schema is None:
        return _untyped_event_reader(sample)
    schemas = sample.schema.fields
    row_schema = schemas.get("after")
    require(schemas.get("before") == row_schema)
    row = sample.decoded["after"] or (row_schema.fields if row_schema else {})
    row_type = _struct_class(_row_types(row, row_schema)) | None
    literal: Any = Literal
    source_types = _metadata_types(sample.decoded["source"], schemas.get("source"))
    source_types |= {name: literal[text] for name, text in source_names(sample.decoded).items()}
    types = _metadata_types(sample.decoded, sample.schema)
    types |= {"before": row_type if row_schema else Any, "after": row_type, "source": _struct_class(source_types)}
    decode = _decoder(sample, _struct_class(types))
    values_of = _row_reader(sample, row, row_schema)

    def read(content: bytes) -> tuple[str, Row | None]:
        event = decode(content)
        if event.before is not None and row_schema is not None:
            values_of(event.before)  # The old row is not written, but a bad value in it matters for a normal record.
        return event.op, None if event.after is None else values_of(event.after)

    return read


def _untyped_event_reader(sample: Sample) -> EventReader:
    """Return a reader of events without a schema. It skips the metadata, which has no types that it could violate."""
    literal: Any = Literal
    names = source_names(sample.decoded)
    present = [(name, literal[text]) for name, text in names.items()]
    absent = [(name, None, None) for name in SOURCE_NAMES if name not in names]
    fields = [
        ("after", _struct_class(_row_types(sample.decoded["after"] or {}, None)) | None),
        ("source", msgspec.defstruct("Source", [*present, *absent], gc=False)),
        ("op", str),
    ]
    decode = _decoder(sample, msgspec.defstruct("Event", fields, gc=False))
    values_of = msgspec.structs.astuple

    def read(content: bytes) -> tuple[str, Row | None]:
        if not content.isascii():
            content.decode()  # msgspec does not check the encoding of the fields that it skips.
        event = decode(content)
        return event.op, None if event.after is None else values_of(event.after)

    return read


def _decoder(sample: Sample, struct_class: Any) -> Callable[[bytes], Any]:
    """Return a function that decodes the payload of a key or value as an instance of the class."""
    if is_plain_json(sample.converter):
        return msgspec.json.Decoder(struct_class, float_hook=exact_number).decode
    float_hook = number_reading(sample.schema).float_hook if sample.schema else exact_number
    decode = msgspec.json.Decoder(struct_class, float_hook=float_hook).decode
    name, payload = msgspec.json.decode(sample.content, type=dict[str, msgspec.Raw]).popitem()
    require(name == "payload" and sample.content.endswith(bytes(payload) + b"}"))
    start = len(sample.content) - len(payload) - 1
    prefix = sample.content[:start]

    def decode_payload(content: bytes) -> Any:
        if not content.startswith(prefix) or content[-1:] != b"}":
            raise ValueError("the message has another schema")
        return decode(content[start:-1])

    return decode_payload


def _row_reader(sample: Sample, row: Mapping[str, Any], schema: Schema | None) -> Callable[[Any], Row]:
    """Return a function that turns a decoded key or row into values of the schema's types."""
    readers = [_field_reader(sample, schema.fields[name]) for name in row] if schema else []
    return converting(msgspec.structs.astuple, readers)


def _field_reader(sample: Sample, field: Schema) -> Reader | None:
    """Return the function that converts a field's JSON values, or None if they need no conversion."""
    if is_plain_json(sample.converter):
        return None if field.type in PLAIN_TYPES else typed_reader(field)
    assert isinstance(sample.converter, JsonConverter)
    assert sample.schema is not None
    read = None if field.type in PLAIN_TYPES else from_payload(field, number_reading(sample.schema).readers)
    return chained(read, default_filler(field, optionals=sample.converter.replaces_nulls))


def _row_types(row: Mapping[str, Any], schema: Schema | None) -> dict[str, Any]:
    """Return the types with which the fields of a key or row are decoded."""
    return {name: PLAIN_TYPES.get(schema.fields[name].type, Any) | None if schema else Any for name in row}


def _metadata_types(fields: Mapping[str, Any], schema: Schema | None) -> dict[str, Any]:
    """Return the types for fields that are checked but not used. A field that needs a conversion must be null."""
    if schema is None:
        return dict.fromkeys(fields, Any)
    types = dict.fromkeys(fields)
    for name in fields:
        field = schema.fields[name]
        if field.type == "struct":
            types[name] = _struct_class(_metadata_types(field.fields, field)) | None
        elif field.type in PLAIN_TYPES:
            types[name] = PLAIN_TYPES[field.type] | None
    return types


def _struct_class(types: Mapping[str, Any]) -> Any:
    """Return a msgspec class for JSON objects that have exactly these fields.

    Most fields become the attribute `field_INDEX`, because their names may not be Python identifiers.
    """
    names = {name if name in _NAMED_FIELDS else f"field_{index}": name for index, name in enumerate(types)}
    fields = [(attribute, types[name]) for attribute, name in names.items()]
    return msgspec.defstruct("Decoded", fields, rename=names, forbid_unknown_fields=True, gc=False)
