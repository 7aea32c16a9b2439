"""Reads change events in Avro without decoding their metadata.

    schema id | before | after | source, op, timestamps, transaction

The metadata has more fields than most rows. A regular expression checks it, finds where it begins, and extracts `op`.
Only the bytes before the match are decoded. A match at a wrong place does no harm, because the rows then do not end
exactly there. The converter reads any event for which this method fails.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

from moldau.connect.change_runs import Row
from moldau.connect.converters.defaults import default_filler
from moldau.connect.converters.registry.avro import AvroConverter
from moldau.connect.converters.typed_values import MISMATCH
from moldau.connect.records import Schema
from moldau.connect.runtime.sink.event_readers import base
from moldau.connect.runtime.sink.event_readers.base import PLAIN_TYPES, EventReader, KeyReader, Sample, require
from moldau.serialization.schemas.avro import AvroSchema
from moldau.serialization.schemas.avro.codec import write_bytes
from moldau.serialization.schemas.avro.typed_reader import compile_reader
from moldau.serialization.schemas.avro.types import AvroRecord, AvroType, AvroUnion
from moldau.serialization.schemas.values import ReadOptions, TypedReader
from moldau.serialization.wire_format import ID_BYTES

_NEVER = b"(?!)"
# These patterns match only valid values. They leave out the largest numbers, long strings and non-ASCII strings.
_SCALARS = {
    "boolean": rb"[\x00\x01]",
    "int": rb"[\x80-\xff]{0,3}+[\x00-\x7f]",
    "long": rb"[\x80-\xff]{0,8}+[\x00-\x7f]",
    "string": b"(?:%b)" % b"|".join(rb"\x%02x[\x00-\x7f]{%d}+" % (2 * size, size) for size in range(64)),
}
_OPERATIONS = {b"c": "c", b"r": "r", b"u": "u", b"d": "d"}
_ROWS = ["before", "after"]


def key_reader(sample: Sample) -> KeyReader:
    """Return a reader of Avro keys that have the sample's schema."""
    assert sample.schema is not None
    prefix = sample.content[:ID_BYTES]
    _, decode = _leading_fields(sample, list(sample.decoded))
    values_of = _row_reader(sample, sample.schema)

    def read(content: bytes) -> Row:
        if content[:ID_BYTES] != prefix:
            raise ValueError("the key has another schema")
        return values_of(decode(content, ID_BYTES))

    return read


def event_reader(sample: Sample) -> EventReader:
    """Return a reader of Avro change events that have the sample's schema and source table."""
    assert sample.schema is not None
    prefix = sample.content[:ID_BYTES]
    metadata, decode_rows = _leading_fields(sample, _ROWS)
    # The version is the first field of `source`. The search is much faster if its pattern begins with a constant.
    constants = base.source_names(sample.decoded) | {"version": sample.decoded["source"].get("version")}
    wanted = {"source": {name: _constant(text) for name, text in constants.items()}, "op": rb"\x02([crud])"}
    search = re.compile(_pattern(metadata, sample.schema, wanted) + rb"\Z").search
    values_of = _row_reader(sample, sample.schema.fields["after"])
    read_whole = base.event_reader(sample)

    def read(content: bytes) -> tuple[str, Row | None]:
        if content[:ID_BYTES] != prefix or (match := search(content)) is None:
            return read_whole(content)
        try:
            row = decode_rows(content[: match.start()], ID_BYTES)["after"]
        except MISMATCH:
            return read_whole(content)
        return _OPERATIONS[match[1]], None if row is None else values_of(row)

    return read


def _leading_fields(sample: Sample, names: list[str]) -> tuple[AvroRecord, TypedReader]:
    """Split the sample's record type after the given fields. Return the rest, and a decoder of the given fields."""
    converter = sample.converter
    assert isinstance(converter, AvroConverter)
    require(sample.content[0] == 0)
    written = converter.registry.schema(int.from_bytes(sample.content[1:ID_BYTES]), sample.topic)
    assert isinstance(written.parsed, AvroSchema)
    record = written.parsed.type
    if not isinstance(record, AvroRecord) or written.parsed.fields[: len(names)] != names:
        raise ValueError("the schema does not begin with these fields")
    leading = replace(record, fields=record.fields[: len(names)])
    rest = replace(record, fields=record.fields[len(names) :])
    decode = compile_reader(leading, leading, ReadOptions(tag_unions=True))
    convert = converter.connect_reader(written, "").convert
    return rest, decode if convert is None else lambda content, start: convert(decode(content, start))


def _row_reader(sample: Sample, schema: Schema) -> Callable[[Any], Row]:
    """Return a function that turns a decoded key or row into its values, with the schema's defaults filled in."""
    assert isinstance(sample.converter, AvroConverter)
    require(schema.type == "struct")
    fillers = [default_filler(field, optionals=sample.converter.replaces_nulls) for field in schema.fields.values()]
    return base.converting(lambda row: tuple(row.values()), fillers)


def _constant(text: str | None) -> bytes | None:
    """Return the pattern for exactly this string, or None for a null."""
    if text is None:
        return None
    encoded = bytearray()
    write_bytes(str.encode(text), encoded)
    return re.escape(bytes(encoded))


def _pattern(type_: AvroType, schema: Schema, wanted: Any, depth: int = 0) -> bytes:
    """Return a regular expression for values of a type that are valid and need no conversion.

    `wanted` restricts the values. It is a pattern for a string, None for a null, a dict of such restrictions for a
    record's fields, or `...` for any value.
    """
    if type_.kind == "null":
        return b"" if wanted in (None, ...) else _NEVER
    if isinstance(type_, AvroUnion) and sum(branch.kind != "null" for branch in type_.branches) == 1:
        branches = (_pattern(branch, schema, wanted, depth) for branch in type_.branches)
        return b"(?:%b)" % b"|".join(rb"\x%02x%b" % (2 * index, branch) for index, branch in enumerate(branches))
    # The limit on the depth keeps a recursive schema from giving an endless pattern.
    if isinstance(type_, AvroRecord) and depth < 2 and (wanted is ... or isinstance(wanted, Mapping)):
        by_field = {} if wanted is ... else wanted
        return b"".join(
            _pattern(field.type, schema.fields[field.name], by_field.get(field.name, ...), depth + 1)
            for field in type_.fields
        )
    if type_.logical or schema.type not in PLAIN_TYPES:
        return _NEVER
    if wanted is ...:
        return _SCALARS.get(type_.kind, _NEVER)
    return wanted if isinstance(wanted, bytes) and type_.kind == "string" else _NEVER
