"""Reads the needed fields of a Python stream's JSON values as columns, for classes and for plain dicts.

`JsonProjection` knows only Structs of simple fields. Other values are described to it by such a Struct, in which
decimals, dates and UUIDs are text. Only their standard notations are accepted, which msgspec accepts too.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import is_dataclass
from datetime import date
from decimal import Decimal
from types import ModuleType
from typing import Annotated, Any, get_args, get_origin
from uuid import UUID

import msgspec
import polars as pl

from moldau.streams.columnar.columns import DTYPES
from moldau.streams.columnar.json_cells import UUID_TEXT
from moldau.streams.columnar.projection import (
    MAX_FIELDS,
    PARSED_CLASSES,
    JsonProjection,
    has_plain_decoding,
    needed_fields,
)
from moldau.streams.columnar.records import ValueSpans, load_kernels
from moldau.streams.dsl.topology import SourceNode, Step, fields_read_after
from moldau.streams.dsl.values.expression_types import EXACT_FLOAT_MAX
from moldau.streams.dsl.values.field_annotations import without_none
from moldau.streams.dsl.values.field_types import DECIMAL_DIGITS, PRESENCE, FieldType
from moldau.streams.dsl.values.schema import ValueType, value_type
from moldau.streams.dsl.values.value_classes import ValueField

Columns = dict[str, pl.Series]

_TEXT_CLASSES = (Decimal, date, UUID)
_DICT_CLASSES = {
    FieldType.ANY: str,
    FieldType.STR: str,
    FieldType.INT: int,
    FieldType.FLOAT: float,
    FieldType.BOOL: bool,
}


class ClassProjection:
    """Reads the fields of a Struct or a dataclass. Its decimals may be either all strings or all numbers."""

    def __init__(self, value: ValueType, needed: Sequence[str], kernels: ModuleType) -> None:
        self._needed = needed
        self._texts = {field.name: value.schema[field.name] for field in value.fields if _is_text(field)}
        has_decimals = any(kind.family == "decimal" for kind in self._texts.values())
        self._parsers = [
            JsonProjection(_simple_struct(value, decimal), [*needed, *self._texts], kernels, as_text=self._texts)
            for decimal in ((str, float) if has_decimals else (str,))
        ]

    def read(self, values: ValueSpans) -> Columns | None:
        """Return the needed fields as columns, or None if the caller has to decode the values in full."""
        for parser in self._parsers:
            if (columns := parser.read(values)) is not None:
                return self._converted(columns)
        return None

    def _converted(self, columns: Columns) -> Columns | None:
        for name, kind in self._texts.items():
            if (column := _from_text(columns[name], kind)) is None:
                return None
            columns[name] = column
        return {name: columns[name] for name in self._needed}


class DictProjection:
    """Reads top-level fields of plain dicts. `fields` has the JSON name and the class of each needed column."""

    def __init__(self, fields: Mapping[str, tuple[str, type]], kernels: ModuleType) -> None:
        self._names = {f"field_{number}": name for number, name in enumerate(fields)}
        declared = [(own, fields[name][1] | None, None) for own, name in self._names.items()]
        json_names = {own: fields[name][0] for own, name in self._names.items()}
        struct = msgspec.defstruct("Fields", declared, rename=json_names)
        self._parser = JsonProjection(value_type(struct), self._names, kernels)

    def read(self, values: ValueSpans) -> Columns | None:
        """Return the needed fields as columns, or None if the caller has to decode the values in full."""
        if (columns := self._parser.read(values)) is None:
            return None
        # An integer that a float cannot hold is an error, which only the full decode reports.
        if any(column.dtype.is_float() and (column.abs() >= EXACT_FLOAT_MAX).any() for column in columns.values()):
            return None
        return {name: columns[own].alias(name) for own, name in self._names.items()}


def projection_of(root: Step) -> ClassProjection | DictProjection | None:
    """Return a decoder for only the needed JSON fields of a source. Return None if a full decode is needed."""
    value, needed = root.value, needed_fields(root)
    if needed is None or (kernels := load_kernels("json_kernels")) is None:
        return None
    if value.type is dict:
        fields = _dict_fields(root, needed)
        return DictProjection(fields, kernels) if fields else None
    if not (value.is_struct or is_dataclass(value.type)) or not has_plain_decoding(value):
        return None
    if not all(without_none(field.type) in PARSED_CLASSES or _is_text(field) for field in value.fields):
        return None
    if any(value.schema[name] is FieldType.ANY for name in needed):
        return None
    return ClassProjection(value, needed, kernels)


def _dict_fields(root: Step, needed: Sequence[str]) -> dict[str, tuple[str, type]] | None:
    """Return the JSON name and the class of each needed column, or None if the parser cannot read them all."""
    assert isinstance(root.what, SourceNode)
    schema, fields = root.value.schema, {}
    for name in needed:
        path, declared = schema.split(name)
        is_simple = len(path) == 1 and path[0].isprintable() and not {'"', "\\"}.intersection(path[0])
        if not is_simple or declared == PRESENCE or schema[name] not in _DICT_CLASSES:
            return None
        fields[name] = path[0], _DICT_CLASSES[schema[name]]
    if isinstance(timestamp := root.what.timestamp, str):
        if timestamp in (fields_read_after(root) or ()):  # Expressions read an untyped field as text.
            return None
        fields[timestamp] = fields[timestamp][0], int
    is_distinct = len({json_name for json_name, _ in fields.values()}) == len(fields)
    return fields if is_distinct and len(fields) <= MAX_FIELDS else None


def _is_text(field: ValueField) -> bool:
    """Return whether a field is a decimal, a date or a UUID. The annotation of a decimal may state its scale."""
    declared = without_none(field.type)
    return declared in _TEXT_CLASSES or (get_origin(declared) is Annotated and get_args(declared)[0] is Decimal)


def _simple_struct(value: ValueType, decimal: type) -> ValueType:
    """Return the Struct that describes a class to the parser, with decimals of the JSON type `decimal`."""
    declared: list[Any] = []
    for field, has_default in zip(value.fields, _have_defaults(value), strict=True):
        kind = field.type
        if _is_text(field):
            kind = decimal if value.schema[field.name].family == "decimal" else str
            kind = kind if without_none(field.type) == field.type else kind | None
        # The parser only needs to know whether a default is None.
        default = None if field.default is None else ""
        declared.append((field.name, kind, default) if has_default else (field.name, kind))
    json_names = {field.name: field.encode_name for field in value.fields}
    return value_type(msgspec.defstruct("Fields", declared, rename=json_names, kw_only=True))


def _have_defaults(value: ValueType) -> list[bool]:
    """Return for each field whether the JSON may lack it."""
    if value.is_struct:
        return [not field.required for field in msgspec.structs.fields(value.type)]
    return [field.default is not msgspec.NODEFAULT for field in value.fields]


def _from_text(texts: pl.Series, kind: FieldType) -> pl.Series | None:
    """Convert text to decimals, dates or UUIDs. Return None if any text is unusual or invalid."""
    if kind.family == "decimal":
        fraction = rf"(\.[0-9]{{1,{kind.scale}}})?" if kind.scale else ""
        notation = rf"-?[0-9]{{1,{max(DECIMAL_DIGITS - kind.scale, 1)}}}{fraction}"
    else:
        notation = "[1-9][0-9]{3}-[0-9]{2}-[0-9]{2}" if kind is FieldType.DATE else UUID_TEXT
    if not texts.str.contains(f"^{notation}$").all():
        return None
    if kind is FieldType.DATE:
        column = texts.str.to_date("%Y-%m-%d", strict=False)
    else:
        column = texts.cast(DTYPES[kind], strict=False)
    return column if column.null_count() == texts.null_count() else None
