"""Builds the SQL steps that process one row at a time, such as scans, filters and `unnest`."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any

import msgspec
from sqlglot import exp

from moldau.streams.dsl.values.schema import struct_type
from moldau.streams.dsl.values.value_classes import ValueField
from moldau.streams.sql.nodes import Computation, Filter, Lookup, Scan, Unnest, field, fields_in
from moldau.streams.sql.relations import Relation
from moldau.streams.sql.steps.over.extremes import as_top_rows
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.translation import Translation
from moldau.streams.sql.values.types import field_type


def build_scan(node: Scan, needed: set[str], translation: Translation) -> Relation:
    return node.read(node.columns, needed, translation)


def build_filter(node: Filter, needed: set[str], translation: Translation) -> Relation:
    if (top_rows := as_top_rows(node, translation)) is not None:
        return translation.build(top_rows, needed)
    return translation.filtered(translation.build(node.input, needed | fields_in(node.condition)), node.condition)


def build_computation(node: Computation, needed: set[str], translation: Translation) -> Relation:
    values: dict[str, exp.Expr] = {name: value for name, value in node.values.items() if name in needed}
    relation = translation.build(node.input, needed | fields_in(*values.values()))
    return translation.selected(relation, needed, values) if values else relation


def build_lookup(node: Lookup, needed: set[str], translation: Translation) -> Relation:
    """Build a subquery's rows for a join, with renamed fields. Raise SqlError if its key may repeat."""
    names = {old: new for old, new in node.names.items() if new in needed or old in node.key}
    relation = translation.build(node.input, names)
    if node.unproven is not None and (relation.key is None or not set(relation.key) <= set(node.key)):
        advice = "use an aggregate such as max(), or ORDER BY with LIMIT 1, or compare the whole primary key"
        raise SqlError(f"this subquery may have more than one row: {advice}", node.unproven)
    renamed = translation.selected(replace(relation, key=None), (), {new: field(old) for old, new in names.items()})
    return replace(renamed, key=tuple(dict.fromkeys(names[name] for name in node.key)))


def build_unnest(node: Unnest, needed: set[str], translation: Translation) -> Relation:
    """Add the steps that emit one row for each item of a list, and return their relation."""
    relation = replace(translation.build(node.input, needed | fields_in(node.items)), key=None)
    items = translation.new_field("items", translation.type_of(node.items))
    relation = translation.selected(relation, needed, {items: node.items})
    item = ValueField(node.item, node.item, field_type(translation.types[node.item]).python | None, None)
    row = struct_type("Unnested", [*relation.stream._step.value.fields[:-1], item]).type
    return replace(relation, stream=relation.stream.flat_map(_ItemRows(row), value=row))


@dataclass(frozen=True)
class _ItemRows:
    """A `flat_map` function that returns one `row` for each item of the list in a value's last field."""

    row: type

    __name__ = "unnest"
    keeps_fields = True  # tells `field_tracing` that the other fields pass through unchanged
    # This object calls no user function. Its results can be computed again for a retraction, and need not be stored.
    python_functions = ()

    def __call__(self, value: Any) -> list[Any]:
        *others, items = msgspec.structs.astuple(value)
        return [self.row(*others, item) for item in items or ()]
