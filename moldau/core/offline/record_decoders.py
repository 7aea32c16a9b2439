"""Decodes records for display. Records of internal topics are shown field by field, and all others as text."""

from __future__ import annotations

import os
from base64 import b64encode
from collections.abc import Callable
from contextlib import suppress
from dataclasses import fields
from types import ModuleType
from typing import Any

import msgspec

from moldau.core.base.errors import CorruptData
from moldau.core.base.ids import uuid_text
from moldau.core.coordinators.group.records import GroupKey, OffsetKey, parse_group, parse_key, parse_offset
from moldau.core.coordinators.shard import decode_value, leading_int16
from moldau.core.coordinators.transaction import records as transaction_records
from moldau.core.metadata import record_serde
from moldau.core.protocol import codec
from moldau.core.protocol.batch import Record, RecordBatch
from moldau.core.protocol.schema import declared_in
from moldau.core.protocol.stored import share_groups, share_state

Decode = Callable[[RecordBatch, Record], tuple[Any, Any]]

_METADATA = "__cluster_metadata-"
_OFFSETS = "__consumer_offsets-"
_TRANSACTIONS = "__transaction_state-"
_SHARE_STATE = "__share_group_state-"


def decoder_for(path: str) -> Decode:
    """Return the function that decodes the keys and values of the records in the file at `path`."""
    partition = os.path.basename(os.path.dirname(path))
    if partition.startswith(_METADATA) or path.endswith(".checkpoint"):
        return _metadata
    if partition.startswith(_TRANSACTIONS):
        return _transaction
    if partition.startswith(_SHARE_STATE):
        return _share_state
    return _group if partition.startswith(_OFFSETS) else _plain


def as_text(content: bytes | None) -> str | None:
    """Decode bytes as UTF-8. If that fails, return them as base64 with the prefix "base64:"."""
    if content is None:
        return None
    try:
        return content.decode()
    except UnicodeDecodeError:
        return "base64:" + b64encode(content).decode()


def _plain(_batch: RecordBatch, record: Record) -> tuple[Any, Any]:
    return as_text(record.key), as_text(record.value)


def _metadata(batch: RecordBatch, record: Record) -> tuple[Any, Any]:
    """Return the type name and fields of a metadata record, or its key and value as text if it is undecodable."""
    if batch.is_control or record.value is None:
        return _plain(batch, record)
    try:
        decoded = record_serde.decode(record.value)
    except CorruptData:
        return _plain(batch, record)
    return type(decoded).__name__, _to_json(decoded)


def _declared(module: ModuleType) -> Decode:
    """Build a decoder for the coordinator records that `module` declares."""
    keys = declared_in([module], "coordinator-key")
    values = declared_in([module], "coordinator-value")

    def decode(batch: RecordBatch, record: Record) -> tuple[Any, Any]:
        try:
            if record.key is None or batch.is_control or (kind := leading_int16(record.key)) not in keys:
                return _plain(batch, record)
            key = codec.decoder(keys[kind], 0)(record.key, 2, len(record.key))[0]
            value = None if record.value is None else decode_value(values[kind], record.value, 0)
        except CorruptData:
            return _plain(batch, record)
        return {"type": type(key).__name__.removesuffix("Key"), **_to_json(key)}, _to_json(value)

    return decode


_share_group = _declared(share_groups)
_share_state = _declared(share_state)


def _group(batch: RecordBatch, record: Record) -> tuple[Any, Any]:
    """Decode the key and value of a `__consumer_offsets` record for display."""
    if record.key is None or batch.is_control:
        return _plain(batch, record)
    with suppress(CorruptData):
        key = parse_key(record.key)
        if isinstance(key, OffsetKey):
            offset = None if record.value is None else parse_offset(record.value)._asdict()
            return _to_json(key._asdict()), _to_json(offset)
        if isinstance(key, GroupKey):
            return _to_json(key._asdict()), None if record.value is None else _to_json(parse_group(record.value))
    return _share_group(batch, record)


def _transaction(batch: RecordBatch, record: Record) -> tuple[Any, Any]:
    """Decode the key and value of a `__transaction_state` record for display."""
    if record.key is None:
        return _plain(batch, record)
    try:
        name = transaction_records.parse_key(record.key)
        if name is None or record.value is None:
            return name or as_text(record.key), None
        known = transaction_records.parse_value(record.value)
    except CorruptData:
        return _plain(batch, record)
    shown = {field.name: getattr(known, field.name) for field in fields(known) if field.name != "last_epoch"}
    return name, {**shown, "state": known.state.shown, "partitions": sorted(known.partitions)}


def _to_json(value: Any) -> Any:
    """Convert a decoded value for JSON. Structs become objects, 16 bytes a UUID, and other bytes text."""
    if isinstance(value, msgspec.Struct):
        return {name: _to_json(getattr(value, name)) for name in value.__struct_fields__}
    if isinstance(value, dict):
        return {str(name): _to_json(item) for name, item in value.items()}
    if isinstance(value, (list, tuple)):
        return [_to_json(item) for item in value]
    if isinstance(value, (bytes, bytearray, memoryview)):
        return uuid_text(bytes(value)) if len(value) == 16 else as_text(bytes(value))
    return value
