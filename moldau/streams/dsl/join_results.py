"""Checks a join's `how` and `where`, and derives the type of its results. Does not import polars."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from moldau.streams.dsl.values.expression_types import inferred
from moldau.streams.dsl.values.expressions import Expr, fields_of
from moldau.streams.dsl.values.field_types import RECORD_MARK
from moldau.streams.dsl.values.schema import CombinedType, FieldType, ValueType, combined_type, type_of

LEFT, RIGHT = 0, 1

# For each kind of join, the sides whose rows are emitted even if they have no match.
OUTER_SIDES = {"inner": (), "left": (LEFT,), "right": (RIGHT,), "outer": (LEFT, RIGHT), "semi": (), "anti": (LEFT,)}
LEFT_ONLY = ("semi", "anti")


@dataclass(frozen=True, eq=False)
class PairCondition:
    """A join condition that reads fields of both sides.

    `combine` merges a left and a right value into a value of the type `pair`. `predicate` is evaluated on that value.
    """

    predicate: Expr
    pair: ValueType
    combine: Callable[[Any, Any], Any]

    @property
    def fields(self) -> list[str]:
        return list(dict.fromkeys(fields_of(self.predicate)))


def pair_condition(predicate: Expr | None, left: ValueType, right: ValueType, prefix: str) -> PairCondition | None:
    """Type-check a join's `where` against the fields of both sides, and return it as a `PairCondition`."""
    if predicate is None:
        return None
    if not isinstance(predicate, Expr):
        raise TypeError(f"the condition of a join must be an expression, not {predicate!r}")
    pair, combine = combined_type(left, right, prefix)
    predicate = inferred(predicate, pair.schema, "bool")
    if type_of(predicate, pair.schema) is not FieldType.BOOL:
        raise TypeError(f"a join needs a condition, but {predicate!r} is not boolean")
    if any(name.startswith(RECORD_MARK) for name in fields_of(predicate)):
        raise ValueError("a join's condition reads only fields: copy record metadata into a field using with_columns()")
    return PairCondition(predicate, pair, combine)


def condition_text(condition: PairCondition | None) -> str:
    return "" if condition is None else f" where {condition.predicate!r}"


def check_how(how: str) -> None:
    if how not in OUTER_SIDES:
        raise ValueError(f"how must be 'inner', 'left', 'right', 'outer', 'semi' or 'anti', not {how!r}")


def result_type(left: ValueType, right: ValueType, how: str, prefix: str) -> CombinedType:
    """Return the type of a join's results, with the function that builds a result from two values.

    Raise ValueError if `how` is unknown, or if the field names of the sides collide.
    """
    check_how(how)
    if how in LEFT_ONLY:
        return CombinedType(left, lambda value, _: value)
    outer = OUTER_SIDES[how]
    return combined_type(left, right, prefix, left_optional=RIGHT in outer, right_optional=LEFT in outer)
