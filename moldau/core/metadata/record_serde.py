"""Serializes metadata records for metadata.version 30, which uses each record's highest version."""

from __future__ import annotations

from moldau.core.base.errors import CorruptData
from moldau.core.metadata.decision import MetadataRecord
from moldau.core.protocol.schema import schema_of
from moldau.core.protocol.stored import frame


def encode(record: MetadataRecord) -> bytes:
    return frame.encode_metadata(record, schema_of(type(record)).versions.high)


def decode(value: bytes) -> MetadataRecord:
    """Decode a metadata record. Raise CorruptData if it is damaged or of an unknown type.

    Skipping an unknown record would leave incomplete state in responses and snapshots.
    """
    record = frame.decode_metadata(value)
    if record is None:
        raise CorruptData("metadata holds a record of a type that this release does not know")
    return record
