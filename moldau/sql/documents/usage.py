"""Guesses from a query's text which fields the query uses, and warns of likely mistakes in their use."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

import pyarrow as pa

from moldau.sql.documents.aliases import flow_of
from moldau.sql.documents.scalars import DOUBLE, INTEGER_TEXT, JSON, TIME_TEXT, Scalar
from moldau.sql.documents.shapes import MapShape, Shape, StructShape

# A connector's converter moves values that do not fit its inferred schema into this field.
MOVED_FIELDS = "other_fields"

# Matches the keywords with which a query can use some columns without naming them.
_PATTERNS = re.compile(r"(?i)\b(COLUMNS|EXCLUDE|REPLACE|NATURAL|UNPIVOT)\b|\*\s*(EXCEPT|NOT|I?LIKE|GLOB|SIMILAR)\b")

_BEFORE_ORDERED = (
    r"((min|max|_by|median|quantile|greatest|least|sum|avg)\w*\s*\([^)]*"
    r"|order\s+by\b[^;]*|(<|(?<![<>-])>)=?\s*[\w.\"]*)"
)
_INSIDE_SUM = r"sum\s*\(([^()]|\([^()]*\))*(\([^()]*)*"
_DOT = r'["\s]*(\[\d+\]|\))?\.'  # as in `buyer.city`, `(buyer).city` and `lines[1].sku`
_ORDER_WITHOUT_NAME = re.compile(r"\border\s+by\s+([^;()]*,\s*)?(all\b|\d)")


class FieldUsage:
    """Searches a query's text for uses of fields, and produces warnings about likely mistakes."""

    def __init__(self, text: str) -> None:
        self._text = text.lower().replace('""', '"')
        self._has_patterns = bool(_PATTERNS.search(text))

    def may_use(self, field: str) -> bool:
        return self._has_patterns or self.names(field)

    def names(self, field: str, before: str = "", after: str = "") -> bool:
        """Return whether the query mentions a field.

        `before` and `after` are regular expressions that must match directly before and after the name.
        """
        name = field.lower()
        return name in self._text and bool(
            re.search(rf'{before}(?<!\w){re.escape(name)}(?!\w)"?\s*{after}', self._text)
        )

    def reads_only_with_dots(self, field: str) -> bool:
        """Return whether the query mentions a field, and each mention is followed by a dot."""
        return self.names(field) and not self.names(field, after=f"(?!{_DOT})")

    def type_warnings(self, field: str, shape: Shape, prefix: str = "") -> Iterator[str]:
        """Yield warnings if the inferred type of a field, or of a nested field, may give surprising results."""
        path = prefix + field
        if isinstance(shape, StructShape) and shape.fields and self._reads_as_json(field):
            yield f"{path} is a STRUCT that merges the fields of all records; use records() for the original JSON"
        if isinstance(shape, Scalar):
            if shape.caveat and (shape.arrow != pa.string() or self._uses_unconverted(field, shape)):
                yield f"{path} {shape.caveat}"
        elif isinstance(shape, StructShape):
            yield from self.name_warnings(shape.sql_names, f"{path}.")
            for name, sql_name in shape.sql_names.items():
                yield from self.type_warnings(sql_name, shape.fields[name], f"{path}.")
        else:
            if isinstance(shape, MapShape) and self.names(field, after=r"\."):
                yield f"{path} is a MAP, whose keys are case-sensitive; write {path}['KEY']"
            yield from self.type_warnings(field, shape.item, prefix)

    def sum_warnings(self, field: str, shape: Shape) -> Iterator[str]:
        """Yield a warning if the query sums a field, or a nested field, whose type was inferred as DOUBLE."""
        if isinstance(shape, StructShape):
            for name, sql_name in shape.sql_names.items():
                yield from self.sum_warnings(sql_name, shape.fields[name])
        elif not isinstance(shape, Scalar):
            yield from self.sum_warnings(field, shape.item)
        elif shape == DOUBLE and "sum" in self._text and self._without_casts(field).names(field):
            names = flow_of(field.lower(), self._text).names
            if any(self._without_casts(name).names(name, _INSIDE_SUM) for name in names):
                yield f"{field} has no declared type, so its sum is an inexact DOUBLE; cast it to DECIMAL or DOUBLE"

    def name_warnings(self, sql_names: Mapping[str, str], prefix: str = "") -> Iterator[str]:
        """Yield a warning if the query names a field whose column had to be given a different name."""
        for field, name in sql_names.items():
            if field and field != name and self.names(field) and not self.names(name):
                yield f"the field {prefix}{field} is in the column {prefix}{name}, because its own name is taken"

    def may_mistake_for_row(self, table: str) -> bool:
        """Return whether a query with LIMIT uses the table's name as a column.

        Columns are discovered during the scan. Until a field with the table's name is found, DuckDB takes that name to
        mean the whole row. A LIMIT could end the scan before the field is found.
        """
        sources = rf"""(\b(from|join)\s+"?|\b(tumble|hop|session)\s*\(\s*"?|'){re.escape(table.lower())}(?!\w)"""
        return "limit" in self._text and FieldUsage(re.sub(sources, " ", self._text)).names(table, after='(?!"?[.])')

    def other_warnings(self, fields: Iterable[str]) -> Iterator[str]:
        """Yield a warning if the query looks in `_other` for a field that has its own column."""
        for field in fields:
            if field and self.names(field, before=r"""_other"?\s*(\.|(->>?|\[|,)\s*'(\$\.|/)?)"?"""):
                yield f"{field} is a column, and not in _other; use that column, and leave _other out of the query"

    def moved_warnings(self, values: Sequence[Any]) -> Iterator[str]:
        """Yield a warning for each queried field whose values a connector has moved to `other_fields`."""
        maps = (value.get(MOVED_FIELDS) for value in values if type(value) is dict)
        for field in dict.fromkeys(field for moved in maps if type(moved) is dict for field in moved):
            if field and self.names(field) and not self.names(MOVED_FIELDS):
                yield f"some values of {field} did not fit the schema, and are text in {MOVED_FIELDS}['{field}']"

    def unit_warnings(self, field: str, values: Sequence[Any]) -> Iterator[str]:
        """Yield a warning if a window's time field seems to be in seconds instead of milliseconds."""
        is_time = self.names(field, r"\b(tumble|hop|session)\s*\([^;]*,\s*[\w.\"]*", r"(::\w+\s*)?,\s*(interval|')")
        if is_time and any(isinstance(value, int | float) and 10**9 <= value < 10**10 for value in values):
            yield f"{field} looks like seconds, but windows take milliseconds; write to_timestamp({field})"

    def _may_order_by(self, field: str) -> bool:
        """Return whether the query may sort, compare or aggregate the field's values."""
        is_compared = self.names(field, after=r"(<(?!>)|>|(not\s+)?between\b)")
        return is_compared or self.names(field, _BEFORE_ORDERED) or bool(_ORDER_WITHOUT_NAME.search(self._text))

    def _reads_as_json(self, field: str) -> bool:
        return self.names(field, after="->") or self.names(field, r'\bjson_\w+\s*\(\s*[\w."]*', "[,)]")

    def _uses_unconverted(self, field: str, shape: Scalar) -> bool:
        """Return whether the query may use a text or JSON column without the cast that it needs."""
        if shape == TIME_TEXT and self.names(field, after=r"(::|as\s)\s*(date|time|timestamp)\b(?!\s+with\b)"):
            return True  # casts to these types ignore the UTC offset in the text
        # A cast from JSON to text keeps the quotes around a string.
        if shape == JSON and self.names(field, after=r"(::|as\s)\s*(text|varchar|string)\b"):
            return True
        flow = flow_of(field.lower(), self._text)
        is_ordered_unnamed = not self.names(field) and bool(_ORDER_WITHOUT_NAME.search(self._text))
        return flow.is_compared or is_ordered_unnamed or any(self._uses_as_text(name, shape) for name in flow.names)

    def _uses_as_text(self, field: str, shape: Scalar) -> bool:
        """Return whether the query uses a field without a cast.

        Integers in quotes are usually ids, which work well as text. For them, return True only if the query also
        depends on their order.
        """
        rest = self._without_casts(field)
        return rest.names(field) and (shape != INTEGER_TEXT or rest._may_order_by(field))

    def _without_casts(self, field: str) -> FieldUsage:
        """Return the query without the places where it casts the field, or uses the field's name as an alias."""
        name = rf'"?(?<!\w){re.escape(field.lower())}(?!\w)"?\s*'
        return FieldUsage(re.sub(rf"{name}(::|->>?)|cast\s*\([^()]*{name}as\b|\bas\s+{name}", " ", self._text))
