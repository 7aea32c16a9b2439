"""Holds the converters that write no schema: for text, bytes, booleans, numbers and MessagePack.

Booleans and numbers get the same bytes as with Kafka's serializers.
"""

from __future__ import annotations

import codecs
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from moldau.connect.converters.base import ConversionFailed, Converted, Converter
from moldau.connect.converters.json_payloads import to_json
from moldau.connect.converters.logical_types import shortest_float
from moldau.connect.records import Schema, Texts
from moldau.connect.settings import BadSettings, Setting, declared, parse_settings
from moldau.serialization.errors import InvalidData
from moldau.serialization.formats import FORMATS, DataFormat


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
    """Converts text. Values other than str and bytes are written as JSON."""

    encoding = Setting("converter.encoding", str, "UTF-8", doc="The encoding of the text.")
    keeps_types = False

    def __init__(self, settings: Mapping[str, str]) -> None:
        self.settings = parse_settings(declared(type(self)), settings, type(self).__name__)
        self._encoding = self.encoding
        try:
            self._encoding = codecs.lookup(self._encoding).name  # encoding is faster with the codec's canonical name
        except LookupError:
            raise BadSettings({"converter.encoding": f"unknown encoding {self._encoding}"}) from None

    def encode(self, value: Any, schema: Schema | None) -> bytes | None:
        try:
            if type(value) is str:
                return value.encode(self._encoding)
            if value is None or isinstance(value, bytes):
                return value
            text = value if isinstance(value, str) else to_json(value, True, schema).decode()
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
                f"byte 0x{error.object[error.start]:02X} at {error.start} is not {self._encoding.upper()} text; "
                "binary data needs ByteArrayConverter, or the converter that wrote it"
            ) from None


class _FormatConverter(Converter):
    """A converter that delegates to a format of the serialization package."""

    format: DataFormat
    schema: Schema | None = None

    def __init__(self, settings: Mapping[str, str]) -> None:
        parse_settings({}, settings, type(self).__name__)

    def encode(self, value: Any, schema: Schema | None) -> bytes | None:
        del schema
        try:
            return None if value is None else self.format.encode(value)
        except InvalidData as error:
            raise ConversionFailed(str(error)) from None

    def decode(self, content: bytes | None) -> Converted:
        try:
            return Converted(None if content is None else self.format.decode(content), self.schema)
        except InvalidData as error:
            raise ConversionFailed(str(error)) from None


class BooleanConverter(_FormatConverter):
    format = FORMATS["boolean"]
    schema = Schema("boolean", optional=True)


class ShortConverter(_FormatConverter):
    format = FORMATS["short"]
    schema = Schema("int16", optional=True)


class IntegerConverter(_FormatConverter):
    format = FORMATS["int"]
    schema = Schema("int32", optional=True)


class LongConverter(_FormatConverter):
    format = FORMATS["long"]
    schema = Schema("int64", optional=True)


class DoubleConverter(_FormatConverter):
    format = FORMATS["double"]
    schema = Schema("double", optional=True)


class FloatConverter(_FormatConverter):
    format = FORMATS["float"]
    schema = Schema("float", optional=True)

    def decode(self, content: bytes | None) -> Converted:
        value, schema = super().decode(content)
        return Converted(None if value is None else shortest_float(value), schema)


class MessagePackConverter(_FormatConverter):
    """Converts values to and from MessagePack. Decimals, dates and times of day are written as text."""

    format = FORMATS["msgpack"]
    keeps_types = False

    def encode(self, value: Any, schema: Schema | None) -> bytes | None:
        try:
            return super().encode(msgspec.json.decode(value) if isinstance(value, msgspec.Raw) else value, schema)
        except msgspec.DecodeError as error:
            raise ConversionFailed(f"it is not valid JSON: {error}") from None
