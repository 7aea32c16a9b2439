"""Splits a join's conditions into the equalities that form its key, and the others."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import chain
from typing import NamedTuple

from duckdb.sqltypes import VARCHAR, DuckDBPyType
from sqlglot import exp

from moldau.streams.dsl.values.expressions import Expr, lit
from moldau.streams.dsl.values.field_types import FieldType
from moldau.streams.sql.binding.trees import cast, conjuncts, filled
from moldau.streams.sql.nodes import Join, fields_in
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.translation import Translation
from moldau.streams.sql.values.types import INTEGERS, field_type, type_ids

NULL_SAFE = "IS NOT DISTINCT FROM"
OPERATORS: dict[type[exp.Expr], str] = {
    exp.EQ: "=",
    exp.NullSafeEQ: NULL_SAFE,
    exp.GT: ">",
    exp.GTE: ">=",
    exp.LT: "<",
    exp.LTE: "<=",
}
_MIRRORED = str.maketrans("<>", "><")


class Comparison(NamedTuple):
    """A join condition that compares a left value with a right value. They are cast if the DSL needs that."""

    left: exp.Expr
    operator: str
    right: exp.Expr
    condition: exp.Expr

    @property
    def is_equality(self) -> bool:
        return self.operator in ("=", NULL_SAFE)


def split_conditions(node: Join, translation: Translation) -> tuple[list[Comparison], list[exp.Expr]]:
    """Return the equalities between the two sides, and the other conditions."""
    equalities = []
    others = []
    for condition in chain.from_iterable(map(conjuncts, node.conditions)):
        comparison = comparison_of(condition, node, translation)
        if comparison is not None and comparison.is_equality:
            equalities.append(comparison)
        elif condition != exp.true():
            others.append(condition)
    return equalities, others


def comparison_of(condition: exp.Expr, node: Join, translation: Translation) -> Comparison | None:
    """Return a join condition as a `Comparison` of the two sides, or None if it has another form."""
    if type(condition) not in OPERATORS or condition.find(exp.Any, exp.All):
        return None
    left, operator, right = condition.this.unnest(), OPERATORS[type(condition)], condition.expression.unnest()
    if reads_only(left, node.right.fields):
        left, operator, right = right, operator.translate(_MIRRORED), left
    if not (reads_only(left, node.left.fields) and reads_only(right, node.right.fields)):
        return None
    translation.type_of(condition)  # raises SqlError if the two types cannot be compared
    kinds = translation.type_of(left), translation.type_of(right)
    if str(kinds[0]) == str(kinds[1]) or all(kind.id in INTEGERS for kind in kinds):
        return Comparison(left, operator, right, condition)
    if (common := _common_type(left, right, translation)) is None:
        return None
    left, right = (
        value if kind == common else cast(value, common) for value, kind in zip((left, right), kinds, strict=True)
    )
    return Comparison(left, operator, right, condition)


def reads_only(value: exp.Expr, fields: Iterable[str]) -> bool:
    """Return whether `value` reads at least one field, and no field outside `fields`."""
    return bool(read := fields_in(value)) and read.issubset(fields)


def _common_type(left: exp.Expr, right: exp.Expr, translation: Translation) -> DuckDBPyType | None:
    """Return DuckDB's common type for comparing two expressions. Return None if that type is not certain."""
    kinds = translation.type_of(left), translation.type_of(right)
    others = [kind for kind in kinds if kind.id not in ("varchar", "enum")]
    if "JSON" in map(str, kinds):
        return None
    if not others:
        return VARCHAR
    if len(others) == 1:
        return others[0] if "VARCHAR" in map(str, kinds) else None
    try:
        common = translation.type_of(filled("coalesce(a, b)", a=left, b=right))
    except SqlError:
        return None
    # The common type is the result type of SQL's coalesce(). If that type would need more than 38 digits, coalesce()
    # drops decimal places. A comparison keeps all places, so it must not use such a rounded type.
    is_rounded = common.id == "decimal" and any(field_type(kind).scale > field_type(common).scale for kind in kinds)
    return None if is_rounded or "tuple" in type_ids(common) else common  # sqlglot cannot cast to a tuple


def uncast(value: exp.Expr) -> exp.Expr:
    """Remove a cast that `comparison_of` added. Unlike a user's cast, such a cast has no parent node."""
    return value.this if isinstance(value, exp.Cast) and value.parent is None else value


def join_keys(equalities: Sequence[Comparison], translation: Translation) -> tuple[list[Expr], list[Expr]]:
    """Return the left and right join keys for the DSL. Without equalities, all rows get the same key."""
    left = [_key(equality.left, equality.operator, translation) for equality in equalities]
    right = [_key(equality.right, equality.operator, translation) for equality in equalities]
    return left or [lit(0)], right or [lit(0)]


def _key(value: exp.Expr, operator: str, translation: Translation) -> Expr:
    """Compile one side of an equality to a part of a DSL join key.

    The value is wrapped in a list in two cases: if nulls must match each other, and if the value is a float. The DSL
    does not accept a plain float as a key.
    """
    value = translation.scalars.equality_key(value, translation.types)
    if operator == NULL_SAFE:
        value = filled("[v]", v=value)
    elif field_type(translation.type_of(value)) is FieldType.FLOAT:
        value = filled("CASE WHEN v IS NOT NULL THEN [v] END", v=value)
    return translation.compiled(value)


def all_of(conditions: Sequence[exp.Expr], translation: Translation) -> Expr | None:
    """Compile the conditions, combined with AND. Return None if there are none."""
    return translation.compiled(exp.and_(*conditions)) if conditions else None
