"""Defines the interface of the S3 sink's file formats, and implements JSON lines and raw bytes."""

from __future__ import annotations

import gzip
import re
from collections.abc import Sequence
from typing import Any, NamedTuple, Protocol

import msgspec

from moldau.connect.columnar.values import Mixed
from moldau.connect.converters.json_payloads import to_json
from moldau.connect.json_numbers import with_non_finite_as_text
from moldau.connect.records import Schema
from moldau.connect.s3.settings import S3Settings

_ENCODER = msgspec.json.Encoder(decimal_format="number")
_ESCAPE = re.compile(r"\\(?:u([0-9a-fA-F]{4})|(.))")
_ESCAPED = {"n": "\n", "r": "\r", "t": "\t", "b": "\b", "f": "\f", "0": "\0"}


class Chunk(NamedTuple):
    """A group of encoded values. `shape` is the schema or type that a file needs to hold them."""

    shape: Any
    content: Any  # bytes, or another object whose `len` is its size in bytes


class FileFormat(Protocol):
    """Encodes values into chunks, and assembles chunks into a file."""

    extension: str

    def chunk(self, values: Sequence[Any], schema: Schema | None) -> Chunk:
        """Encode the values for one file. Raise ValueError if a value is invalid or the values conflict."""

    def joined(self, first: Any, second: Any) -> Any:
        """Merge the shapes (schemas) of two chunks into the shape of one file. Raise Mixed if they are incompatible."""
        if first != second:
            raise Mixed
        return first

    def completed(self, shape: Any, topic: str) -> Any:
        """Return the final shape (schema) for a file of this topic, once the file has all its chunks."""
        del topic
        return shape

    def file(self, shape: Any, chunks: Sequence[Any]) -> bytes:
        """Return the content of a file with these chunks. The same chunks always give the same bytes."""


class _Concatenated(FileFormat):
    """A format whose files are the concatenated chunks, optionally compressed with gzip."""

    def __init__(self, settings: S3Settings, extension: str) -> None:
        self._is_gzip = settings.compression == "gzip"
        self._level = settings.compression_level
        self.extension = extension + ".gz" * self._is_gzip

    def file(self, shape: Any, chunks: Sequence[bytes]) -> bytes:
        """Join chunks of encoded records into a file's content, compressed with gzip if configured."""
        del shape
        content = b"".join(chunks)
        return gzip.compress(content, self._level, mtime=0) if self._is_gzip else content


class JsonLines(_Concatenated):
    def __init__(self, settings: S3Settings) -> None:
        super().__init__(settings, ".json")
        self._numeric = settings.decimals == "NUMERIC"

    def chunk(self, values: Sequence[Any], schema: Schema | None) -> Chunk:
        """Encode record values as JSON lines."""
        if schema is not None:
            return Chunk(None, b"".join(to_json(value, self._numeric, schema) + b"\n" for value in values))
        values = list(values)  # Pass a list, because `encode_lines` leaks memory with other kinds of sequence.
        content = _ENCODER.encode_lines(values)
        return Chunk(None, _ENCODER.encode_lines(with_non_finite_as_text(values)) if b"null" in content else content)


class Bytes(_Concatenated):
    def __init__(self, settings: S3Settings) -> None:
        super().__init__(settings, settings.bytes_extension)
        separator = _ESCAPE.sub(
            lambda match: chr(int(match[1], 16)) if match[1] else _ESCAPED.get(match[2], match[2]),
            settings.bytes_separator,
        )
        self._separator = separator.encode(errors="replace")

    def chunk(self, values: Sequence[Any], schema: Schema | None) -> Chunk:
        """Encode record values as raw bytes, each followed by the separator."""
        del schema
        if not {bytes, str, type(None)}.issuperset(map(type, values)):
            raise ValueError("ByteArrayFormat writes only bytes and text; use ByteArrayConverter or StringConverter")
        contents = (value.encode() if type(value) is str else value or b"" for value in values)
        return Chunk(None, self._separator.join(contents) + self._separator)
