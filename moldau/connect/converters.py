"""Converters between values and the bytes of record keys and values.

They behave like Kafka Connect's of the same names. JSON with schemas is `{"schema": {...}, "payload": ...}`; without
them it is the payload alone. Kafka Connect's logical types have these forms in JSON:

    decimal    base64 of the unscaled number, or a JSON number with decimal.format=NUMERIC
    timestamp  milliseconds since 1970      date  days since 1970      time  milliseconds since midnight

NaN and the infinities are the strings "NaN", "Infinity" and "-Infinity".
"""

from __future__ import annotations

import base64
import codecs
import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, date, datetime, time, timedelta
from decimal import MAX_PREC, Context, Decimal, Inexact
from itertools import repeat
from typing import Any, NamedTuple, Protocol, get_args

import msgspec

from moldau.connect.json_numbers import NON_FINITE, exact_number, may_need_decimals, non_finite_text
from moldau.connect.records import Rows, Schema, SchemaType, Texts
from moldau.connect.settings import BadSettings, Setting, declared, parse_settings

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_EPOCH_DAY = _EPOCH.date()
_MS = timedelta(milliseconds=1)

_DAY_MS = 86_400_000

_DECODER = msgspec.json.Decoder()
_EXACT_DECODER = msgspec.json.Decoder(float_hook=exact_number)
_EXACT = Context(prec=MAX_PREC, traps=[Inexact])

# Types that need no conversion for JSON.
_PLAIN = frozenset({str, int, float, bool, type(None), msgspec.Raw})

_DATA = "org.apache.kafka.connect.data."
# Type of ours -> (type in the schema's JSON, name)
_LOGICAL = {
    "decimal": ("bytes", f"{_DATA}Decimal"),
    "date": ("int32", f"{_DATA}Date"),
    "time": ("int32", f"{_DATA}Time"),
    "timestamp": ("int64", f"{_DATA}Timestamp"),
}
_LOGICAL_NAMES = {name: kind for kind, (_, name) in _LOGICAL.items()}

_TYPE_NAMES = frozenset(get_args(SchemaType))

_SKIPPED_BATCHES = 50  # batches to skip after the row reader failed
_SHAPES_MAX = 100  # each needs a class, which is never freed
_SCHEMA_CACHE_SIZE = 1000  # cached schemas; bounds a source that creates one per record


class ConversionFailed(ValueError):
    """A value that the converter cannot write, or bytes that it cannot read."""


class Converted(NamedTuple):
    """What was read, and its schema if it came with one."""

    value: Any
    schema: Schema | None


class Converter(Protocol):
    """Methods raise ConversionFailed. None, a tombstone, stays None."""

    exact_numbers: bool = False  # whether a number without a schema is read as a Decimal if a float would change it

    def encode(self, value: Any, schema: Schema | None) -> bytes | None: ...

    def encode_all(self, values: Sequence[Any]) -> Sequence[bytes | None]:
        """Many values without schemas."""
        return [self.encode(value, None) for value in values]

    def decode(self, content: bytes | None) -> Converted: ...

    def decode_all(self, contents: Sequence[bytes | None]) -> tuple[Sequence[Any], Iterable[Schema | None]]:
        """The values of many contents, and their schemas."""
        if contents.count(None) == len(contents):
            return contents, repeat(None)
        found = [self.decode(content) for content in contents]
        return [value for value, _ in found], [schema for _, schema in found]

    def decode_rows(self, contents: Sequence[bytes | None]) -> Rows | None:
        """The values as rows. None unless they are objects with the same fields and this is faster."""
        del contents
        return None


class ByteArrayConverter(Converter):
    """Passes bytes through."""

    def __init__(self, settings: Mapping[str, str]) -> None:
        parse_settings({}, settings, type(self).__name__)

    def encode(self, value: Any, schema: Schema | None) -> bytes | None:
        del schema
        if value is None or isinstance(value, bytes):
            return value
        if isinstance(value, msgspec.Raw):
            return bytes(value)
        raise ConversionFailed(f"ByteArrayConverter writes bytes, not {type(value).__name__}")

    def decode(self, content: bytes | None) -> Converted:
        return Converted(content, None)


class StringConverter(Converter):
    """Text. Values other than str and bytes are written as JSON."""

    encoding = Setting("converter.encoding", str, "UTF-8", doc="The encoding of the text.")

    def __init__(self, settings: Mapping[str, str]) -> None:
        self.settings = parse_settings(declared(type(self)), settings, type(self).__name__)
        self._encoding = self.encoding
        try:
            self._encoding = codecs.lookup(self._encoding).name  # the canonical name is faster
        except LookupError:
            raise BadSettings({"converter.encoding": f"unknown encoding {self._encoding}"}) from None

    def encode(self, value: Any, schema: Schema | None) -> bytes | None:
        del schema
        try:
            if type(value) is str:
                return value.encode(self._encoding)
            if value is None or isinstance(value, bytes):
                return value
            text = value if isinstance(value, str) else _to_json(value, numeric=True).decode()
            return text.encode(self._encoding)
        except UnicodeEncodeError as error:
            raise ConversionFailed(f"the text cannot be written in {self._encoding.upper()}: {error.reason}") from None

    def encode_all(self, values: Sequence[Any]) -> Sequence[bytes | None]:
        if isinstance(values, Texts) and self._encoding == "utf-8":
            return values.utf8
        return super().encode_all(values)

    def decode(self, content: bytes | None) -> Converted:
        try:
            return Converted(None if content is None else content.decode(self._encoding), None)
        except UnicodeDecodeError as error:
            raise ConversionFailed(
                f"byte 0x{error.object[error.start]:02X} at {error.start} is not {self._encoding.upper()} text"
            ) from None


class _Envelope(msgspec.Struct, forbid_unknown_fields=True):
    schema: msgspec.Raw
    payload: msgspec.Raw


class JsonConverter(Converter):
    """JSON, with its schema in each record or without."""

    schemas = Setting("schemas.enable", bool, True, doc="Whether each record includes its schema.")
    cache = Setting("schemas.cache.size", int, _SCHEMA_CACHE_SIZE, least=1, doc="How many schemas are cached.")
    decimals = Setting(
        "decimal.format", str, "BASE64", allowed=["BASE64", "NUMERIC"], doc="How decimals are written in JSON."
    )

    def __init__(self, settings: Mapping[str, str]) -> None:
        self.settings = parse_settings(declared(type(self)), settings, type(self).__name__)
        self._with_schemas = self.schemas
        self._numeric = self.decimals == "NUMERIC"
        self._known_max = self.cache
        self._written: dict[Any, tuple[Schema, bytes]] = {}
        self._read: dict[bytes, tuple[Schema | None, Callable[[msgspec.Raw], Any]]] = {}
        self._rows = _RowReader()

    def encode(self, value: Any, schema: Schema | None) -> bytes | None:
        if value is None and schema is None:
            return None
        payload = _to_json(value, self._numeric, schema, self._with_schemas)
        if not self._with_schemas:
            return payload
        return b'{"schema":%b,"payload":%b}' % (self._schema_of(value, schema), payload)

    def encode_all(self, values: Sequence[Any]) -> Sequence[bytes | None]:
        if isinstance(values, Texts) and not self._with_schemas:
            return list(map(msgspec.json.encode, values))
        return super().encode_all(values)

    def _schema_of(self, value: Any, schema: Schema | None) -> bytes:
        key: Any
        if schema is not None:
            key = id(schema)  # the cache holds the object, so its id is not reused
        elif isinstance(value, dict):
            types = tuple(map(type, value.values()))
            key = (tuple(value), types) if _PLAIN.issuperset(types) else None
        else:
            key = type(value) if type(value) in _PLAIN else None
        known = self._written.get(key)
        if known is not None:
            return known[1]
        schema = schema or infer_schema(value)
        written = msgspec.json.encode(_schema_to_json(schema))
        if key is not None:
            if len(self._written) >= self._known_max:
                self._written.clear()
            self._written[key] = (schema, written)
        return written

    def decode(self, content: bytes | None) -> Converted:
        if content is None:
            return Converted(None, None)
        try:
            if not self._with_schemas:
                return Converted(self._decode_plain(content), None)
            envelope = msgspec.json.decode(content, type=_Envelope)
            schema, read = self._reader(bytes(envelope.schema))
            return Converted(read(envelope.payload), schema)
        except ConversionFailed:
            raise
        except msgspec.ValidationError as error:
            if not self._with_schemas:
                raise ConversionFailed(f"it has a number that cannot be read: {error}") from None
            raise ConversionFailed(
                f"schemas.enable=true needs {{'schema': ..., 'payload': ...}}, and this is something else ({error}); "
                "set schemas.enable=false for plain JSON"
            ) from None
        except (ValueError, RecursionError) as error:  # also invalid UTF-8
            raise ConversionFailed(f"it is not valid JSON: {error}") from None

    def _decode_plain(self, content: bytes | msgspec.Raw) -> Any:
        return (_EXACT_DECODER if self.exact_numbers else _DECODER).decode(content)

    def _needs_exact(self, contents: Sequence[bytes | None]) -> bool:
        return self.exact_numbers and may_need_decimals(b" ".join(filter(None, contents)))

    def decode_all(self, contents: Sequence[bytes | None]) -> tuple[Sequence[Any], Iterable[Schema | None]]:
        if self._with_schemas or None in contents:
            return super().decode_all(contents)
        decoder = _EXACT_DECODER if self._needs_exact(contents) else _DECODER
        try:
            return list(map(decoder.decode, contents)), repeat(None)  # type: ignore[arg-type]
        except (ValueError, RecursionError) as error:
            raise ConversionFailed(f"it is not valid JSON: {error}") from None

    def decode_rows(self, contents: Sequence[bytes | None]) -> Rows | None:
        return None if self._with_schemas else self._rows.read(contents, self._needs_exact(contents))

    def _reader(self, written: bytes) -> tuple[Schema | None, Callable[[msgspec.Raw], Any]]:
        known = self._read.get(written)
        if known is None:
            content = msgspec.json.decode(written)
            schema = None if content is None else _schema_from_json(content)
            known = (schema, self._decode_plain if schema is None else _payload_reader(schema))
            if len(self._read) >= self._known_max:
                self._read.clear()
            self._read[written] = known
        return known


class _RowDecoders(NamedTuple):
    fast: msgspec.json.Decoder[Any]
    exact: msgspec.json.Decoder[Any]


class _RowReader:
    """Reads JSON objects that have the fields of the first one, without a dict for each."""

    def __init__(self) -> None:
        self._decoders: dict[tuple[str, ...], _RowDecoders] = {}  # by the names of the fields
        self._passes = 0  # batches left to skip after the fields differed

    def read(self, contents: Sequence[bytes | None], exact: bool) -> Rows | None:
        if self._passes:
            self._passes -= 1
            return None
        try:
            first = _EXACT_DECODER.decode(contents[0] or b"")
            fields = tuple(first) if type(first) is dict else ()
            decoders = self._decoders.get(fields) or self._learn(fields)
            decode = (decoders.exact if exact else decoders.fast).decode
            return Rows(fields, list(map(msgspec.structs.astuple, map(decode, contents))))  # type: ignore[arg-type]
        except (ValueError, TypeError, RecursionError):  # msgspec's errors are ValueErrors; None is not JSON
            self._passes = _SKIPPED_BATCHES
            return None

    def _learn(self, fields: tuple[str, ...]) -> _RowDecoders:
        """Raises ValueError, also for names that msgspec does not take."""
        if not fields or len(self._decoders) >= _SHAPES_MAX:
            raise ValueError("no fields, or too many kinds of them")
        names = {f"field_{index}": field for index, field in enumerate(fields)}
        row = msgspec.defstruct(
            "Row", [(name, Any) for name in names], rename=names, forbid_unknown_fields=True, gc=False
        )
        self._decoders[fields] = _RowDecoders(
            msgspec.json.Decoder(row), msgspec.json.Decoder(row, float_hook=exact_number)
        )
        return self._decoders[fields]


_CONVERTERS: dict[str, Callable[[Mapping[str, str]], Converter]] = {
    "org.apache.kafka.connect.json.JsonConverter": JsonConverter,
    "org.apache.kafka.connect.storage.StringConverter": StringConverter,
    "org.apache.kafka.connect.converters.ByteArrayConverter": ByteArrayConverter,
}
NAMES = tuple(_CONVERTERS)


def create_converter(name: str, settings: Mapping[str, str]) -> Converter:
    """The converter of that name, with or without its package. Raises BadSettings."""
    for full, kind in _CONVERTERS.items():
        if name in (full, full.rpartition(".")[2]):
            return kind(settings)
    short = ", ".join(full.rpartition(".")[2] for full in NAMES)
    raise BadSettings({"": f"unknown converter {name}; available: {short}"})


def infer_schema(value: Any) -> Schema:
    """Infer a value's schema. Everything is optional, because the next record may lack it."""
    if isinstance(value, dict):
        return Schema("struct", optional=True, fields={name: infer_schema(each) for name, each in value.items()})
    if isinstance(value, list | tuple):
        items = [each for each in value if each is not None]
        if items and all(isinstance(each, Decimal) for each in items):
            items = [max(items, key=_scale)]
        return Schema("array", optional=True, items=infer_schema(items[0] if items else None))
    if isinstance(value, Decimal):
        return Schema("decimal", optional=True, scale=_scale(value))
    for kind, name in _TYPES:
        if isinstance(value, kind):
            return Schema(name, optional=True)  # type: ignore[arg-type]
    if isinstance(value, msgspec.Raw):
        return infer_schema(msgspec.json.decode(value))
    raise ConversionFailed(f"a {type(value).__name__} has no type in Kafka Connect")


# bool is an int, and datetime a date: the narrower first.
_TYPES: tuple[tuple[type, str], ...] = (
    *((type(None), "string"), (bool, "boolean"), (int, "int64"), (float, "double"), (str, "string")),
    *((bytes, "bytes"), (datetime, "timestamp"), (date, "date"), (time, "time")),
)


def _to_json(value: Any, numeric: bool, schema: Schema | None = None, infers: bool = False) -> bytes:
    """`infers`: whether a value without a schema is written with the inferred one."""
    kind = type(value)
    try:
        if kind in _PLAIN or (kind is dict and _PLAIN.issuperset(map(type, value.values()))):
            plain = msgspec.json.encode(value)
            # msgspec writes null for NaN and the infinities.
            if b"null" not in plain or not _has_non_finite(value.values() if kind is dict else (value,)):
                return plain
        if numeric:
            schema = None  # only the unscaled form of a decimal depends on it
        elif schema is None and infers:
            schema = infer_schema(value)
        return msgspec.json.encode(_to_payload(value, numeric, schema))
    except (TypeError, UnicodeEncodeError, ValueError) as error:
        raise ConversionFailed(f"it cannot be written as JSON: {error}") from None


def _has_non_finite(values: Iterable[Any]) -> bool:
    return not all(math.isfinite(each) for each in values if type(each) is float)


def _to_payload(value: Any, numeric: bool, schema: Schema | None) -> Any:
    """`value` with logical types in their JSON forms."""
    if isinstance(value, float):
        return value if math.isfinite(value) else non_finite_text(value)
    if type(value) in _PLAIN:
        return value
    if isinstance(value, dict):
        fields, items = ({}, None) if schema is None else (schema.fields, schema.items)
        return {name: _to_payload(each, numeric, fields.get(name, items)) for name, each in value.items()}
    if isinstance(value, list | tuple):
        return [_to_payload(each, numeric, None if schema is None else schema.items) for each in value]
    if isinstance(value, Decimal):
        scale = _scale(value)
        if numeric:
            return msgspec.Raw(format(value, "f").encode())
        return _unscaled(value, schema.scale if schema is not None and schema.type == "decimal" else scale)
    if isinstance(value, datetime):
        if value.tzinfo is None:
            raise ValueError("a datetime without a time zone")
        return (value - _EPOCH) // _MS
    if isinstance(value, date):
        return (value - _EPOCH_DAY).days
    if isinstance(value, time):
        return ((value.hour * 60 + value.minute) * 60 + value.second) * 1000 + value.microsecond // 1000
    return value


def _scale(value: Decimal) -> int:
    exponent = value.as_tuple().exponent
    if not isinstance(exponent, int):
        raise ValueError(f"{value} is not a finite number")
    return -exponent


def _unscaled(value: Decimal, scale: int) -> str:
    shifted = value.scaleb(scale, _EXACT)
    number = int(shifted)
    if number != shifted:
        raise ValueError(f"{value} has more digits than the scale {scale} of its schema")
    return base64.b64encode(number.to_bytes((number + (number < 0)).bit_length() // 8 + 1, "big", signed=True)).decode()


def _schema_to_json(schema: Schema) -> dict[str, Any]:
    kind, name = _LOGICAL.get(schema.type, (schema.type, schema.name))
    found: dict[str, Any] = {"type": kind, "optional": schema.optional}
    if name:
        found["name"] = name
    if schema.type in _LOGICAL:
        found["version"] = 1
    if schema.type == "decimal":
        found["parameters"] = {"scale": str(schema.scale)}
    if schema.type == "struct":
        found["fields"] = [{**_schema_to_json(each), "field": name} for name, each in schema.fields.items()]
    if schema.type == "array":
        found["items"] = _schema_to_json(schema.items or Schema("string", optional=True))
    if schema.type == "map":
        found["keys"] = _schema_to_json(schema.keys or Schema("string"))
        found["values"] = _schema_to_json(schema.items or Schema("string", optional=True))
    return found


def _schema_from_json(content: Any) -> Schema:
    try:
        name = content.get("name")
        kind = _LOGICAL_NAMES.get(name, content["type"])
        if kind not in _TYPE_NAMES:
            raise ValueError(kind)
        inner = content.get("items") or content.get("values")
        return Schema(
            kind,
            bool(content.get("optional", False)),
            None if kind in _LOGICAL else name,
            {each["field"]: _schema_from_json(each) for each in content.get("fields") or ()},
            None if inner is None else _schema_from_json(inner),
            None if content.get("keys") is None else _schema_from_json(content["keys"]),
            int((content.get("parameters") or {}).get("scale", 0)),
        )
    except (AttributeError, KeyError, TypeError, ValueError):
        raise ConversionFailed(f"invalid schema: {content}") from None


def _payload_reader(schema: Schema) -> Callable[[msgspec.Raw], Any]:
    """A decoder for the payloads of a schema."""
    if not _has_decimals(schema):
        convert = _from_payload(schema)
        return lambda payload: convert(_DECODER.decode(payload))
    # A number with a fraction may be a decimal: as a float it would lose digits.
    exactly, convert_exact = msgspec.json.Decoder(float_hook=Decimal), _from_payload(schema, _EXACT_READERS)
    return lambda payload: convert_exact(exactly.decode(payload))


def _has_decimals(schema: Schema) -> bool:
    inner = (*schema.fields.values(), schema.items)
    return schema.type == "decimal" or any(each is not None and _has_decimals(each) for each in inner)


def _from_payload(schema: Schema, readers: Readers | None = None) -> Callable[[Any], Any]:
    """A function that converts a decoded JSON payload to the schema's value."""
    readers = readers or _READERS
    convert = readers.get(schema.type)
    if schema.type == "decimal":
        return _optional(lambda value: _decimal(value, schema.scale))
    if schema.type == "array" and schema.items is not None:
        item = _from_payload(schema.items, readers)
        return _optional(lambda value: [item(each) for each in value])
    if schema.type == "struct":
        special = {
            name: _from_payload(each, readers) for name, each in schema.fields.items() if _needs_reader(each, readers)
        }
        if special:
            return _optional(lambda value: _struct(value, special))
    if schema.type == "map" and schema.items is not None:
        items = _from_payload(schema.items, readers)
        return _optional(
            lambda value: {name: items(each) for name, each in (value.items() if isinstance(value, dict) else value)}
        )
    return (lambda value: value) if convert is None else _optional(convert)


def _needs_reader(schema: Schema, readers: Readers) -> bool:
    return schema.type in readers or schema.type in ("decimal", "array", "struct", "map")


def _struct(value: dict[str, Any], special: Mapping[str, Callable[[Any], Any]]) -> dict[str, Any]:
    for name, convert in special.items():
        if name in value:
            value[name] = convert(value[name])
    return value


def _optional(convert: Callable[[Any], Any]) -> Callable[[Any], Any]:
    def read(value: Any) -> Any:
        try:
            return None if value is None else convert(value)
        except (TypeError, ValueError, ArithmeticError, AttributeError) as error:
            raise ConversionFailed(f"{value!r} does not match its schema: {error}") from None

    return read


def _decimal(value: Any, scale: int) -> Decimal:
    if isinstance(value, str):
        return scaled(base64.b64decode(value, validate=True), scale)
    return Decimal(str(value))


def scaled(unscaled: bytes, scale: int) -> Decimal:
    """The decimal for Kafka Connect's binary form."""
    return Decimal(int.from_bytes(unscaled, "big", signed=True)).scaleb(-scale, _EXACT)


def _float(value: Any) -> Any:
    if isinstance(value, list):  # a PostgreSQL array with several dimensions has the schema of one
        return [_float(each) for each in value]
    if isinstance(value, str):
        return NON_FINITE.get(value, value)
    return float(value) if isinstance(value, Decimal) else value


def _time(value: int) -> time:
    if not 0 <= value < _DAY_MS:
        raise ValueError("a time must be less than 24 hours")
    return (datetime.min + value * _MS).time()


def _exact_float(value: Any) -> Any:
    return float(value) if type(value) is int else _float(value)


Readers = Mapping[str, Callable[[Any], Any]]

_READERS: Readers = {
    "bytes": lambda value: base64.b64decode(value, validate=True),
    "timestamp": lambda value: _EPOCH + value * _MS,
    "date": lambda value: _EPOCH_DAY + timedelta(days=value),
    "time": _time,
    "float": _float,
    "double": _float,
}
_EXACT_READERS: Readers = {**_READERS, "float": _exact_float, "double": _exact_float}
