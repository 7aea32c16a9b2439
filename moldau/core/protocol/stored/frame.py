"""The framing of a record's value in `__cluster_metadata`.

    uvarint 1 | uvarint record type | uvarint version | message

Decoding raises CorruptData for malformed input. As in Kafka, that includes trailing bytes. An unknown record type
decodes to None, and the caller decides how to handle it.
"""

from __future__ import annotations

from typing import Any

from moldau.core.base.errors import CorruptData
from moldau.core.protocol import codec
from moldau.core.protocol.primitives import Buffer, read_uvarint, uvarint
from moldau.core.protocol.schema import declared_in, schema_of
from moldau.core.protocol.stored import metadata

_FRAME_VERSION = 1


METADATA_RECORDS = declared_in([metadata], "metadata")


def encode_metadata(record: Any, version: int) -> bytes:
    """Encode a metadata record as the value of a log record."""
    key = schema_of(type(record)).key
    return uvarint(_FRAME_VERSION) + uvarint(key) + uvarint(version) + codec.encoder(type(record), version)(record)


def decode_metadata(value: Buffer) -> Any:
    """Decode the metadata record in a log record's value. Return None for an unknown record type."""
    try:
        frame, position = read_uvarint(value, 0)
        key, position = read_uvarint(value, position)
        version, position = read_uvarint(value, position)
    except IndexError:
        raise CorruptData("a metadata record ends within its frame header") from None
    if frame != _FRAME_VERSION:
        raise CorruptData(f"a metadata record has frame version {frame}, not {_FRAME_VERSION}")
    cls = METADATA_RECORDS.get(key)
    if cls is None:
        return None
    schema = schema_of(cls)
    if not schema.versions.covers(version):
        raise CorruptData(f"{schema.name} has no version {version}")
    record, stop = codec.decoder(cls, version)(value, position, len(value))
    if stop != len(value):
        raise CorruptData(f"{len(value) - stop} unexpected bytes follow {schema.name} v{version}")
    return record
