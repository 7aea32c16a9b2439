"""Reads the needed fields of a Python stream's JSON values as columns, for classes and for plain dicts.

`JsonProjection` knows only Structs of simple fields. Other values are described to it by such a Struct, in which
decimals, dates, UUIDs and enums are text. A nested class has a projection of its own. msgspec validates lists and maps.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import is_dataclass
from datetime import date
from decimal import Decimal
from enum import EnumType
from functools import partial
from types import ModuleType
from typing import Annotated, Any, Literal, get_args, get_origin
from uuid import UUID

import msgspec

from moldau.core.base.decoding import described
from moldau.streams.columnar.model_hooks import read_external
from moldau.streams.columnar.projections.projection import (
    MAX_FIELDS,
    PARSED_CLASSES,
    JsonProjection,
    NestedReader,
    has_plain_decoding,
    needed_fields,
)
from moldau.streams.columnar.projections.projection_protocol import Columns, fewest_unusual, inner_columns
from moldau.streams.columnar.projections.text_columns import from_text
from moldau.streams.columnar.records import ValueSpans, load_kernels
from moldau.streams.dsl.topology import SourceNode, Step, fields_read_after
from moldau.streams.dsl.values.expression_types import EXACT_FLOAT_MAX
from moldau.streams.dsl.values.field_annotations import without_none
from moldau.streams.dsl.values.field_types import PRESENCE, FieldType
from moldau.streams.dsl.values.schema import ValueType, value_type
from moldau.streams.dsl.values.value_classes import ValueField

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

    def __init__(
        self, value: ValueType, needed: Sequence[str], kernels: ModuleType, *, is_nested: bool = False
    ) -> None:
        self._needed = needed
        self._texts = {field.name: value.schema[field.name] for field in value.fields if _is_text(field)}
        self._choices = {field.name: choices for field in value.fields if (choices := _choices(field))}
        nested = {
            field.name: _nested_reader(field, _inner(needed, field), kernels)
            for field in value.fields
            if _is_container(value, field)
        }
        texts = [*self._texts, *self._choices]
        names = [*(name for name in needed if name in value.schema), *texts]
        has_decimals = any(kind.family == "decimal" for kind in self._texts.values())
        structs = [_simple_struct(value, needed, decimal) for decimal in ((str, float) if has_decimals else (str,))]
        self._parsers = [
            JsonProjection(struct, names, kernels, as_text=texts, nested=nested, pauses=not is_nested)
            for struct in structs
        ]

    def read(self, values: ValueSpans) -> Columns | None:
        """Return the needed fields as columns, or None if the caller has to decode the values in full."""
        for parser in self._parsers:
            if (columns := parser.read(values)) is not None:
                return self._converted(columns)
        return None

    def unusual(self, values: ValueSpans) -> list[int] | None:
        return fewest_unusual(self._parsers, values)

    def _converted(self, columns: Columns) -> Columns | None:
        if not all(columns[name].is_in(choices).all() for name, choices in self._choices.items()):
            return None
        for name, kind in self._texts.items():
            if (column := from_text(columns[name], kind)) is None:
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

    def unusual(self, values: ValueSpans) -> list[int] | None:
        return self._parser.unusual(values)


def projection_of(root: Step) -> ClassProjection | DictProjection | None:
    """Return a decoder for only the needed JSON fields of a source. Return None if a full decode is needed."""
    value = root.value
    needed = needed_fields(root)
    if needed is None or (kernels := load_kernels("json_kernels")) is None:
        return None
    if value.type is dict:
        fields = _dict_fields(root, needed)
        return DictProjection(fields, kernels) if fields else None
    return ClassProjection(value, needed, kernels) if _is_supported(value.type, needed) else None


def _is_supported(cls: Any, needed: Sequence[str]) -> bool:
    """Return whether `ClassProjection` can read the needed columns of a type."""
    if not isinstance(cls, type) or not (issubclass(cls, msgspec.Struct) or is_dataclass(cls)):
        return False
    value = value_type(cls)
    for field in value.fields:
        if _is_container(value, field):
            inner = _inner(needed, field)
            is_read = not inner or _is_supported(without_none(field.type), inner)
            if field.name in needed or not is_read:
                return False
        elif not (without_none(field.type) in PARSED_CLASSES or _is_text(field) or _choices(field)):
            return False
    return has_plain_decoding(value) and not any(value.schema[name] is FieldType.ANY for name in needed)


def _inner(needed: Sequence[str], field: ValueField) -> list[str]:
    return list(inner_columns(dict.fromkeys(needed), field.name))


def _is_container(value: ValueType, field: ValueField) -> bool:
    return value.schema[field.name].family in ("struct", "list", "map") or without_none(field.type) in (dict, list)


def _choices(field: ValueField) -> list[str]:
    """Return the values of an enum or a Literal of strings, or an empty list for other fields."""
    declared = without_none(field.type)
    if isinstance(declared, EnumType):
        choices = [member.value for member in declared.__members__.values()]  # type: ignore[var-annotated]
    else:
        choices = list(get_args(declared)) if get_origin(declared) is Literal else []
    return choices if all(type(choice) is str for choice in choices) else []


def _nested_reader(field: ValueField, needed: Sequence[str], kernels: ModuleType) -> NestedReader:
    declared = without_none(field.type)
    if needed:
        return ClassProjection(value_type(declared), needed, kernels, is_nested=True).read
    return partial(_validated, msgspec.json.Decoder(described(declared), dec_hook=read_external))


def _validated(decoder: msgspec.json.Decoder[Any], values: ValueSpans) -> Columns | None:
    """Decode JSON values that no step reads. Return no columns if all are valid, or else None."""
    lines, ends = values._replace(sizes=values.sizes + 1).concatenated()
    lines[ends[1:] - 1] = ord("\n")
    try:
        decoder.decode_lines(lines.data)
    except Exception:  # noqa: BLE001 - __post_init__ may raise anything
        return None
    return {}


def _dict_fields(root: Step, needed: Sequence[str]) -> dict[str, tuple[str, type]] | None:
    """Return the JSON name and the class of each needed column, or None if the parser cannot read them all."""
    assert isinstance(root.what, SourceNode)
    schema = root.value.schema
    fields = {}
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


def _simple_struct(value: ValueType, needed: Sequence[str], decimal: type) -> ValueType:
    """Return the Struct that describes a class to the parser, with decimals of the JSON type `decimal`."""
    declared: list[Any] = []
    for field, has_default in zip(value.fields, _have_defaults(value), strict=True):
        kind = without_none(field.type)
        if _is_container(value, field):
            kind = dict
        elif kind not in PARSED_CLASSES:
            kind = decimal if value.schema[field.name].family == "decimal" else str
        if without_none(field.type) != field.type:
            kind |= None
        # The parser only needs to know whether a default is None. It cannot fill in the fields of a nested default.
        default = None if field.default is None else ""
        may_lack = has_default and (default is None or not _inner(needed, field))
        declared.append((field.name, kind, default) if may_lack else (field.name, kind))
    json_names = {field.name: field.encode_name for field in value.fields}
    return value_type(msgspec.defstruct("Fields", declared, rename=json_names, kw_only=True))


def _have_defaults(value: ValueType) -> list[bool]:
    """Return for each field whether the JSON may lack it."""
    if value.is_struct:
        return [not field.required for field in msgspec.structs.fields(value.type)]
    return [field.default is not msgspec.NODEFAULT for field in value.fields]
