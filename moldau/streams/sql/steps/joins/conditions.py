"""Splits a join's conditions into the equalities that form its key, and the others."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from duckdb.sqltypes import VARCHAR, DuckDBPyType
from sqlglot import exp

from moldau.streams.dsl.values.expressions import Expr, lit
from moldau.streams.dsl.values.field_types import FieldType
from moldau.streams.sql.nodes import Join, fields_in
from moldau.streams.sql.syntax.dialect import parse
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.translation import Translation
from moldau.streams.sql.values.types import INTEGERS, field_type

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
    """Compares a value of the left side with one of the right side. They are cast so that the DSL can compare them."""

    left: exp.Expr
    operator: str
    right: exp.Expr
    condition: exp.Expr

    @property
    def is_equality(self) -> bool:
        return self.operator in ("=", NULL_SAFE)


def split_conditions(node: Join, translation: Translation) -> tuple[list[Comparison], list[exp.Expr]]:
    """Return the equalities between the two sides, and the other conditions."""
    equalities, others = [], []
    for condition in conjuncts(node.conditions):
        comparison = comparison_of(condition, node, translation)
        if comparison is not None and comparison.is_equality:
            equalities.append(comparison)
        elif condition != exp.true():
            others.append(condition)
    return equalities, others


def conjuncts(conditions: Iterable[exp.Expr]) -> Iterator[exp.Expr]:
    for condition in conditions:
        bare = condition.unnest()
        yield from conjuncts([bare.left, bare.right]) if isinstance(bare, exp.And) else [bare]


def comparison_of(condition: exp.Expr, node: Join, translation: Translation) -> Comparison | None:
    if type(condition) not in OPERATORS or condition.find(exp.Collate, exp.Any, exp.All):
        return None
    left, operator, right = condition.this.unnest(), OPERATORS[type(condition)], condition.expression.unnest()
    if reads_only(left, node.right.fields):
        left, operator, right = right, operator.translate(_MIRRORED), left
    if not (reads_only(left, node.left.fields) and reads_only(right, node.right.fields)):
        return None
    translation.type_of(condition)  # raises if they cannot be compared
    kinds = translation.type_of(left), translation.type_of(right)
    if str(kinds[0]) == str(kinds[1]) or all(kind.id in INTEGERS for kind in kinds):
        return Comparison(left, operator, right, condition)
    if (common := _common_type(left, right, translation)) is None:
        return None
    return Comparison(cast(left, common, translation), operator, cast(right, common, translation), condition)


def reads_only(value: exp.Expr, fields: Iterable[str]) -> bool:
    """A constant reads no side."""
    return bool(read := fields_in(value)) and read.issubset(fields)


def _common_type(left: exp.Expr, right: exp.Expr, translation: Translation) -> DuckDBPyType | None:
    """Return the type in which DuckDB compares values of different types, or None if it is not certain."""
    kinds = translation.type_of(left), translation.type_of(right)
    others = [kind for kind in kinds if kind.id not in ("varchar", "enum")]
    if "JSON" in map(str, kinds):
        return None
    if not others:
        return VARCHAR
    if len(others) == 1:
        return others[0] if "VARCHAR" in map(str, kinds) else None
    try:
        common = translation.type_of(_call("coalesce", left, right))
    except SqlError:
        return None
    # Beyond 38 digits, coalesce gives up decimal places, which a comparison keeps.
    is_rounded = common.id == "decimal" and any(field_type(kind).scale > field_type(common).scale for kind in kinds)
    return None if is_rounded else common


def cast(value: exp.Expr, kind: DuckDBPyType, translation: Translation, function: str = "CAST") -> exp.Expr:
    if str(translation.type_of(value)) == str(kind):
        return value
    converted = parse(f"{function}(NULL AS {kind})")
    for part in converted.walk():
        part.meta.pop("start", None)
    converted.set("this", value.copy())
    return converted


def join_keys(equalities: Sequence[Comparison], translation: Translation) -> tuple[list[Expr], list[Expr]]:
    """Return `on` and `right_on`. Without equalities, all rows have the same key."""
    left = [_key(equality.left, equality.operator, translation) for equality in equalities]
    right = [_key(equality.right, equality.operator, translation) for equality in equalities]
    return left or [lit(0)], right or [lit(0)]


def _key(value: exp.Expr, operator: str, translation: Translation) -> Expr:
    """In a list, a null is equal to a null, and the DSL accepts a float."""
    value = translation.scalars.equality_key(value, translation.types)
    if operator == NULL_SAFE:
        value = _call("list_value", value)
    elif field_type(translation.type_of(value)) is FieldType.FLOAT:
        value = exp.case().when(exp.paren(value).is_(exp.null()).not_(), _call("list_value", value))
    return translation.compiled(value)


def all_of(conditions: Sequence[exp.Expr], translation: Translation) -> Expr | None:
    """Compile the conjunction. As in any condition, a number or a text is cast to a boolean."""
    if not conditions:
        return None
    return translation.compiled(cast(exp.and_(*conditions), DuckDBPyType("BOOLEAN"), translation))


def _call(name: str, *arguments: exp.Expr) -> exp.Expr:
    return exp.Anonymous(this=name, expressions=[argument.copy() for argument in arguments])
