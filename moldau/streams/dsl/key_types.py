"""Infers the types of record keys, and rejects joins whose keys cannot match. Does not import polars."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from decimal import Decimal

from moldau.streams.dsl.key_formats import JAVA_NUMBERS
from moldau.streams.dsl.stateless import KeyNode
from moldau.streams.dsl.topology import (
    AggregationNode,
    FilterNode,
    MapNode,
    OperatorNode,
    SourceNode,
    StatelessNode,
    Step,
)
from moldau.streams.dsl.values.expression_types import type_of
from moldau.streams.dsl.values.expressions import Expr
from moldau.streams.dsl.values.schema import FieldType
from moldau.streams.dsl.values.value_classes import fields_of_class
from moldau.streams.dsl.windowing import aggregation_of

# Groups the key types into classes that can match each other. Keys are compared as text, so values of different classes
# never match. Strings are not listed, because a string can match any class.
_CLASSES = {"int": "number", "decimal": "number", "bool": "bool", "date": "date", "datetime": "time", "uuid": "uuid"}
# These types are written without quotes in the JSON array of a compound key, so they cannot match a string there.
_UNQUOTED = (FieldType.INT, FieldType.BOOL)


def key_types(step: Step, of_source: Callable[[SourceNode], list[FieldType]] = lambda _: []) -> list[FieldType]:
    """Return the type of each part of a step's record keys, or an empty list if they are unknown.

    `of_source` supplies the types for keys that come unchanged from a source topic.
    """
    what = step.what
    source = step.previous
    if isinstance(what, SourceNode):
        return of_source(what)
    if (aggregation := aggregation_of(step)) and not aggregation.group.has_dynamic_windows:
        what = aggregation
    if source is None:
        return []
    if isinstance(what, AggregationNode):
        return list(what.group.kinds.values()) if what.group.by else key_types(source, of_source)
    if isinstance(what, KeyNode) and isinstance(what.key, Expr):
        kind = type_of(what.key, source.value.schema)
        return [kind] if kind.family.lower() in _CLASSES else []
    if isinstance(what, StatelessNode):
        return key_types(source, of_source) if what.keeps_key else []
    if isinstance(what, OperatorNode):
        return key_types(source, of_source) if what.keeps_key_types(step) else []
    keeps_key = step.is_table or isinstance(what, FilterNode | MapNode)
    return key_types(source, of_source) if keeps_key else []


def has_number_keys(step: Step) -> bool:
    """Return whether any part of a step's record keys is declared as a number."""

    def numbers(source: SourceNode) -> list[FieldType]:
        return [FieldType.INT] if source.key_format in JAVA_NUMBERS or {int, Decimal} & {*source.key_types} else []

    return any(_CLASSES.get(kind.family.lower()) == "number" for kind in key_types(step, numbers))


def check_key_types(left: Step, on: Sequence[FieldType], table: Step) -> None:
    """Raise ValueError or TypeError if the join key of `left` can never match the key of `table`.

    `on` holds the types of the join key. It is empty if the join uses the record key of `left`.
    """
    parts = list(on) or key_types(left)
    wanted = key_types(table)
    if not (parts and wanted):
        return
    side = "on=" if on else f"the key of {left.label}"
    if len(parts) != len(wanted):
        if [FieldType.STR] in (parts, wanted) and not (on and isinstance(table.what, AggregationNode)):
            # A string key may contain the JSON array of a compound key. If it does not, `KeyForms` warns at run time.
            return
        raise ValueError(f"the key of {table.label} has {len(wanted)} fields, but {side} has {len(parts)}")
    for pair in zip(parts, wanted, strict=True):
        classes = {_CLASSES.get(kind.family.lower()) for kind in pair} - {None}
        if len(classes) > 1 or (len(parts) > 1 and FieldType.STR in pair and any(kind in _UNQUOTED for kind in pair)):
            raise TypeError(
                f"the keys can never match: {side} is {_text(parts)}, but the key of {table.label} is {_text(wanted)}. "
                "Use fields of the same types, in the same order"
            )


def check_key_order(step: Step, key_type: type) -> None:
    """Raise ValueError if the fields of `key_type` are in a different order than the key's parts.

    The parts fill the fields by position, so a different order would silently swap their values.
    """
    names = [field.name for field in fields_of_class(key_type) or ()]
    parts = _key_names(step)
    if any(name != part and name in parts for name, part in zip(names, parts, strict=False)):
        raise ValueError(f"the fields of {key_type.__name__} must be in the order of the key: {', '.join(parts)}")


def _key_names(step: Step) -> list[str]:
    """Return the names of the group fields in a step's keys. Return an empty list if they are unknown."""
    what = aggregation_of(step) or step.what
    if isinstance(what, AggregationNode) and what.group.by:
        return list(what.group.by)
    if isinstance(what, OperatorNode) and not what.keeps_key_types(step):
        return []
    keeps_key = what.keeps_key if isinstance(what, StatelessNode) else isinstance(what, FilterNode | MapNode)
    return _key_names(step.previous) if step.previous is not None and (keeps_key or step.is_table) else []


def _text(kinds: Sequence[FieldType]) -> str:
    return f"({', '.join(kind.value for kind in kinds)})"
