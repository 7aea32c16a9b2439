"""Writes Avro container files for the S3 sink, with the schemas and values of `AvroConverter`.

Each schema gets its own files. For records without a schema, the schema is inferred from their fields and types.
"""

from __future__ import annotations

import bz2
import hashlib
import zlib
from collections.abc import Callable, Collection, Sequence
from typing import Any

import cramjam
from msgspec import structs

from moldau.connect.columnar.values import Mixed
from moldau.connect.converters.base import UnsupportedSchema
from moldau.connect.converters.inference import infer_schema
from moldau.connect.converters.registry.avro import AvroConverter
from moldau.connect.converters.registry.names import scrubbed
from moldau.connect.log_records import may_hold_line
from moldau.connect.records import Schema
from moldau.connect.s3.formats import Chunk, FileFormat
from moldau.connect.s3.settings import S3Settings
from moldau.core.protocol.primitives import uvarint
from moldau.serialization.schemas.avro import AvroSchema

_BLOCK_BYTES = 1 << 20
_SCHEMAS_MAX = 1000
_CODECS: dict[str, Callable[[bytes], bytes]] = {
    "null": lambda block: block,
    "deflate": lambda block: zlib.compress(block, wbits=-15),
    "bzip2": bz2.compress,
    "snappy": lambda block: bytes(cramjam.snappy.compress_raw(block)) + zlib.crc32(block).to_bytes(4, "big"),
}


class Avro(FileFormat):
    """The format of Avro container files.

    Records are buffered as chunks. A chunk's `shape` is the text of its Avro schema. Its content is a four-byte count,
    followed by the encoded values.
    """

    extension = ".avro"

    def __init__(self, settings: S3Settings) -> None:
        self._codec = settings.avro_codec
        self._converter = AvroConverter(
            {
                # The converter requires a URL, but the registry is never contacted.
                "schema.registry.url": "http://unused.invalid",
                "connect.meta.data": str(settings.avro_meta_data),
                "scrub.invalid.names": str(settings.avro_scrubs),
                "enhanced.avro.schema.support": str(settings.avro_enhanced),
            }
        )
        self._writers: dict[str, tuple[str, Callable[[Any], bytes]]] = {}

    def chunk(self, values: Sequence[Any], schema: Schema | None) -> Chunk:
        """Encode the values as Avro. Raise Mixed if they have no schema and differ in their types."""
        if schema is None:
            schema = infer_schema(values[0])
            if any(infer_schema(value) != schema for value in values):
                raise Mixed
        if schema.type == "struct" and (names := _valid_log_names(schema.fields)):
            schema = structs.replace(schema, fields={names[name]: field for name, field in schema.fields.items()})
            values = [value and {names.get(name, name): field for name, field in value.items()} for value in values]
        key = repr(schema)
        if key not in self._writers:
            if len(self._writers) >= _SCHEMAS_MAX:
                self._writers.clear()
            self._writers[key] = self._writer(schema)
        text, write = self._writers[key]
        return Chunk(text, len(values).to_bytes(4, "big") + b"".join(map(write, values)))

    def _writer(self, schema: Schema) -> tuple[str, Callable[[Any], bytes]]:
        """Return the text of the Avro schema for a Connect schema, and a function that encodes a value."""
        try:
            text = self._converter.schema_text(schema, None)
            convert = self._converter.mapper(schema)
        except UnsupportedSchema as error:
            raise ValueError(f"Avro cannot represent the record's schema: {error}") from None
        parsed = AvroSchema(text)
        write = parsed.typed_writer()
        # If the whole value is bytes, add the length prefix that a container file needs. The writer omits this prefix,
        # because it is designed for Kafka messages, where the prefix is not used.
        if parsed.type.kind == "bytes":
            return text, lambda value: _sized(write(convert(value)))
        return text, lambda value: write(convert(value))

    def file(self, shape: str, chunks: Sequence[bytes]) -> bytes:
        """Return a container file with the chunks' values. `shape` is the text of their schema."""
        marker = hashlib.sha256(b"".join(chunks[:1])).digest()[:16]
        meta = ("avro.schema", shape, "avro.codec", self._codec)
        parts = [b"Obj\x01", _long(2), *(_sized(text.encode()) for text in meta), _long(0), marker]
        count = 0
        block = bytearray()
        for left, chunk in zip(reversed(range(len(chunks))), chunks, strict=True):
            count += int.from_bytes(chunk[:4], "big")
            block += chunk[4:]
            if len(block) >= _BLOCK_BYTES or not left:
                parts += [_long(count), _sized(_CODECS[self._codec](bytes(block))), marker]
                count = 0
                block = bytearray()
        return b"".join(parts)


def _valid_log_names(fields: Collection[str]) -> dict[str, str]:
    """Map the field names of a log record to distinct names that are valid in Avro.

    A log parser may add a field such as `log.level`, which must not stop the sink. The result is empty if all names are
    valid, or if the record is not a log record.
    """
    if all(scrubbed(name) == name for name in fields) or not may_hold_line(fields):
        return {}
    names: dict[str, str] = {}
    taken = set(fields)
    for name in fields:
        valid = scrubbed(name)
        while valid != name and valid in taken:
            valid += "_"
        taken.add(valid)
        names[name] = valid
    return names


def _sized(content: bytes) -> bytes:
    """Prefix the bytes with their length, as Avro encodes bytes and strings."""
    return _long(len(content)) + content


def _long(number: int) -> bytes:
    """Encode a non-negative number as an Avro long."""
    return uvarint(number << 1)
