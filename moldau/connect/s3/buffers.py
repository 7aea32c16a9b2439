"""Buffers the records of a topic partition, sorted into the files that the S3 sink will write.

All open files of a partition are written together. A single offset therefore says which records have been committed.
"""

from __future__ import annotations

import base64
import math
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from operator import attrgetter
from typing import Any, NamedTuple

from moldau.connect.columnar.values import Mixed
from moldau.connect.records import Schema, SinkRecord
from moldau.connect.s3.commits import File
from moldau.connect.s3.formats import Chunk, FileFormat

_CHUNK_BYTES = 64  # the memory overhead of one chunk of encoded records
# Limits the search for an open file that can take new records. Only this many of a directory's newest files are tried.
_CANDIDATES = 16
_INFIXES = {"values": "", "keys": ".keys", "headers": ".headers"}
_TEXT = Schema("string", optional=True)
_HEADERS = Schema("array", items=Schema("struct", fields={"key": Schema("string"), "value": _TEXT, "base64": _TEXT}))

Shapes = dict[str, Any]  # The schema or type of each stored part of a record: values, keys and headers.


class Piece(NamedTuple):
    """A group of encoded records that will be written to the same file."""

    directory: tuple[str, str]
    stem: str  # The object key, without extension, to use if these records start a new file.
    chunks: dict[str, Chunk]  # the records' encoded values, keys and headers, under those three names
    first: int
    last: int
    records: int


def chunks_of(records: Sequence[SinkRecord], formats: Mapping[str, FileFormat]) -> dict[str, Chunk]:
    """Encode the records' values, keys and headers into separate chunks, as far as the sink stores them.

    Tombstones get no chunk of values. Raise one of UNWRITABLE if the records cannot be written to one file.
    """
    values = [record.value for record in records]
    chunks = {}
    if None not in values:
        chunks["values"] = formats["values"].chunk(values, _schema(records, "value_schema"))
    elif values.count(None) < len(values):
        raise Mixed
    if "keys" in formats:
        chunks["keys"] = formats["keys"].chunk([record.key for record in records], _schema(records, "key_schema"))
    if "headers" in formats:
        headers = [[_header(*header) for header in record.headers] for record in records]
        chunks["headers"] = formats["headers"].chunk(headers, _HEADERS)
    return chunks


def by_file(records: Sequence[SinkRecord], formats: Mapping[str, FileFormat]) -> list[list[SinkRecord]]:
    """Split records with conflicting types into groups that each fit one file, keeping their order.

    Records with the same field names and types are encoded together, which is much faster than encoding each record
    alone. Raise one of UNWRITABLE if the encoding fails.
    """
    outlines = [(id(record.value_schema), _outline(record.value), _outline(record.key)) for record in records]
    alike: dict[Any, list[SinkRecord]] = {}
    for outline, record in zip(outlines, records, strict=True):
        alike.setdefault(outline, []).append(record)
    files: list[Shapes] = []
    places = {outline: _place(chunks_of(group, formats), files, formats) for outline, group in alike.items()}
    groups: list[list[SinkRecord]] = [[] for _ in files]
    for outline, record in zip(outlines, records, strict=True):
        groups[places[outline]].append(record)
    return groups


def _outline(value: Any) -> Any:
    """Return a hashable summary of a value's field names and types."""
    if type(value) is dict:
        return tuple(value), tuple(map(_outline, value.values()))
    if type(value) is int:
        return int, value.bit_length() < 64
    return frozenset(map(_outline, value)) if type(value) is list else type(value)


def _place(
    chunks: Mapping[str, Chunk],
    files: list[Shapes],
    formats: Mapping[str, FileFormat],
    is_open: Callable[[int], bool] = lambda _: True,
) -> int:
    """Choose a file for encoded records, and return its index in `files`.

    `files` holds each file's schemas and is updated in place. An existing file's schemas are widened if possible.
    Otherwise a new file is appended.
    """
    shapes = {part: chunk.shape for part, chunk in chunks.items()}
    for index in range(max(0, len(files) - _CANDIDATES), len(files)):
        if files[index].keys() == shapes.keys() and is_open(index):
            with suppress(Mixed):
                files[index] = {part: formats[part].joined(files[index][part], shape) for part, shape in shapes.items()}
                return index
    files.append(shapes)
    return len(files) - 1


def _schema(records: Sequence[SinkRecord], attribute: str) -> Schema | None:
    """Return the key or value schema that all the records share. Raise Mixed if their schemas differ."""
    schemas: list[Schema | None] = list(map(attrgetter(attribute), records))
    if schemas.count(schemas[0]) < len(schemas):
        raise Mixed
    return schemas[0]


def _header(name: str, content: bytes | None) -> dict[str, str | None]:
    """Return a header as a dict. Content that is not UTF-8 goes into the field `base64`."""
    try:
        return {"key": name, "value": None if content is None else content.decode()}
    except UnicodeDecodeError:
        return {"key": name, "value": None, "base64": base64.b64encode(content or b"").decode()}


@dataclass
class _OpenFile:
    stem: str
    chunks: dict[str, list[Any]]
    first: int
    last: int = 0
    records: int = 0


class PartitionBuffer:
    """Holds a partition's records since the last commit. `due_s` is the Unix time of the next commit."""

    def __init__(self, formats: Mapping[str, FileFormat]) -> None:
        self._formats = formats
        self._files: dict[tuple[str, str], list[_OpenFile]] = {}
        self._shapes: dict[tuple[str, str], list[Shapes]] = {}  # in the same order as `_files`
        self.open_files = 0
        self.size = 0
        self.records = 0
        self.first_ms = 0  # the time of the first record
        self.due_s = math.inf

    def add(self, piece: Piece) -> None:
        """Buffer encoded records for the S3 file to which they belong."""
        file = self._file_for(piece)
        for part, chunk in piece.chunks.items():
            file.chunks[part].append(chunk.content)
            self.size += len(chunk.content) + _CHUNK_BYTES
        file.last = piece.last
        file.records += piece.records
        self.records += piece.records

    def _file_for(self, piece: Piece) -> _OpenFile:
        """Return an open file for the records in `piece`. Open a new file if none is suitable."""
        files = self._files.setdefault(piece.directory, [])
        shapes = self._shapes.setdefault(piece.directory, [])
        # Keep each file in offset order: skip any file that already has a later offset than the first new record.
        index = _place(piece.chunks, shapes, self._formats, lambda index: files[index].last <= piece.first)
        if index == len(files):
            files.append(_OpenFile(piece.stem, {part: [] for part in piece.chunks}, piece.first))
            self.open_files += 1
        return files[index]

    def files(self, tags: Mapping[str, str] | None) -> list[File]:
        """Return the buffered records as finished files. If `tags` is None, the files get no tags at all."""
        return [
            self._closed(directory[0], file, shapes, tags)
            for directory, files in self._files.items()
            for file, shapes in zip(files, self._shapes[directory], strict=True)
        ]

    def _closed(self, topic: str, file: _OpenFile, shapes: Shapes, tags: Mapping[str, str] | None) -> File:
        """Return the finished contents and the tags of an open file."""
        contents = {}
        for part, shape in shapes.items():
            form = self._formats[part]
            contents[_INFIXES[part] + form.extension] = form.file(form.completed(shape, topic), file.chunks[part])
        offset_tags = {"startOffset": str(file.first), "endOffset": str(file.last), "recordCount": str(file.records)}
        return File(file.stem, contents, {} if tags is None else {**tags, **offset_tags})
