"""Decodes keys and values of any format into JSON-like values, and masks them."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from itertools import chain
from typing import Any, NamedTuple

import msgspec

from moldau.serialization.changes.column_types import MSGPACK_TYPE, UNKNOWN_TYPE, ColumnType, effective_type
from moldau.serialization.changes.column_values import dump_json
from moldau.serialization.changes.events import RowHeaders
from moldau.serialization.changes.headers import TEXTS_HEADER, TYPES_HEADER, VALUES_HEADER
from moldau.serialization.changes.payloads import CACHED_SCHEMAS, UNREADABLE
from moldau.serialization.changes.wrappers import is_envelope, is_wrapped
from moldau.serialization.masks.paths import PERSONAL_ENVELOPE, STREAM_HEADERS, masked_by_all_paths, with_renames
from moldau.serialization.schemas import exact_json
from moldau.serialization.wire_format import KEY_HEADER, VALUE_HEADER, frame, schema_topics
from moldau.sql.documents.batches import Unreadable
from moldau.sql.documents.shapes import Shape
from moldau.sql.documents.usage import FieldUsage
from moldau.sql.run import QueryRun
from moldau.sql.topics import captured
from moldau.sql.topics.avro_upgrades import Upgrade
from moldau.sql.topics.schemas import TopicSchemas
from moldau.streams.columnar.headers import Header

_ROW_HEADERS = (TYPES_HEADER, VALUES_HEADER, TEXTS_HEADER)
DECODING_HEADERS = (KEY_HEADER, VALUE_HEADER, *_ROW_HEADERS)  # These headers affect how a record's bytes are decoded.
_MSGPACK_MAPS = frozenset({*range(0x81, 0x90), 0xDE, 0xDF})  # the possible first bytes of a MessagePack map

_row_headers = lru_cache(CACHED_SCHEMAS)(RowHeaders)


class DecodedRecord(NamedTuple):
    """A record in the form that masking rules work on.

    A key or value is None, a JSON value, plain text, or bytes that could not be decoded. `synonyms` maps each name of a
    renamed field to all its names. A rule for one name must hide the others too.
    """

    key: Any
    value: Any
    headers: list[Header]
    synonyms: Mapping[str, frozenset[str]] = {}


RecordMask = Callable[[DecodedRecord], DecodedRecord]


def value_mask(mask: RecordMask | None) -> RecordMask | None:
    """Return the mask, or None if its attribute `masks_values` is false. Values can then be read by column."""
    return mask if getattr(mask, "masks_values", True) else None


class _Payload(NamedTuple):
    value: Any
    types: ColumnType = UNKNOWN_TYPE
    is_avro: bool = False
    problem: Unreadable | None = None  # if set, `value` has the raw bytes
    upgrade: Upgrade | None = None
    # If a Protobuf message is not the first in its schema file, `value` is `{message name: fields}`, and this attribute
    # holds that name.
    message: str = ""


class TopicDecoder:
    """Decodes and masks the keys, values and headers of one topic for a query."""

    def __init__(self, run: QueryRun, topic: str, mask: RecordMask | None) -> None:
        self.mask = mask
        self.schemas = TopicSchemas(run, topic, "value", is_masked=mask is not None)
        self._key_schemas = TopicSchemas(run, topic, "key", is_masked=mask is not None)
        self._topic = topic
        self._run = run
        self._is_named = lru_cache(run.limits.columns_max)(FieldUsage(run.text).names)
        self._new_shapes: dict[int, Sequence[Shape]] = {}

    def take_shapes(self) -> list[Shape]:
        """Return and forget the column types of the schemas that were used since the last call."""
        shapes = self._new_shapes
        self._new_shapes = {}
        return list(chain.from_iterable(shapes.values()))

    def value(self, data: bytes | None, headers: list[Header]) -> Any:
        """Decode and mask a record's value, and upgrade it to the newest schema. May return an Unreadable."""
        payload = self._payload(data, headers, is_key=False)
        value = self._restored(payload, headers)
        if payload.upgrade is None or type(value) is Unreadable:
            return value
        payload.upgrade(value)
        return self._masked_payload(payload._replace(value=value), headers, is_key=False)  # defaults are masked too

    def _restored(self, payload: _Payload, headers: list[Header]) -> Any:
        """Mask a decoded value and remove its wrappers. For a CDC record, restore its dates and decimals."""
        value, types, is_avro, problem, *_ = payload
        if problem is not None:
            return problem if self.mask is None else Unreadable("it cannot be decoded with a registered schema")
        value = self._masked_payload(payload, headers, is_key=False)
        if payload.message and type(value) is dict:
            value = value[payload.message]
        if is_wrapped(value):
            with suppress(*UNREADABLE):
                types = captured.wrapped_types(exact_json.dumps(value["schema"]))
            value = value["payload"]
        described = tuple(header for header in headers if header[0] in _ROW_HEADERS)
        if not described:
            return captured.restored(captured.restorer(types, is_avro), value)
        try:
            return self._described(value, types, is_avro, _row_headers(described))
        except UNREADABLE:
            return Unreadable(f"its header {described[0][0]} is not valid")

    def whole(self, data: bytes | None, headers: list[Header], *, is_key: bool) -> Any:
        """Return a key or value to show as text. Unmasked JSON and plain text are returned as the original bytes."""
        if data is None or (self.mask is None and not headers and data[:1] > b"\1" and b'"payload"' not in data):
            return data
        payload = self._payload(data, headers, is_key=is_key)
        value = self._masked_payload(payload, headers, is_key=is_key)
        if is_key and is_wrapped(value):
            return value["payload"]
        if frame(data, headers, is_key=is_key) is not None or value != payload.value:
            return value
        # With a mask, return the parsed value. The raw JSON could contain a duplicate field that the mask never saw.
        return value if self.mask is not None and isinstance(value, dict | list) else data

    def headers(self, headers: list[Header]) -> list[Header]:
        """Return the masked headers.

        An event store uses stream names as keys, and repeats them in some headers. If keys are masked, those headers
        are dropped.
        """
        if self.mask is None:
            return headers
        key, _, masked, _ = self.mask(DecodedRecord("stream", None, headers))
        masked = masked if key == "stream" else [header for header in masked if header[0] not in STREAM_HEADERS]
        if self._is_named("_headers"):
            self._warn_if_used("_headers", dict(headers), dict.fromkeys(dict(headers)) | dict(masked))
        return masked

    def _masked_payload(self, payload: _Payload, headers: list[Header], *, is_key: bool) -> Any:
        """Return a decoded key or value with the topic's data masking rules applied."""
        if self.mask is None:
            return payload.value
        paths = (self._key_schemas if is_key else self.schemas).paths
        names = paths.branches if payload.is_avro else {payload.message} - {""}
        synonyms = with_renames(paths.synonyms, headers)
        return masked_by_all_paths(payload.value, partial(self._masked, self.mask, synonyms, is_key=is_key), names)

    def _masked(self, mask: RecordMask, synonyms: Mapping[str, frozenset[str]], value: Any, *, is_key: bool) -> Any:
        if is_key:
            masked = mask(DecodedRecord(value, None, [], synonyms)).key
        else:
            masked = mask(DecodedRecord(None, value, [], synonyms)).value
        self._warn_if_used("_key" if is_key else "_value", value, masked)
        if type(masked) is dict and PERSONAL_ENVELOPE in masked:
            masked = {**masked, PERSONAL_ENVELOPE: None}
        return masked

    def _warn_if_used(self, name: str, value: Any, masked: Any) -> None:
        """Warn if the query uses a field that the mask has changed."""
        if value == masked:
            return
        has_fields = name != "_key" and type(value) is dict and type(masked) is dict
        for field, inner in masked.items() if has_fields else ():
            self._warn_if_used(field, value.get(field), inner)
        is_used = self._is_named(name) and (not has_fields or name in ("_value", "_headers"))
        # Also warn if a whole object was masked, because the table then has no columns for its fields.
        if is_used or (name == "_value" and type(value) is dict and not has_fields):
            part = f"a part of {name}" if has_fields else name
            self._run.warn(f"{self._topic}: {part} is masked, so conditions, joins and aggregates use masked values")

    def _described(self, value: Any, types: ColumnType, is_avro: bool, headers: RowHeaders) -> Any:
        """Apply the column types and exact values in a CDC record's headers to its value."""
        row = value.get("after") if is_envelope(value) else value
        # The exact values from the headers are not used with a mask, because they would overwrite masked values.
        has_exact_values = type(row) is dict and self.mask is None
        if has_exact_values and headers.values:
            row.update(exact_json.loads(dump_json(headers.values)))
        value = captured.restored(captured.restorer(effective_type(types, headers.value_type), is_avro), value)
        if has_exact_values:
            row.update({name: text for name, text in headers.texts.items() if name in row})
        return value

    def _payload(self, data: bytes | None, headers: Sequence[Header], *, is_key: bool) -> _Payload:
        """Decode a key or value with its registered schema, or guess its format if it has no schema id."""
        if data is None:
            return _Payload(None)
        if (framed := frame(data, headers, is_key=is_key)) is None:
            return _without_schema(data)
        schemas = self._key_schemas if is_key else self.schemas
        schema = schemas.get(framed.schema, schema_topics(self._topic, headers, data, is_key))
        if isinstance(schema, Unreadable):
            return _Payload(data, problem=schema)
        parsed: Any = schema.parsed
        try:
            value = parsed.decode(framed.payload)
            message = parsed.name_in(framed.payload) if parsed.kind == "PROTOBUF" else ""
        except UNREADABLE as error:
            return _Payload(data, problem=Unreadable(f"it does not fit schema {framed.schema}: {error}"))
        upgrade = None
        if not is_key:
            shapes, upgrade = schemas.layout(parsed, message)
            self._new_shapes[id(shapes)] = shapes
        is_named = message and type(value) is dict and message in value and message != parsed.name
        return _Payload(value, schema.captured, parsed.kind == "AVRO", None, upgrade, message if is_named else "")


def _without_schema(data: bytes) -> _Payload:
    """Decode data as JSON, MessagePack or text. Keep the bytes if it is none of these."""
    with suppress(*UNREADABLE):
        return _Payload(exact_json.loads(data))
    try:
        text = data.decode()
    except UnicodeDecodeError:
        with suppress(*UNREADABLE):
            if data[0] in _MSGPACK_MAPS:
                value = msgspec.to_builtins(msgspec.msgpack.decode(data), str_keys=True)
                return _Payload(_lenient_json(json.dumps(value)), MSGPACK_TYPE)
        return _Payload(data)
    with suppress(*UNREADABLE):
        if text.startswith(("{", "\ufeff{")):
            return _Payload(_lenient_json(text.removeprefix("\ufeff")))
    return _Payload(text)


def _lenient_json(text: str) -> Any:
    """Parse JSON that may have unquoted NaN and Infinity, as Python writes them. Reject lone surrogates."""
    return exact_json.loads(exact_json.dumps(json.loads(text, parse_float=exact_json.number, parse_constant=str)))
