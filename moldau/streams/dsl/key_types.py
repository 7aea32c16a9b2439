"""Rejects a join with a table if the types of its keys show that they can never match. Does not import polars."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from decimal import Decimal

from moldau.streams.dsl.key_formats import JAVA_NUMBERS
from moldau.streams.dsl.keyed_rows import KeyedRowsNode
from moldau.streams.dsl.over.step import OverNode
from moldau.streams.dsl.regrouping import StoredAggregationNode
from moldau.streams.dsl.stateless import KeyNode
from moldau.streams.dsl.topology import AggregationNode, FilterNode, MapNode, SourceNode, StatelessNode, Step
from moldau.streams.dsl.values.expression_types import type_of
from moldau.streams.dsl.values.expressions import Expr
from moldau.streams.dsl.values.schema import FieldType
from moldau.streams.dsl.values.value_classes import fields_of_class

# A string may spell any of these, but no two of the classes have a text in common.
_CLASSES = {"int": "number", "decimal": "number", "bool": "bool", "date": "date", "datetime": "time", "uuid": "uuid"}
_UNQUOTED = (FieldType.INT, FieldType.BOOL)  # in the JSON array of a key with several fields


def key_types(step: Step, of_source: Callable[[SourceNode], list[FieldType]] = lambda _: []) -> list[FieldType]:
    """The types of the fields that the keys of a step's records are made of. Empty if they are unknown."""
    what, source = step.what, step.previous
    if isinstance(what, SourceNode):
        return of_source(what)
    if isinstance(what, StoredAggregationNode):
        what = what.aggregation
    if source is None or isinstance(what, OverNode):
        return []
    if isinstance(what, AggregationNode):
        return list(what.group.kinds.values()) if what.group.by else key_types(source, of_source)
    if isinstance(what, KeyNode) and isinstance(what.key, Expr):
        kind = type_of(what.key, source.value.schema)
        return [kind] if kind.family.lower() in _CLASSES else []
    if isinstance(what, StatelessNode):
        return key_types(source, of_source) if what.keeps_key else []
    keeps_key = step.is_table or isinstance(what, FilterNode | MapNode | KeyedRowsNode)
    return key_types(source, of_source) if keeps_key else []


def has_number_keys(step: Step) -> bool:
    """Whether the program declares that the keys of a step's records are numbers, or have a part that is one."""

    def numbers(source: SourceNode) -> list[FieldType]:
        return [FieldType.INT] if source.key_format in JAVA_NUMBERS or {int, Decimal} & {*source.key_types} else []

    return any(_CLASSES.get(kind.family.lower()) == "number" for kind in key_types(step, numbers))


def check_key_types(left: Step, on: Sequence[FieldType], table: Step) -> None:
    """`on`: the types of the join key; empty for the left side's record key. Raises ValueError and TypeError."""
    given, wanted = list(on) or key_types(left), key_types(table)
    if not (given and wanted):
        return
    side = "on=" if on else f"the key of {left.label}"
    if len(given) != len(wanted):
        if [FieldType.STR] in (given, wanted) and not (on and isinstance(table.what, AggregationNode)):
            return  # the string may hold the JSON array; `KeyForms` warns if it does not
        raise ValueError(f"the key of {table.label} has {len(wanted)} fields, but {side} has {len(given)}")
    for pair in zip(given, wanted, strict=True):
        classes = {_CLASSES.get(kind.family.lower()) for kind in pair} - {None}
        if len(classes) > 1 or (len(given) > 1 and FieldType.STR in pair and any(kind in _UNQUOTED for kind in pair)):
            raise TypeError(
                f"the keys can never match: {side} is {_text(given)}, but the key of {table.label} is {_text(wanted)}. "
                "Use fields of the same types, in the same order"
            )


def check_key_order(step: Step, key_type: type) -> None:
    """The parts of a key fill the fields of `key_type` in order. Raises ValueError if their names contradict that."""
    names, parts = [field.name for field in fields_of_class(key_type) or ()], _key_names(step)
    if any(name != part and name in parts for name, part in zip(names, parts, strict=False)):
        raise ValueError(f"the fields of {key_type.__name__} must have the order of the key: {', '.join(parts)}")


def _key_names(step: Step) -> list[str]:
    what = getattr(step.what, "aggregation", step.what)
    if isinstance(what, AggregationNode) and what.group.by:
        return list(what.group.by)
    if isinstance(what, OverNode):
        return []
    keeps_key = what.keeps_key if isinstance(what, StatelessNode) else isinstance(what, FilterNode | MapNode)
    return _key_names(step.previous) if step.previous is not None and (keeps_key or step.is_table) else []


def _text(kinds: Sequence[FieldType]) -> str:
    return f"({', '.join(kind.value for kind in kinds)})"
