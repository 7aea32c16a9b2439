"""`merge` and `deduplicate` pass records on unchanged, in timestamp order.

`merge` also passes retractions on. A merge of tables has the rows of all of them, and a grouping counts each row. A
topic gets every update, and a tombstone only when no input has the key any more. If several inputs have a key, a join
sees the row of the last input.

`deduplicate` deletes an id when all partitions have passed its time, or 24 hours later if one is idle.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import timedelta
from functools import reduce
from itertools import count

from moldau.serialization.structs import shapes
from moldau.streams.dsl.final_results import final_results
from moldau.streams.dsl.topology import OperatorInput, OperatorNode, Step, add_operator, checked_name
from moldau.streams.dsl.values.expression_types import inferred
from moldau.streams.dsl.values.expressions import Expr, as_expr
from moldau.streams.dsl.values.field_annotations import without_none
from moldau.streams.dsl.values.schema import ValueType, struct_type, type_of
from moldau.streams.dsl.windows import milliseconds


@dataclass(frozen=True, eq=False)
class MergeNode(OperatorNode):
    is_ordered: bool = True

    shape = "records to merge"
    takes_row_keys = True

    def __str__(self) -> str:
        return f"merge {self.name}"


@dataclass(frozen=True, eq=False)
class DeduplicationNode(OperatorNode):
    by: str
    within_ms: int

    @property
    def shape(self) -> str:
        return f"the ids of records by {self.by}"

    def __str__(self) -> str:
        return f"deduplicate {self.name}: by {self.by} within {self.within_ms} ms"


def add_merge(steps: Sequence[Step], name: str, register: Callable[[str], None], *, is_ordered: bool = True) -> Step:
    if len(steps) < 2:
        raise ValueError("merge needs another stream")
    value = reduce(_common_type, (step.value for step in steps))
    inputs = [OperatorInput(step, keeps_null_keys=True, is_timed=False) for step in steps]
    node = MergeNode(registered_name(name, default_name(steps[0], "merge"), register), is_ordered)
    merged = add_operator(node, value, inputs, is_updating=any(step.is_updating for step in steps))
    merged.becomes_final = merged.is_updating and all(step.becomes_final or not step.is_updating for step in steps)
    # As after `with_key`, rows may share a key, and one that leaves must not delete the others.
    merged.follows_table = merged.is_rekeyed = all(step.is_table or step.follows_table for step in steps)
    return merged


def _common_type(first: ValueType, second: ValueType) -> ValueType:
    """Users' classes stay distinct. The Structs of `select`, joins and aggregations only need the same fields."""
    if first.type == second.type:
        return first
    if all(hasattr(each.type, shapes.SCHEMA_DEFAULTS) for each in (first, second)):
        ours, theirs = ({(*each[:2], without_none(each.type)) for each in value.fields} for value in (first, second))
        if ours == theirs:
            types = {each.name: each.type for each in second.fields}
            fields = [
                each if each.type == types[each.name] else each._replace(type=each.type | None, default=None)
                for each in first.fields
            ]
            return struct_type(first.type.__name__, fields)
    raise TypeError(
        f"merge needs streams of one value type, not {first.type!r} and {second.type!r}: "
        "select the same fields, or process different types together with group_by(...).cogroup(...)"
    )


def add_deduplication(
    step: Step, by: Sequence[str | Expr], within: timedelta, name: str, register: Callable[[str], None]
) -> Step:
    exprs = [inferred(as_expr(each), step.value.schema) for each in by]
    for expr in exprs:
        type_of(expr, step.value.schema)
    within_ms = milliseconds(within, "within")
    described = ", ".join(map(repr, exprs)) or "key"
    node = DeduplicationNode(registered_name(name, default_name(step, "deduplicate"), register), described, within_ms)
    sent = OperatorInput(final_results(step, node.name, register), exprs, keeps_null_keys=True)
    return add_operator(node, step.value, [sent], is_updating=False)


def default_name(before: Step, operation: str) -> str:
    return f"{before.label}-{operation}"[-140:]


def registered_name(name: str, default: str, register: Callable[[str], None]) -> str:
    """Register `name`; without one, the first free name of `default`, `default-2`, ..."""
    if name:
        register(checked_name(name, "a step"))
        return name
    numbers, name = count(2), default
    while True:
        try:
            register(name)
        except ValueError:
            name = f"{default}-{next(numbers)}"
        else:
            return name
