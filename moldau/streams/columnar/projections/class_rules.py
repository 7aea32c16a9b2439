"""Describes how a class reads JSON, beyond the types of its fields. `ClassProjection` follows these rules."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from enum import EnumType
from functools import partial
from typing import Any, Literal, NamedTuple, get_args, get_origin

import msgspec

from moldau.core.base.decoding import described
from moldau.streams.columnar.model_hooks import read_external
from moldau.streams.columnar.projections.projection import has_plain_decoding
from moldau.streams.dsl.values.field_annotations import without_none
from moldau.streams.dsl.values.schema import ValueType
from moldau.streams.dsl.values.value_classes import ValueField


class FieldRule(NamedTuple):
    """Describes how one field is read. Its functions raise an exception for an invalid value."""

    json_name: str
    has_default: bool
    decode_array: Callable[[bytes], object]  # decodes a JSON array of the field's values
    check_constraints: Callable[[list[Any]], object] | None = None  # takes numbers or texts
    needs_time_zone: bool = False


class ClassRules(NamedTuple):
    """Describes how a class is read. The defaults are the behaviour of msgspec."""

    fields: Mapping[str, FieldRule]
    is_closed: bool = False  # whether an unknown field is an error
    rounds_times: bool = True  # Otherwise, digits after the microseconds are dropped.
    reads_numbers_as_floats: bool = False  # whether a long JSON number loses digits on its way to a Decimal


def msgspec_rules(value: ValueType) -> ClassRules | None:
    """Return the rules of a Struct or a dataclass, or None if it checks more than the types of its fields."""
    if not has_plain_decoding(value):
        return None
    if value.is_struct:
        defaulted = {field.name for field in msgspec.structs.fields(value.type) if not field.required}
    else:
        defaulted = {field.name for field in value.fields if field.default is not msgspec.NODEFAULT}
    return ClassRules(
        {
            field.name: FieldRule(field.encode_name, field.name in defaulted, partial(_decode_array, field.type))
            for field in value.fields
        }
    )


def _decode_array(annotation: Any, array: bytes) -> object:
    return msgspec.json.decode(array, type=described(list[annotation]), dec_hook=read_external)


def choices_of(field: ValueField) -> list[str]:
    """Return the values of an enum or a Literal of strings, or an empty list for other fields."""
    declared = without_none(field.type)
    if isinstance(declared, EnumType):
        choices = [member.value for member in declared.__members__.values()]  # type: ignore[var-annotated]
    else:
        choices = list(get_args(declared)) if get_origin(declared) is Literal else []
    return choices if all(type(choice) is str for choice in choices) else []
