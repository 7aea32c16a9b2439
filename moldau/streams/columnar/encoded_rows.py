"""Turns the rows that an operator stores as JSON into the values of a batch.

With Numba, the fields of a large batch are read by column. Rows become objects only if a step needs objects, or if the
compiled parser rejects the batch.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cache, cached_property, partial
from itertools import chain, repeat, starmap
from operator import add
from typing import Any

import polars as pl
from msgspec import NODEFAULT
from msgspec.structs import astuple

from moldau.streams.columnar.batch import LazyValues, deferred_values, numbered_batch
from moldau.streams.columnar.frames import take_columns
from moldau.streams.columnar.json_cells import ROWS_MIN, canonical_cells, cell_class
from moldau.streams.columnar.json_encoder import json_column
from moldau.streams.columnar.records import load_kernels
from moldau.streams.columnar.serde import Broken, ValueSerde
from moldau.streams.columnar.stored_fields import FieldParsers, StoredFields
from moldau.streams.columnar.struct_mirror import defaulted_names
from moldau.streams.dsl.values.schema import ValueType
from moldau.streams.errors import StateMismatch

Rows = pl.Series | tuple[bytes | None, ...]  # A few rows are not worth a column.


class EncodedRows:
    """Reads the encoded rows of the table `name`. A row that is None stands for the missing side of a join."""

    def __init__(self, name: str, value_type: ValueType, is_external: bool = False) -> None:
        self._name = name
        self._value = value_type
        self._hints = {field.name: field.type for field in value_type.fields}
        self._serde = ValueSerde(value_type, is_external=is_external)

    def decode(self, rows: Sequence[bytes | None]) -> list[Any]:
        """Return the value of each row. Raise StateMismatch if a row has another type."""
        present = [row for row in rows if row is not None]
        try:
            values = self._serde.decode(present)
        except Broken as error:
            raise StateMismatch(self._name, f"a stored value has another type: {error}") from None
        decoded = iter(values)
        return values if len(values) == len(rows) else [None if row is None else next(decoded) for row in rows]

    def lazy(self, rows: Rows) -> LazyValues:
        """Return the values of the rows without decoding them yet."""
        if isinstance(rows, tuple):
            return deferred_values(partial(self.decode, rows), len(rows))
        if len(rows) < ROWS_MIN or self._parsers is None:
            return deferred_values(lambda: self.decode(rows.to_list()), len(rows))
        kinds = self._value.schema
        column = cache(StoredFields(self._parsers, rows).column)

        def cells(name: str) -> pl.Series | None:
            parsed = column(name) if cell_class(kinds[name]) else None
            return None if parsed is None else canonical_cells(parsed, kinds[name], self._hints[name])

        def json(at: Any) -> pl.Series | None:
            # Pass the stored JSON on only if no row lacks a field with a default. A later step might fill that field
            # with a different value.
            is_safe = all(map(cell_class, kinds.values())) and all(column(name) is not None for name in self._defaulted)
            return take_columns([rows], at)[0] if is_safe else None

        return deferred_values(lambda: self.decode(rows.to_list()), len(rows), cells, json)

    def canonical(self, rows: pl.Series) -> pl.Series:
        """Encode rows again, so that equal values have the same bytes. No row may be null."""
        if len(rows) < ROWS_MIN:
            return self._serde.encode_column(self.decode(rows.to_list()))
        batch = numbered_batch(rows.to_frame(), self._value, self.lazy(rows))
        column = json_column(batch)
        return self._serde.encode_column(batch.rows) if column is None else column

    @cached_property
    def _defaulted(self) -> list[str]:
        """The fields that have a default or a default factory."""
        optional = defaulted_names(self._value.type)
        fields = self._value.fields
        return [field.name for field in fields if field.encode_name in optional or field.default is not NODEFAULT]

    @cached_property
    def _parsers(self) -> FieldParsers | None:
        """The compiled parsers that read scalar fields as columns, or None if the rows must be decoded as objects."""
        kernels = load_kernels("json_kernels") if self._value.is_json_object else None
        return None if kernels is None else FieldParsers(self._value, kernels)


def joined_values(
    left: LazyValues,
    right: LazyValues,
    sides: tuple[ValueType, ValueType],
    result: ValueType,
    combine: Callable[[Any, Any], Any],
) -> LazyValues:
    """Return the results of a join. The Struct `result` has the left side's fields, and then the right side's."""
    fields = [(values, name) for values, side in zip((left, right), sides, strict=True) for name in side.schema]
    sources = dict(zip(result.schema, fields, strict=True))
    are_structs = sides[0].is_struct and sides[1].is_struct

    def cells(name: str) -> pl.Series | None:
        values, attribute = sources[name]
        return None if values.cells is None else values.cells(attribute)

    def field(name: str) -> list[Any]:
        values, attribute = sources[name]
        return list(map(getattr, values(), repeat(attribute), repeat(None)))  # A missing side is None.

    def build() -> list[Any]:
        lefts = left()
        rights = right()
        if not are_structs or type(None) in map(type, chain(lefts, rights)):
            return list(map(combine, lefts, rights))
        return list(starmap(result.type, map(add, map(astuple, lefts), map(astuple, rights))))

    return deferred_values(build, left.size, cells, field=field if are_structs else None)
