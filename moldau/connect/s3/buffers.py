"""All open files of a topic partition are written together, so that one offset describes the commit.

They are written when the first `flush.*` or `rotate.*` limit is reached. They are also written when the task stops,
pauses or loses the partition, and at the end of `--once`.

At `buffer.max.bytes` or `buffer.max.files`, the partitions that hold the most are written. One batch of
`max.poll.records` can exceed these two limits.
"""

from __future__ import annotations

import base64
import math
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from operator import attrgetter
from typing import Any, NamedTuple

from moldau.connect.records import Schema, SinkRecord
from moldau.connect.s3.commits import File
from moldau.connect.s3.formats import Chunk, FileFormat, Mixed

# What a value that cannot be written raises. Python's own limit ends a value that is nested too deeply.
UNWRITABLE = (ValueError, TypeError, ArithmeticError, RecursionError)

_CHUNK_BYTES = 64  # the memory of a chunk besides its content
_CANDIDATES = 16  # how many of a directory's files are tried for a piece
_INFIXES = {"values": "", "keys": ".keys", "headers": ".headers"}
_TEXT = Schema("string", optional=True)
_HEADERS = Schema("array", items=Schema("struct", fields={"key": Schema("string"), "value": _TEXT, "base64": _TEXT}))

Shapes = dict[str, Any]  # of a file, by part


class Piece(NamedTuple):
    """Records for the same file."""

    directory: tuple[str, str]
    stem: str  # of a file that begins with them
    chunks: dict[str, Chunk]  # by part: values, keys, headers
    first: int
    last: int
    records: int


def chunks_of(records: Sequence[SinkRecord], formats: Mapping[str, FileFormat]) -> dict[str, Chunk]:
    """Raises one of UNWRITABLE. Tombstones have no file of values."""
    values = [record.value for record in records]
    chunks = {}
    if None not in values:
        chunks["values"] = formats["values"].chunk(values, _schema(records, "value_schema"))
    elif values.count(None) < len(values):
        raise Mixed
    if "keys" in formats:
        chunks["keys"] = formats["keys"].chunk([record.key for record in records], _schema(records, "key_schema"))
    if "headers" in formats:
        headers = [[_header(*each) for each in record.headers] for record in records]
        chunks["headers"] = formats["headers"].chunk(headers, _HEADERS)
    return chunks


def by_file(records: Sequence[SinkRecord], formats: Mapping[str, FileFormat]) -> list[list[SinkRecord]]:
    """Sort records with conflicting types into files, keeping their order. Raises one of UNWRITABLE.

    This is much faster than a chunk for each record, because it finds the shape once for each outline.
    """
    outlines = [(id(each.value_schema), _outline(each.value), _outline(each.key)) for each in records]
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
    """The index of the file for these chunks, which is widened or added."""
    shapes = {part: chunk.shape for part, chunk in chunks.items()}
    for index in range(max(0, len(files) - _CANDIDATES), len(files)):
        if files[index].keys() == shapes.keys() and is_open(index):
            with suppress(Mixed):
                files[index] = {part: formats[part].joined(files[index][part], each) for part, each in shapes.items()}
                return index
    files.append(shapes)
    return len(files) - 1


def _schema(records: Sequence[SinkRecord], attribute: str) -> Schema | None:
    schemas: list[Schema | None] = list(map(attrgetter(attribute), records))
    if schemas.count(schemas[0]) < len(schemas):
        raise Mixed
    return schemas[0]


def _header(name: str, content: bytes | None) -> dict[str, str | None]:
    try:
        return {"key": name, "value": None if content is None else content.decode()}
    except UnicodeDecodeError:
        return {"key": name, "value": None, "base64": base64.b64encode(content or b"").decode()}


@dataclass
class _OpenFile:
    stem: str
    chunks: dict[str, list[bytes]]
    first: int
    last: int = 0
    records: int = 0


class PartitionBuffer:
    """The records since the last commit. `due_s` is when they must be committed, in seconds since 1970."""

    def __init__(self, formats: Mapping[str, FileFormat]) -> None:
        self._formats = formats
        self._files: dict[tuple[str, str], list[_OpenFile]] = {}
        self._shapes: dict[tuple[str, str], list[Shapes]] = {}  # of those files
        self.open_files = 0
        self.size = 0
        self.records = 0
        self.first_ms = 0  # the time of the first record
        self.due_s = math.inf

    def add(self, piece: Piece) -> None:
        file = self._file_for(piece)
        for part, chunk in piece.chunks.items():
            file.chunks[part].append(chunk.content)
            self.size += len(chunk.content) + _CHUNK_BYTES
        file.last = piece.last
        file.records += piece.records
        self.records += piece.records

    def _file_for(self, piece: Piece) -> _OpenFile:
        files = self._files.setdefault(piece.directory, [])
        shapes = self._shapes.setdefault(piece.directory, [])
        # The records of a file are in the order of their offsets.
        index = _place(piece.chunks, shapes, self._formats, lambda index: files[index].last <= piece.first)
        if index == len(files):
            files.append(_OpenFile(piece.stem, {part: [] for part in piece.chunks}, piece.first))
            self.open_files += 1
        return files[index]

    def files(self, tags: Mapping[str, str] | None) -> list[File]:
        return [
            self._closed(directory[0], file, shapes, tags)
            for directory, files in self._files.items()
            for file, shapes in zip(files, self._shapes[directory], strict=True)
        ]

    def _closed(self, topic: str, file: _OpenFile, shapes: Shapes, tags: Mapping[str, str] | None) -> File:
        contents = {}
        for part, shape in shapes.items():
            form = self._formats[part]
            contents[_INFIXES[part] + form.extension] = form.file(form.completed(shape, topic), file.chunks[part])
        own = {"startOffset": str(file.first), "endOffset": str(file.last), "recordCount": str(file.records)}
        return File(file.stem, contents, {} if tags is None else {**tags, **own})
