"""`JsonFormat` and `ByteArrayFormat` need no schema.

`JsonFormat` writes one value per line, as `JsonConverter` does. Numbers without a schema keep their digits.
`ByteArrayFormat` is for `ByteArrayConverter` and `StringConverter`.

Implementation:
What a file format does, and the formats that need no schema: JSON lines and bytes.
"""

from __future__ import annotations

import gzip
import re
from collections.abc import Sequence
from typing import Any, NamedTuple, Protocol

import msgspec

from moldau.connect.converters.json_payloads import to_json
from moldau.connect.json_numbers import with_non_finite_as_text
from moldau.connect.records import Schema
from moldau.connect.s3.settings import S3Settings

_ENCODER = msgspec.json.Encoder(decimal_format="number")
_ESCAPE = re.compile(r"\\(?:u([0-9a-fA-F]{4})|(.))")
_ESCAPED = {"n": "\n", "r": "\r", "t": "\t", "b": "\b", "f": "\f", "0": "\0"}


class Mixed(ValueError):
    """These values cannot be in the same file."""


class Chunk(NamedTuple):
    """Values in a compact form, and what a file must be like to hold them."""

    shape: Any
    content: bytes


class FileFormat(Protocol):
    extension: str

    def chunk(self, values: Sequence[Any], schema: Schema | None) -> Chunk:
        """Raises ValueError. If there are several values, each may still be valid by itself."""

    def joined(self, first: Any, second: Any) -> Any:
        """The shape of a file for chunks of both shapes. Raises Mixed."""
        if first != second:
            raise Mixed
        return first

    def completed(self, shape: Any, topic: str) -> Any:
        """The shape in which a file of this topic is written, once it has all its chunks."""
        del topic
        return shape

    def file(self, shape: Any, chunks: Sequence[bytes]) -> bytes:
        """The same chunks give the same bytes."""


def plain_json(value: Any) -> bytes:
    """The JSON of a value without a schema. Decimals are numbers, times are ISO 8601, and bytes are base64."""
    content = _ENCODER.encode(value)
    return _ENCODER.encode(with_non_finite_as_text(value)) if b"null" in content else content


class _Concatenated(FileFormat):
    def __init__(self, settings: S3Settings, extension: str) -> None:
        self._is_gzip = settings.compression == "gzip"
        self._level = settings.compression_level
        self.extension = extension + ".gz" * self._is_gzip

    def file(self, shape: Any, chunks: Sequence[bytes]) -> bytes:
        del shape
        content = b"".join(chunks)
        return gzip.compress(content, self._level, mtime=0) if self._is_gzip else content


class JsonLines(_Concatenated):
    def __init__(self, settings: S3Settings) -> None:
        super().__init__(settings, ".json")
        self._numeric = settings.decimals == "NUMERIC"

    def chunk(self, values: Sequence[Any], schema: Schema | None) -> Chunk:
        if schema is not None:
            return Chunk(None, b"".join(to_json(each, self._numeric, schema) + b"\n" for each in values))
        values = list(values)  # `encode_lines` never frees its iterator over another kind of sequence
        content = _ENCODER.encode_lines(values)
        return Chunk(None, _ENCODER.encode_lines(with_non_finite_as_text(values)) if b"null" in content else content)


class Bytes(_Concatenated):
    def __init__(self, settings: S3Settings) -> None:
        super().__init__(settings, settings.bytes_extension)
        separator = _ESCAPE.sub(
            lambda found: chr(int(found[1], 16)) if found[1] else _ESCAPED.get(found[2], found[2]),
            settings.bytes_separator,
        )
        self._separator = separator.encode(errors="replace")

    def chunk(self, values: Sequence[Any], schema: Schema | None) -> Chunk:
        del schema
        if not {bytes, str, type(None)}.issuperset(map(type, values)):
            raise ValueError("ByteArrayFormat writes only bytes and text; use ByteArrayConverter or StringConverter")
        contents = (each.encode() if type(each) is str else each or b"" for each in values)
        return Chunk(None, self._separator.join(contents) + self._separator)
