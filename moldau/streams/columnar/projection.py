"""Projection pushdown: reads only the JSON fields that expressions use, if no step needs whole values.

The columns equal those from decoding whole values. Anything the kernels do not accept is left to the caller.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import cache
from types import ModuleType
from typing import Any

import msgspec
import numpy as np
import polars as pl

from moldau.streams.dsl.field_types import RECORD_MARK
from moldau.streams.dsl.schema import FieldType, ValueType
from moldau.streams.dsl.topology import SourceNode, Step, fields_read_after

_MAX_FIELDS = 60  # the fields seen are bits of one integer
_LONGEST_PAUSE = 64  # batches

_INTEGER, _TEXT = FieldType.INT, FieldType.STR


class JsonProjection:
    """Created by `projection_of`."""

    def __init__(self, value: ValueType, needed: Iterable[str], kernels: ModuleType) -> None:
        kinds = {int: kernels.INTEGER, str: kernels.TEXT, float: kernels.FRACTION, bool: kernels.LITERAL}
        fields = msgspec.structs.fields(value.type)
        self._kernels = kernels
        self._integers = [name for name in needed if value.schema[name] is _INTEGER]
        self._texts = [name for name in needed if value.schema[name] is _TEXT]
        names = [field.encode_name.encode() for field in fields]
        self._names = np.frombuffer(b"".join(names), np.uint8)
        self._name_ends = np.cumsum([len(name) for name in names])
        self._kinds = np.asarray([kinds[field.type] for field in fields], np.int64)
        columns = {name: place for group in (self._integers, self._texts) for place, name in enumerate(group)}
        self._places = np.asarray([columns.get(field.name, -1) for field in fields], np.int64)
        self._pause = self._paused = 0

    def read(self, lines: Any, count: int) -> dict[str, pl.Series] | None:
        """The needed fields of `count` values, one per line. Returns None if a value may be invalid."""
        if self._paused:  # back off after failures: trying every batch would cost more than it saves
            self._paused -= 1
            return None
        found = self._read(np.frombuffer(lines, np.uint8), count)
        self._pause = 0 if found is not None else min(2 * self._pause + 1, _LONGEST_PAUSE)
        self._paused = self._pause
        return found

    def _read(self, data: Any, count: int) -> dict[str, pl.Series] | None:
        integers = np.empty((len(self._integers), count), np.int64)
        begins, ends = (np.empty((len(self._texts), count), np.int64) for _ in range(2))
        schema = (self._names, self._name_ends, self._kinds, self._places)
        if not count or not self._kernels.project(data, *schema, integers, begins, ends):
            return None
        try:
            data.tobytes().decode()
        except UnicodeDecodeError:
            return None
        found = {name: pl.Series(name, column) for name, column in zip(self._integers, integers, strict=True)}
        for name, first, last in zip(self._texts, begins, ends, strict=True):
            found[name] = self._text(name, data, first, last)
        return found

    def _text(self, name: str, data: Any, begins: Any, ends: Any) -> pl.Series:
        import pyarrow as pa

        texts = np.empty(int((ends - begins).sum()), np.uint8)
        text_ends = np.zeros(len(begins) + 1, np.int64)
        self._kernels.gather(data, begins, ends, texts, text_ends)
        array = pa.LargeStringArray.from_buffers(len(begins), pa.py_buffer(text_ends), pa.py_buffer(texts))
        return pl.Series(name, array)


def projection_of(root: Step) -> JsonProjection | None:
    """The projection for a source's steps; None if they need whole values, or the values are not flat."""
    kernels = _kernels()
    needed = needed_fields(root)
    if kernels is None or needed is None or not _is_flat(root.value):
        return None
    if any(root.value.schema[name] not in (_INTEGER, _TEXT) for name in needed):
        return None
    return JsonProjection(root.value, needed, kernels)


def needed_fields(root: Step) -> list[str] | None:
    """The fields that a source and its steps read; None if they need whole values."""
    assert isinstance(root.what, SourceNode)
    needed = fields_read_after(root)
    timestamp, schema = root.what.timestamp, root.value.schema
    if needed is None or callable(timestamp) or (timestamp and schema.get(timestamp) is _TEXT):
        return None
    needed = [name for name in (*needed, timestamp) if name and not name.startswith(RECORD_MARK)]
    return list(dict.fromkeys(needed)) if all(name in schema for name in needed) else None


def _is_flat(value: ValueType) -> bool:
    """Whether the values are objects of plain fields, and nothing but their types has to be checked."""
    if not value.is_struct:
        return False
    config, fields = value.type.__struct_config__, msgspec.structs.fields(value.type)
    plain = not (config.tag or config.array_like or config.forbid_unknown_fields)
    hooks: tuple[Callable[..., Any] | None, ...] = (getattr(value.type, "__post_init__", None),)
    return (
        plain
        and not any(hooks)
        and 0 < len(fields) <= _MAX_FIELDS
        and all(field.type in (int, str, float, bool) for field in fields)
    )


@cache
def _kernels() -> ModuleType | None:
    try:
        from moldau.streams.columnar import json_kernels
    except ImportError:
        return None
    return json_kernels
