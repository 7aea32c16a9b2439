"""Builds the steps of `merge` and `deduplicate`, and chooses default names for stateful steps."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import timedelta
from functools import reduce
from itertools import count

from moldau.serialization.structs import shapes
from moldau.streams.dsl.final_results import final_results
from moldau.streams.dsl.operator_traits import COPIED, Metadata, Remembers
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
    metadata = Metadata.PASSED
    forwards_changes = True
    remembers = Remembers.NOTHING
    selectors = ()
    field_origins = COPIED

    @property
    def is_immediate(self) -> bool:
        return not self.is_ordered

    def __str__(self) -> str:
        return f"merge {self.name}"


@dataclass(frozen=True, eq=False)
class DeduplicationNode(OperatorNode):
    by: str
    within_ms: int

    is_row_by_row = True
    passes_records = True
    remembers = Remembers.EFFECTS
    selectors = ()
    field_origins = COPIED

    @property
    def shape(self) -> str:
        return f"the ids of records by {self.by}"

    def __str__(self) -> str:
        return f"deduplicate {self.name}: by {self.by} within {self.within_ms} ms"


def add_merge(steps: Sequence[Step], name: str, register: Callable[[str], None], *, is_ordered: bool = True) -> Step:
    """Add a step that merges the records and retractions of `steps` into one stream, and return it."""
    if len(steps) < 2:
        raise ValueError("merge needs another stream")
    value = reduce(_common_type, (step.value for step in steps))
    inputs = [OperatorInput(step, keeps_null_keys=True, is_timed=False) for step in steps]
    node = MergeNode(registered_name(name, default_name(steps[0], "merge"), register), is_ordered)
    merged = add_operator(node, value, inputs, is_updating=any(step.is_updating for step in steps))
    merged.becomes_final = merged.is_updating and all(step.becomes_final or not step.is_updating for step in steps)
    # Rows of different inputs may have the same key. Mark the result as re-keyed, so that a delete removes only its own
    # row and not all rows with that key.
    merged.follows_table = merged.is_rekeyed = all(step.is_table or step.follows_table for step in steps)
    return merged


def _common_type(first: ValueType, second: ValueType) -> ValueType:
    """Return the value type of two merged streams. Raise TypeError if their types are incompatible.

    User-defined classes must be identical. Generated Structs, which come from `select`, joins and aggregations, only
    need to have the same fields.
    """
    if first.type == second.type:
        return first
    if all(hasattr(value.type, shapes.SCHEMA_DEFAULTS) for value in (first, second)):
        ours, theirs = ({(*field[:2], without_none(field.type)) for field in value.fields} for value in (first, second))
        if ours == theirs:
            types = {field.name: field.type for field in second.fields}
            fields = [field if field.type == types[field.name] else field.optional() for field in first.fields]
            return struct_type(first.type.__name__, fields)
    raise TypeError(
        f"merge needs streams of one value type, not {first.type!r} and {second.type!r}: "
        "select the same fields, or process different types together with group_by(...).cogroup(...)"
    )


def add_deduplication(
    step: Step, by: Sequence[str | Expr], within: timedelta, name: str, register: Callable[[str], None]
) -> Step:
    """Add and return a deduplication step.

    The step drops a record if its id was seen recently. The argument `by` defines the id.
    """
    exprs = [inferred(as_expr(part), step.value.schema) for part in by]
    for expr in exprs:
        type_of(expr, step.value.schema)
    within_ms = milliseconds(within, "within")
    described = ", ".join(map(repr, exprs)) or "key"
    node = DeduplicationNode(registered_name(name, default_name(step, "deduplicate"), register), described, within_ms)
    sent = OperatorInput(final_results(step, node.name, register), exprs, keeps_null_keys=True)
    return add_operator(node, step.value, [sent], is_updating=False)


def default_name(before: Step, operation: str) -> str:
    """Return the default name of a step: the label of the preceding step, followed by the operation."""
    return f"{before.label}-{operation}"[-140:]


def registered_name(name: str, default: str, register: Callable[[str], None]) -> str:
    """Register a step's name and return it.

    If `name` is empty, use the first free name among `default`, `default-2`, `default-3` and so on.
    """
    if name:
        register(checked_name(name, "a step"))
        return name
    numbers = count(2)
    name = default
    while True:
        try:
            register(name)
        except ValueError:
            name = f"{default}-{next(numbers)}"
        else:
            return name
