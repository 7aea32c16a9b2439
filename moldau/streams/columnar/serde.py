"""Serializes keys and values: structs and numbers as JSON, and strings as UTF-8.

A batch is decoded in one call if each value is a single line. Otherwise values are decoded one by one, which also
identifies the invalid ones.
"""

from __future__ import annotations

import logging
import math
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any, cast

import msgspec
import numpy as np
import polars as pl

from moldau.core.base.decoding import described
from moldau.serialization.structs.shapes import SCHEMA_DEFAULTS
from moldau.serialization.wire_format import BY_ID, ID_BYTES
from moldau.streams.columnar.model_hooks import read_external, read_internal, write_external, write_internal
from moldau.streams.columnar.records import Numbers, RecordColumns
from moldau.streams.dsl.values.field_types import trimmed
from moldau.streams.dsl.values.schema import FieldType, ValueType
from moldau.streams.dsl.values.value_classes import is_model

logger = logging.getLogger("moldau.streams")

# The check for overlong numbers is slow, so it samples only the first bytes of the first batches.
_FRACTION_SAMPLES = 100
_SAMPLE_BYTES = 4096
# Matches a number with more than 17 significant digits, which is more than a float can hold.
_LONG_FRACTION = re.compile(rb"[:,\[] ?-?(?=\d+\.)[0.]*+(?:\d\.?){17}[0.]*+[1-9]")
_LINES_MIN = 256  # Fewer values than this are decoded faster one by one than as lines.
_POST_INIT_SAMPLES = 64
_PLAIN: dict[Any, Callable[[bytes], Any]] = {str: lambda data: data.decode(), bytes: bytes}
_CANONICAL = frozenset({int, str, bytes, float, bool, type(None)})
_NO_START = np.isin(np.arange(256), list(b"}],: \t\r\n"))  # marks the bytes that cannot start a JSON value
_NO_END = np.isin(np.arange(256), list(b"{[,: \t\r\n"))

# JSON has no numbers for NaN and the infinities. They are written as strings, as in Jackson and Protobuf's JSON.
_NOT_FINITE = re.compile(rb'"(NaN|-?Infinity)"')
_NOT_FINITE_MSGPACK = re.compile(rb"\xcb[\x7f\xff][\xf0-\xff]")

_decode_fields = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode

_ENCODERS: dict[Any, tuple[Callable[[Any], bytes], Callable[[Any], bytes]]] = {
    hook: (msgspec.json.Encoder(enc_hook=hook).encode, msgspec.msgpack.Encoder(enc_hook=hook).encode)
    for hook in (write_external, write_internal)
}


class Broken(Exception):
    """The value at `index` of a batch cannot be decoded. This class's name appears in dead letter headers."""

    def __init__(self, index: int, reason: str) -> None:
        super().__init__(reason)
        self.index = index


class ValueSerde:
    """Reads and writes the values of one type as JSON, which is the default format and is used in internal topics.

    Set `is_external` for a user's topic, where the validators and aliases of pydantic models apply.
    """

    def __init__(self, value: ValueType, *, is_external: bool = False) -> None:
        """Build the JSON codec for one value type. Set `is_external` for a user's topic."""
        self._plain = _PLAIN.get(value.type)
        if is_external and is_model(value.type):
            self._plain = value.type.model_validate_json
        read, self._hook = (read_external, write_external) if is_external else (read_internal, write_internal)
        self._json = msgspec.json.Decoder(described(value.decoded_type), dec_hook=read)
        self._lax = msgspec.json.Decoder(value.decoded_type, strict=False, dec_hook=read)
        self._is_raw = value.type in _PLAIN
        self._is_text = value.type is str
        self._samples_left = _POST_INIT_SAMPLES if not is_external and hasattr(value.type, "__post_init__") else 0
        self._searches_left = _FRACTION_SAMPLES if is_external and value.type is dict else 0
        # A generated class does not fill in its own defaults. Keep the defaults here, to decode rows that were stored
        # before a field was added.
        stated = value.fields if not is_external and hasattr(value.type, SCHEMA_DEFAULTS) else ()
        self._defaults = {
            field.encode_name: field.default for field in stated if field.default is not msgspec.NODEFAULT
        }

    def decode_batch(self, records: RecordColumns) -> list[Any] | None:
        """Decode all values in one call. Return None if they have to be decoded one by one."""
        if self._plain is not None or not len(records):
            return None
        if len(records) < _LINES_MIN and self._searches_left <= 0:
            try:
                return list(map(self._json.decode, cast(Sequence[bytes], records.values)))
            except Exception:  # noqa: BLE001 - a value may be null, and __post_init__ may raise anything
                return None
        lines = records.lines
        return None if lines is None else self._decode_lines(lines, records.packed()[1][1:] - 1)

    def _decode_lines(self, lines: Any, feeds: Numbers) -> list[Any] | None:
        """Decode one value per line, or return None if a line may be invalid. `feeds` holds the line ends."""
        # msgspec accepts any whitespace between values, so counting the values does not prove that each line holds one.
        # Also check that no line is blank and that no value continues on the next line.
        data = np.frombuffer(lines, np.uint8)
        self._check_fractions(data)
        if _NO_START[data[0]] or _NO_START.take(data[feeds[:-1] + 1]).any() or _NO_END.take(data[feeds - 1]).any():
            return None
        try:
            rows: list[Any] = self._json.decode_lines(lines)
        except Exception:  # noqa: BLE001 - __post_init__ may raise anything
            return None
        return rows if len(rows) == len(feeds) else None

    def decode(self, values: Sequence[bytes]) -> list[Any]:
        """Decode all values. Raise Broken for the first invalid value."""
        if self._plain is bytes:
            return list(values)
        if self._samples_left and len(values):
            self._check_post_init(values[0])
        if self._plain is None and len(values) < _LINES_MIN and self._searches_left <= 0:
            with suppress(Exception):  # `_each` retries or reports the value that fails.
                return list(map(self._json.decode, values))
        elif self._plain is None and len(values) > 1:
            joined = b"\n".join([*values, b""])
            # If there are as many lines as values, no value contains a line feed.
            feeds = np.flatnonzero(np.frombuffer(joined, np.uint8) == ord("\n"))
            if len(feeds) == len(values) and (decoded := self._decode_lines(joined, feeds)) is not None:
                return decoded
        rows = []
        for value in self._each(values):
            if isinstance(value, Broken):
                raise value
            rows.append(value)
        return rows

    def _check_post_init(self, stored: bytes) -> None:
        """Warn if the type's `__post_init__` changes a value each time it is decoded.

        This is not an error, because the program might never use the field that changes.
        """
        self._samples_left -= 1
        with suppress(Exception):  # Ignore errors here, because the actual decoding reports them.
            once = self._decode(stored)
            twice = self._decode(self.encode(once))
            if once != twice and self.encode(once) != self.encode(twice):
                self._samples_left = 0
                logger.warning(
                    "__post_init__ of %s changes a value again each time it is repartitioned or read from state, so "
                    "results may be wrong. Move that change into map(), and rebuild the program",
                    type(once).__name__,
                )

    def _check_fractions(self, content: Any) -> None:
        """Warn once if input that is decoded as a dict has a number with more digits than a float can hold.

        Only a sample from the first batches is checked.
        """
        self._searches_left -= 1
        if self._searches_left >= 0 and content is not None and _LONG_FRACTION.search(content, 0, _SAMPLE_BYTES):
            self._searches_left = 0
            logger.warning("with value=dict, a long number loses digits as a float. Use a class with a Decimal field")

    def decode_valid(self, values: Sequence[bytes]) -> tuple[list[Any], list[Broken]]:
        """Return the successfully decoded values, and an error for each invalid value."""
        rows = []
        broken = []
        for value in self._each(values):
            if isinstance(value, Broken):
                broken.append(value)
            else:
                rows.append(value)
        return rows, broken

    def _each(self, values: Sequence[bytes]) -> Iterator[Any]:
        """Yield each decoded value, or a Broken error in its place."""
        decode = self._plain or self._decode
        self._check_fractions(values[0] if len(values) else b"")
        for index, value in enumerate(values):
            try:
                decoded = decode(value)
            except Exception as error:  # noqa: BLE001 - __post_init__ may raise anything
                decoded = Broken(index, f"{error}{format_hint(value)}")
                decoded.__cause__ = error
            yield decoded

    def _decode(self, value: bytes) -> Any:
        """Decode one JSON value.

        If validation fails, try again with the defaults of missing fields, or with strings such as "NaN" read as
        floats.
        """
        try:
            return self._json.decode(value)
        except msgspec.ValidationError:
            if self._defaults and self._defaults.keys() - (stored := _decode_fields(value)).keys():
                return self._decode(msgspec.json.encode(_decode_fields(self.encode(self._defaults)) | stored))
            if not _NOT_FINITE.search(value):
                raise
            return self._lax.decode(value)

    def encode_column(self, values: Sequence[Any]) -> pl.Series:
        """Encode values into a binary column. This is a faster form of calling `encode` for each."""
        if not self._is_raw:
            as_json, as_msgpack = _ENCODERS[self._hook]
            texts = list(map(as_json, values))
            with suppress(OverflowError):  # msgpack rejects integers beyond 64 bits. Use the slow path then.
                if b"null" not in b"".join(texts) or not _NOT_FINITE_MSGPACK.search(as_msgpack(values)):
                    return pl.Series(texts, dtype=pl.Binary)
        return pl.Series(list(map(self.encode, values)), dtype=pl.Binary)

    def encode(self, value: Any) -> bytes:
        if not self._is_raw:
            return to_json(value, self._hook)
        return value.encode() if self._is_text else bytes(value)


def schema_id(value: bytes) -> int | None:
    """Return the schema id of a value in Confluent's wire format, or None for any other value."""
    return int.from_bytes(value[1:ID_BYTES]) if len(value) >= ID_BYTES and value[0] == BY_ID else None


def format_hint(value: bytes) -> str:
    """Return a hint to append to a decoding error if the value seems to start with a schema id."""
    if schema_id(value) is None:
        return ""
    return '; the value seems to start with a schema id: set format="avro", "protobuf" or "json-schema"'


def to_json(value: Any, hook: Callable[[Any], Any] = write_external) -> bytes:
    """Encode a value as JSON, writing NaN and the infinities as strings instead of null."""
    as_json, as_msgpack = _ENCODERS[hook]
    encoded = as_json(value)
    if b"null" not in encoded:
        return encoded
    try:
        if not _NOT_FINITE_MSGPACK.search(as_msgpack(value)):  # This finds NaN and infinity much faster than Python.
            return encoded
    except OverflowError:
        pass  # msgpack rejects integers beyond 64 bits, so use the slow path below.
    return msgspec.json.encode(named_floats(msgspec.to_builtins(value, enc_hook=hook)))


def named_floats(value: Any) -> Any:
    """Replace NaN and the infinities by strings, also inside dicts, lists and tuples."""
    if isinstance(value, float) and not math.isfinite(value):
        if math.isnan(value):
            return "NaN"
        return "Infinity" if value > 0 else "-Infinity"
    if isinstance(value, dict):
        return {key: named_floats(item) for key, item in value.items()}
    return [named_floats(item) for item in value] if isinstance(value, list | tuple) else value


def key_of(values: Sequence[Any]) -> bytes:
    """Encode a group's values as a record key, so that equal values give the same key.

    If the group has only one value, and that value is bytes or text, it is written without quotes. Text includes all
    values that JSON writes as strings, such as UUIDs. Everything else is written as JSON.
    """
    if len(values) > 1:
        return to_json(values if _CANONICAL.issuperset(map(type, values)) else _canonical(values))
    value = values[0] if type(values[0]) in _CANONICAL else _canonical(values[0])
    if isinstance(value, bytes):
        return value
    return value.encode() if isinstance(value, str) else to_json(value)


def _canonical(value: Any) -> Any:
    """Convert a value to builtin types, normalizing decimals and time zones so that equal values match."""
    if type(value) in _CANONICAL:
        return value
    if isinstance(value, Decimal):
        return f"{trimmed(value):f}"
    if isinstance(value, datetime) and value.utcoffset() is not None:
        value = value.astimezone(UTC)
    if isinstance(value, dict):
        return {name: _canonical(item) for name, item in value.items()}
    return list(map(_canonical, value)) if isinstance(value, list | tuple) else msgspec.to_builtins(value)


def stored_row(kinds: Sequence[FieldType]) -> Any:
    """Return the tuple type with which msgspec decodes a stored row of nullable columns."""
    return tuple[tuple(kind.stored | None for kind in kinds)]  # type: ignore[misc]
