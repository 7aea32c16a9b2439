"""Reads the needed fields of a Python stream's JSON values as columns, for classes and for plain dicts.

`JsonProjection` knows only Structs of simple fields. Other values are described to it by such a Struct, in which
decimals, dates, UUIDs and enums are text. A nested class has a projection of its own. msgspec or pydantic validates
lists and maps.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import is_dataclass
from datetime import date
from decimal import Decimal
from functools import partial
from types import ModuleType
from typing import Annotated, Any, get_args, get_origin
from uuid import UUID

import msgspec

from moldau.streams.columnar.projections.class_rules import ClassRules, FieldRule, choices_of, msgspec_rules
from moldau.streams.columnar.projections.projection import (
    MAX_FIELDS,
    PARSED_CLASSES,
    JsonProjection,
    NestedReader,
    needed_fields,
)
from moldau.streams.columnar.projections.projection_protocol import Columns, fewest_unusual, inner_columns
from moldau.streams.columnar.projections.text_columns import from_text
from moldau.streams.columnar.records import ValueSpans, load_kernels
from moldau.streams.dsl.topology import JSON, SourceNode, Step, fields_read_after
from moldau.streams.dsl.values.expression_types import EXACT_FLOAT_MAX
from moldau.streams.dsl.values.field_annotations import without_none
from moldau.streams.dsl.values.field_types import PRESENCE, FieldType
from moldau.streams.dsl.values.schema import ValueType, value_type
from moldau.streams.dsl.values.value_classes import ValueField, is_model

_TEXT_CLASSES = (Decimal, date, UUID)
_FLOAT_DIGITS = 15  # A number with at most this many digits is unchanged after a conversion to a float and back.
_DICT_CLASSES = {
    FieldType.ANY: str,
    FieldType.STR: str,
    FieldType.INT: int,
    FieldType.FLOAT: float,
    FieldType.BOOL: bool,
}


class ClassProjection:
    """Reads the fields of a Struct, a dataclass or a model. Its decimals may be either all strings or all numbers."""

    def __init__(
        self, value: ValueType, needed: Sequence[str], kernels: ModuleType, *, is_nested: bool = False
    ) -> None:
        rules = _rules(value)
        assert rules is not None
        self._needed = needed
        self._texts = {field.name: value.schema[field.name] for field in value.fields if _is_text(field)}
        self._choices = {field.name: choices for field in value.fields if (choices := choices_of(field))}
        self._checks = {name: rule.check_constraints for name, rule in rules.fields.items() if rule.check_constraints}
        nested = {
            field.name: _nested_reader(field, rules.fields[field.name], _inner(needed, field), kernels)
            for field in value.fields
            if _is_container(value, field)
        }
        texts = [*self._texts, *self._choices]
        names = [*(name for name in needed if name in value.schema), *texts, *self._checks]
        decimals = [name for name, kind in self._texts.items() if kind.family == "decimal"]
        self._through_floats = decimals if rules.reads_numbers_as_floats else []
        # The constraints of a decimal are checked on its text, which only a JSON string is sure to keep.
        takes_numbers = decimals and self._checks.keys().isdisjoint(decimals)
        self._parsers = [
            JsonProjection(
                _simple_struct(value, rules, needed, decimal),
                names,
                kernels,
                as_text=texts,
                nested=nested,
                pauses=not is_nested,
                is_closed=rules.is_closed,
                time_notations=_time_notations(rules, needed, kernels),
            )
            for decimal in ((str, float) if takes_numbers else (str,))
        ]

    def read(self, values: ValueSpans) -> Columns | None:
        """Return the needed fields as columns, or None if the caller has to decode the values in full."""
        for parser in self._parsers:
            if (columns := parser.read(values)) is not None:
                has_numbers = parser is not self._parsers[0]
                return None if has_numbers and self._may_lose_digits(columns) else self._converted(columns)
        return None

    def unusual(self, values: ValueSpans) -> list[int] | None:
        return fewest_unusual(self._parsers, values)

    def _may_lose_digits(self, columns: Columns) -> bool:
        """Return whether the class may read a JSON number as another decimal than the one that is written."""
        return any((columns[name].str.len_bytes() > _FLOAT_DIGITS).any() for name in self._through_floats)

    def _converted(self, columns: Columns) -> Columns | None:
        """Check the parser's columns, and convert the needed ones. Return None if a value may be invalid."""
        if not all(columns[name].is_in(choices).all() for name, choices in self._choices.items()):
            return None
        if not all(_accepts(check, columns[name].drop_nulls().to_list()) for name, check in self._checks.items()):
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
    # With a JSON Schema, a model's values pass through a Struct first, which accepts less than pydantic.
    if is_model(value.type) and isinstance(root.what, SourceNode) and root.what.format != JSON:
        return None
    return ClassProjection(value, needed, kernels) if _is_supported(value.type, needed) else None


def _is_supported(cls: Any, needed: Sequence[str]) -> bool:
    """Return whether `ClassProjection` can read the needed columns of a type."""
    if not isinstance(cls, type) or not (issubclass(cls, msgspec.Struct) or is_dataclass(cls) or is_model(cls)):
        return False
    value = value_type(cls)
    for field in value.fields:
        declared = without_none(field.type)
        if _is_container(value, field):
            inner = _inner(needed, field)
            is_read = not inner or (is_model(declared) == is_model(cls) and _is_supported(declared, inner))
            if field.name in needed or not is_read:
                return False
        elif not (declared in PARSED_CLASSES or _is_text(field) or choices_of(field)):
            return False
    return _rules(value) is not None and not any(value.schema[name] is FieldType.ANY for name in needed)


def _rules(value: ValueType) -> ClassRules | None:
    """Return the rules by which a class is read, or None if its values must be decoded in full."""
    if not is_model(value.type):
        return msgspec_rules(value)
    from moldau.streams.columnar.projections.model_rules import model_rules  # This module needs pydantic.

    return model_rules(value)


def _time_notations(rules: ClassRules, needed: Sequence[str], kernels: ModuleType) -> dict[str, int]:
    """Return the notations of times that each field accepts. A time that a step reads must have a time zone."""
    notations = kernels.SPACED_TIMES | (kernels.ROUNDED_TIMES if rules.rounds_times else kernels.TRUNCATED_TIMES)
    return {
        name: notations if rule.needs_time_zone or name in needed else notations | kernels.NAIVE_TIMES
        for name, rule in rules.fields.items()
    }


def _inner(needed: Sequence[str], field: ValueField) -> list[str]:
    return list(inner_columns(dict.fromkeys(needed), field.name))


def _is_container(value: ValueType, field: ValueField) -> bool:
    return value.schema[field.name].family in ("struct", "list", "map") or without_none(field.type) in (dict, list)


def _nested_reader(field: ValueField, rule: FieldRule, needed: Sequence[str], kernels: ModuleType) -> NestedReader:
    if needed:
        return ClassProjection(value_type(without_none(field.type)), needed, kernels, is_nested=True).read
    return partial(_validated, rule.decode_array)


def _validated(decode_array: Callable[[bytes], object], values: ValueSpans) -> Columns | None:
    """Decode JSON values that no step reads. Return no columns if all are valid, or else None."""
    items, ends = values._replace(sizes=values.sizes + 1).concatenated()
    items[ends[1:] - 1] = ord(",")
    return {} if _accepts(decode_array, b"[%b]" % items[:-1].tobytes()) else None


def _accepts(validate: Callable[[Any], object], values: Any) -> bool:
    try:
        validate(values)
    except Exception:  # noqa: BLE001 - __post_init__ may raise anything
        return False
    return True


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


def _simple_struct(value: ValueType, rules: ClassRules, needed: Sequence[str], decimal: type) -> ValueType:
    """Return the Struct that describes a class to the parser, with decimals of the JSON type `decimal`."""
    declared: list[Any] = []
    for field in value.fields:
        kind = without_none(field.type)
        if _is_container(value, field):
            kind = dict
        elif kind not in PARSED_CLASSES:
            kind = decimal if value.schema[field.name].family == "decimal" else str
        if without_none(field.type) != field.type:
            kind |= None
        # The parser only needs to know whether a default is None. It cannot fill in the fields of a nested default.
        default = None if field.default is None else ""
        may_lack = rules.fields[field.name].has_default and (default is None or not _inner(needed, field))
        declared.append((field.name, kind, default) if may_lack else (field.name, kind))
    json_names = {name: rule.json_name for name, rule in rules.fields.items()}
    return value_type(msgspec.defstruct("Fields", declared, rename=json_names, kw_only=True))
