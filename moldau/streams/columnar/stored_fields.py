"""Reads the fields of stored JSON rows as columns. Needs Numba.

A row was validated when it entered the program, and most steps read only a few of its fields. So the first fields that
are read from a wide row are cut out and parsed alone. The rows are parsed whole once that is cheaper.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import cache, cached_property, partial
from types import ModuleType
from typing import Any, cast

import msgspec
import numpy as np
import polars as pl

from moldau.streams.columnar.binary import lines_of
from moldau.streams.columnar.binary_views import views_of
from moldau.streams.columnar.json_cells import cell_class
from moldau.streams.columnar.kernel_loading import load_kernels
from moldau.streams.columnar.projections.projection import MAX_FIELDS, JsonProjection
from moldau.streams.columnar.records import ValueSpans
from moldau.streams.dsl.values.field_annotations import without_none
from moldau.streams.dsl.values.schema import ValueType, struct_type

FIELDS_PER_CUT = 5  # Cutting out one field costs about as much as parsing this many fields of a whole row.
_GUESSED_BYTES = 48  # the size of a line without its member's name; the buffer grows if the values are longer


class FieldParsers:
    """Holds the compiled parsers for the rows of one type."""

    def __init__(self, value: ValueType, kernels: ModuleType) -> None:
        self.names = {field.name: field.encode_name for field in value.fields}
        self.whole = _parser(value, kernels, self.names) if len(self.names) <= MAX_FIELDS else None
        self.of_fields = cache(partial(_parser, value, kernels))
        self._read: set[str] = set()

    def should_cut(self, name: str) -> bool:
        """Note that a step reads a field, and return whether to cut it out instead of parsing whole rows."""
        self._read.add(name)
        are_few = len(self._read) * FIELDS_PER_CUT <= len(self.names)
        # A name that starts with punctuation could be mistaken for the text between two strings.
        return (are_few or self.whole is None) and self.names[name][:1].isidentifier()


class StoredFields:
    """Reads the fields of one batch of rows. All fields of a null row are null."""

    def __init__(self, parsers: FieldParsers, rows: pl.Series) -> None:
        self._parsers = parsers
        self._rows = rows

    def column(self, name: str) -> pl.Series | None:
        """Return a field's JSON cells, or None if the rows must be decoded as objects."""
        parsers = self._parsers
        if not len(self._present):
            return None
        members = _members(self._present, parsers.names[name]) if parsers.should_cut(name) else None
        parsed = self._whole if members is None else parsers.of_fields((name,)).parse(members)
        if parsed is None:
            return None
        return parsed(name).gather(self._indexes) if self._rows.null_count() else parsed(name)

    @cached_property
    def _present(self) -> pl.Series:
        return self._rows.drop_nulls() if self._rows.null_count() else self._rows

    @cached_property
    def _indexes(self) -> pl.Series:
        """The index of each row among the rows that are not null."""
        is_present = self._rows.is_not_null()
        return (is_present.cum_sum() - 1).set(~is_present, None)

    @cached_property
    def _whole(self) -> Callable[[str], pl.Series] | None:
        """A function that builds any field's column, or None if the parser rejects a row."""
        parser = self._parsers.whole
        return None if parser is None else parser.parse(lines_of(self._present))


def _parser(value: ValueType, kernels: ModuleType, names: Collection[str]) -> JsonProjection:
    """Return a parser that reads the named fields as JSON cells. It only validates the fields that have no cells."""
    fields = []
    for field in value.fields:
        if field.name in names:
            kind: Any = cell_class(value.schema[field.name]) or Any
            fields.append(field._replace(type=kind if without_none(field.type) == field.type else kind | None))
    read = [name for name in names if cell_class(value.schema[name])]
    return JsonProjection(struct_type("Cells", fields), read, kernels)


def _members(rows: pl.Series, name: str) -> ValueSpans | None:
    """Return each row as an object with only one member, or None if the member cannot be found without parsing."""
    kernels = cast(Any, load_kernels("member_kernels"))
    views = views_of(rows)
    text = np.frombuffer(msgspec.json.encode(name) + b":", np.uint8)
    bounds = np.zeros(len(rows) + 1, np.int64)
    lines = np.empty(len(rows) * (len(text) + _GUESSED_BYTES), np.uint8)
    done = 0
    while (done := kernels.cut_members(*views, text, done, lines, bounds)) < len(rows):
        if done < 0:
            return None
        lines = np.concatenate([lines, np.empty_like(lines)])
    return ValueSpans(lines[: bounds[-1]], bounds[:-1], np.diff(bounds) - 1)
