"""Infers a table's columns from the JSON-like values that have been read so far."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from itertools import chain
from typing import Any

import pyarrow as pa

from moldau.sql.documents.scalars import (
    DOCUMENT,
    INTEGER_TEXT,
    INTERVAL_TEXT,
    JSON,
    MIXED,
    NUMBER_TEXT,
    TIME_TEXT,
    UNKNOWN,
    VARCHAR,
)
from moldau.sql.documents.shapes import (
    ListShape,
    Shape,
    StructShape,
    arrow_field,
    field_values,
    is_document,
    take_name,
    widened,
    with_declared,
)

VALUE = "_value"  # the column for values that are not objects
OTHER = "_other"  # the JSON column for the fields that exceed the column limit

_TEXTS = (VARCHAR, TIME_TEXT, NUMBER_TEXT, INTEGER_TEXT, INTERVAL_TEXT, MIXED, JSON)


class InferredColumns:
    """The columns that have been inferred from a table's values.

    `shapes` maps columns to types, and `by_field` maps fields to columns. A column is named after its field. If that
    name is already taken, a number is appended.

    Fields beyond the limit `columns_max` go into the column `_other`. A field still gets its own column if it appears
    in the query, provided that the query does not mention `_other`.

    A column with objects gets the type DOCUMENT if no schema declares it, and `keeps_json` is true for its name.
    Such a column is also shown as DOCUMENT while its lists have no elements, but an element can still change its type.
    """

    def __init__(
        self,
        reserved: Iterable[str],
        columns_max: int,
        is_named: Callable[[str], bool],
        keeps_json: Callable[[str], bool],
    ) -> None:
        self.shapes: dict[str, Shape] = {}
        self.by_field: dict[str, str] = {}
        self.fields: dict[str, str] = {}  # maps each column name to its field name
        self._taken = {"", VALUE, OTHER, *map(str.lower, reserved)}
        self._columns_max = columns_max
        self._is_named = is_named
        self._keeps_json = keeps_json
        self._declared: set[str] = set()

    def arrow_fields(self) -> list[pa.Field]:
        return [arrow_field(name, self.shown_shape(name)) for name in self.shapes]

    def shown_shape(self, column: str) -> Shape:
        """Return the type that a column has in the query."""
        shape = self.shapes[column]
        if shape == ListShape(UNKNOWN) and column not in self._declared and self._keeps_json(column):
            return DOCUMENT
        return shape

    def declare(self, shape: Shape) -> None:
        """Add the columns and types that a schema declares."""
        if not isinstance(shape, StructShape):
            if shape != UNKNOWN:
                self.shapes[VALUE] = with_declared(self.shapes.get(VALUE, UNKNOWN), shape)
                self._declared.add(VALUE)
            return
        self._add(shape.fields)
        for field, declared in shape.fields.items():
            if column := self.by_field.get(field):
                self.shapes[column] = with_declared(self.shapes[column], declared)
                self._declared.add(column)

    def learn(
        self, values: Sequence[Any], columns: Collection[str], texts: Callable[[], list[Any]]
    ) -> dict[str, list[Any]]:
        """Add columns for new fields, widen the types of `columns` to fit, and return the values by column.

        `texts` returns the original text of the values. A text column stores that text, so that a line that happens to
        be valid JSON is not reformatted.
        """
        objects = [value if type(value) is dict else None for value in values]
        added = self._add(dict.fromkeys(chain.from_iterable(filter(None, objects))))
        cells = {column: self._cells(column, values, objects) for column in (*columns, *added)}
        for column, content in cells.items():
            self.shapes[column] = widened(self.shapes[column], content)
        if VALUE in cells and self.shapes[VALUE] in _TEXTS:
            self.shapes[VALUE], cells[VALUE] = VARCHAR, texts()
        for column in cells.keys() - self._declared - {OTHER}:
            if is_document(self.shapes[column]) and self._keeps_json(column):
                self.shapes[column] = DOCUMENT
        return cells

    def _cells(self, column: str, values: Sequence[Any], objects: Sequence[Any]) -> list[Any]:
        """Extract one column's values from the decoded records."""
        if column == VALUE:
            return [None if type(value) is dict else value for value in values]
        if column == OTHER:
            return [{name: row[name] for name in row or () if name not in self.by_field} or None for row in objects]
        return field_values(objects, self.fields[column])

    def _add(self, fields: Collection[str]) -> list[str]:
        """Create columns for the new fields, up to the limit, and return their names."""
        added = []
        reads_other = self._is_named(OTHER)
        for field in fields:
            if field in self.by_field:
                continue
            if len(self.by_field) >= self._columns_max and (reads_other or not self._is_named(field)):
                self.shapes[OTHER] = JSON
                continue
            column = take_name(field, fields, self._taken)
            self.by_field[field] = column
            self.fields[column] = field
            self.shapes[column] = UNKNOWN
            added.append(column)
        return added
