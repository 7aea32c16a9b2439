"""Translates operators over rows, lists, arrays and subqueries, and operators on DuckDB's own types."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from moldau.sql.postgres.dialect.errors import mismatch, unsupported
from moldau.sql.postgres.dialect.model import (
    BOOL,
    FLOAT4,
    FLOAT8,
    INTERVAL,
    JSON,
    JSONB,
    NULL,
    UNKNOWN,
    Type,
    Value,
    if_present,
    named_type,
    string,
)
from moldau.sql.postgres.dialect.scopes import Relation, Scope, references
from moldau.sql.postgres.dialect.source_types import check_labels, comparison_key, equality_key, reject_opaque
from moldau.sql.postgres.dialect.table import VOLATILE, fill
from moldau.sql.postgres.values.parameters import array_elements

_JSON_OPERATORS = ("->", "->>", "#>", "#>>", "#-", "?", "?|", "?&", "@>", "<@")
_COMPARISONS = ("=", "<>", "<", "<=", ">", ">=")


def operation(symbol: str, left: Value, right: Value, scope: Scope) -> Value:
    """Translate a binary operator."""
    if left.fields and right.fields and (left.presence or right.presence):
        return _whole_row_comparison(symbol, left, right, scope)
    if left.fields and right.fields:
        return _row_comparison(symbol, _field_pairs(left, right), scope)
    if symbol in (*_COMPARISONS, "@>", "<@", "&&"):
        check_labels(left, right)
    if "native" not in (left.type.name, right.type.name):
        return scope.context.call(symbol, left, right)
    if (left.fields or right.fields) and symbol not in _COMPARISONS:
        raise unsupported(f"{symbol} with a row", "use its fields")
    if _is_json_operation(symbol, left.type, right.type):
        return scope.context.call(symbol, as_json(left), as_json(right))
    if left.type.duckdb == "JSON" and symbol.lstrip("!").startswith("~"):
        return scope.context.call(symbol, scope.bound(f"({left} ->> '$')"), right)
    return scope.bound(f"({left} {symbol} {right})")


def as_json(value: Value) -> Value:
    """Return a struct, map or nested list as jsonb, which is how clients see it. Other values stay as they are."""
    return Value(f"to_json({value})", JSONB) if value.type.name == "native" else value


def comparable(value: Value) -> Value:
    """Return a value that is sorted or grouped. Reject json, which has no order in PostgreSQL either."""
    if (value.type.element or value.type) == JSON:
        raise unsupported("sorting or grouping json", "cast it to jsonb, or read a member with ->>")
    reject_opaque(value.type.element or value.type)
    return value


def junction(keyword: str, conditions: Iterable[Value | str]) -> Value:
    """Join conditions with AND or OR."""
    return Value(f"({f' {keyword} '.join(map(str, conditions)) or keyword == 'AND'})", BOOL)


def unified(values: Sequence[Value], scope: Scope) -> list[Value]:
    """Convert values to their common type. DuckDB chooses it if one of them has a type that PostgreSQL lacks."""
    if all(value.type.name != "native" for value in values):
        return scope.context.unify(values)
    types = {value.type for value in values if value.type != UNKNOWN}
    if len(types) == 1 and (kind := types.pop()).fields:
        return [Value(value.sql, kind) for value in values]
    kind = scope.bound(
        f"coalesce({', '.join(f'CAST(NULL AS {value.type.duckdb})' for value in values if not value.is_null)})"
    ).type
    return [Value(value.sql, kind) for value in values]


def one_of(branches: Sequence[Value], choice: Callable[[Sequence[str]], str]) -> Value:
    """Return an expression that chooses among values of one type. `choice` gets their SQL, and returns its own.

    PostgreSQL prints a numeric with the places of the chosen branch, so the same choice among the texts is exact.
    """
    texts = [branch.text for branch in branches]
    text = choice(texts) if all(texts) else ""
    return Value(choice([branch.sql for branch in branches]), branches[0].type, text=text)


def repeatable(value: Value) -> Value:
    """Return a value that the translation evaluates several times. Reject it if it is random."""
    if VOLATILE.search(value.sql):
        raise unsupported("a random value in this place", "compute it in a subquery")
    return value


def is_null(value: Value, *, is_negated: bool) -> Value:
    """Translate IS NULL or IS NOT NULL. For a row, the test must hold for every field."""
    test = "IS NOT NULL" if is_negated else "IS NULL"
    return junction("AND", (f"{field} {test}" for field in _fields(value)))


def is_same(left: Value, right: Value, scope: Scope) -> Value:
    """Translate IS NOT DISTINCT FROM."""
    if (left.fields and right.is_null) or (right.fields and left.is_null):
        return Value(f"({left if left.fields else right} IS NULL)", BOOL)
    pairs = [_compared(first, second, scope) for first, second in _field_pairs(left, right)]
    if left.presence or right.presence:
        pairs.append([Value(row.presence or "true", BOOL) for row in (left, right)])
    return junction(
        "AND", (f"({equality_key(first)} IS NOT DISTINCT FROM {equality_key(second)})" for first, second in pairs)
    )


def overlaps(left: Value, right: Value, scope: Scope) -> Value:
    """Translate OVERLAPS. A period's ends may be in either order, and a NULL end counts as the later one."""
    ends = []
    for period in (left, right):
        if len(period.fields) != 2:
            raise mismatch("each side of OVERLAPS needs a start, and an end or a length")
        start, end = _fields(period)
        ends += [start, operation("+", start, end, scope) if end.type == INTERVAL else end]
    if all(end.type == UNKNOWN for end in ends):
        raise mismatch("OVERLAPS needs dates or times; add a cast")
    template = (
        "(CASE WHEN least({0}, {1}) > least({2}, {3}) AND least({0}, {1}) < greatest({2}, {3}) THEN true "
        "WHEN least({2}, {3}) > least({0}, {1}) AND least({2}, {3}) < greatest({0}, {1}) THEN true "
        "WHEN list_count([{0}, {1}, {2}, {3}]) = 4 THEN least({0}, {1}) = least({2}, {3}) END)"
    )
    return Value(fill(template, *unified(ends, scope)), BOOL)


def in_list(value: Value, items: Sequence[Value], scope: Scope) -> Value:
    """Translate IN with a list of expressions."""
    has_mixed_floats = any(item.type == FLOAT4 for item in [value, *items]) and any(
        item.literal is None for item in items
    )
    if len(items) < 2 or value.fields or value.type == JSONB or has_mixed_floats:
        return junction("OR", (operation("=", repeatable(value), item, scope) for item in items))
    for item in items:
        check_labels(value, item)
    value, *items = unified([value, *items], scope)
    return Value(f"({equality_key(value)} IN ({', '.join(map(equality_key, items))}))", BOOL)


def over_query(symbol: str, quantifier: str, value: Value, query: Relation, scope: Scope) -> Value:
    """Translate a comparison with ANY or ALL rows of a subquery."""
    if symbol not in _COMPARISONS or (value.fields and (symbol, quantifier) != ("=", "ANY")):
        raise unsupported(f"this {symbol} {quantifier} with a subquery", "use EXISTS")
    if value.presence:
        raise unsupported("comparing a whole row with a subquery", "list its columns in parentheses")
    columns = [column.value for column in references("pg_rows", query.columns)]
    if len(columns) != len(_fields(value)):
        raise mismatch("the subquery has the wrong number of columns")
    pairs = [_compared(field, column, scope) for field, column in zip(_fields(value), columns, strict=True)]
    left = ", ".join(comparison_key(symbol, field) for field, _ in pairs)
    right = ", ".join(comparison_key(symbol, column) for _, column in pairs)
    return Value(f"(({left}) {symbol} {quantifier} (SELECT {right} FROM ({query.sql}) AS pg_rows))", BOOL)


def over_items(symbol: str, quantifier: str, value: Value, items: Sequence[Value], scope: Scope) -> Value:
    """Translate a comparison with ANY or ALL of an array's known elements. A scan can use such a condition."""
    if (symbol, quantifier) in (("=", "ANY"), ("<>", "ALL")) and value.type != FLOAT4:
        is_member = in_list(value, items, scope)
        return is_member if symbol == "=" else Value(f"(NOT {is_member})", BOOL)
    conditions = [operation(symbol, repeatable(value), item, scope) for item in items]
    return junction("OR" if quantifier == "ANY" else "AND", conditions)


def over_array(symbol: str, quantifier: str, value: Value, array: Value, scope: Scope) -> Value:
    """Translate a comparison with ANY or ALL elements of an array."""
    context = scope.context
    if array.literal is not None:
        items = [NULL if text is None else string(text) for text in array_elements(array.literal)]
        items = [context.cast(item, array.type.element or UNKNOWN) for item in items]
        return over_items(symbol, quantifier, value, items, scope)
    if array.type == UNKNOWN and value.type.name != "native":
        element = value.type if value.type.source else named_type(context.common_type([value]).name)
        array = context.cast(array, element.array())
    if array.type.element is None:
        raise mismatch(f"{quantifier} needs an array of scalars, or a subquery")
    check_labels(value, array)
    operand = value if value.type == UNKNOWN else Value("pg_pair.operand", value.type)
    test = operation(symbol, operand, Value("pg_item", array.type.element), scope)
    results = (
        f"list_transform([struct_pack(operand := {value}, items := {array})], "
        f"lambda pg_pair: list_transform(pg_pair.items, lambda pg_item: {test}))[1]"
    )
    template = "CASE WHEN list_contains({0}, {1}) THEN {1} WHEN list_count({0}) = len({0}) THEN NOT {1} END"
    return Value(fill(template, results, str(quantifier == "ANY")), BOOL)


def _is_json_operation(symbol: str, left: Type, right: Type) -> bool:
    """Return whether an operator takes its structs, maps and nested lists as jsonb."""
    if symbol in _JSON_OPERATORS or JSONB in (left, right):
        return True
    has_objects = any(kind.is_object or kind.is_object_list for kind in (left, right))
    return has_objects and (symbol in ("||", "-") or UNKNOWN in (left, right))


def _compared(left: Value, right: Value, scope: Scope) -> list[Value]:
    """Convert two values to the type in which PostgreSQL compares them."""
    check_labels(left, right)
    types = {comparable(left).type, comparable(right).type} - {UNKNOWN}
    if FLOAT4 in types and len(types) > 1:
        return [scope.context.cast(left, FLOAT8), scope.context.cast(right, FLOAT8)]
    return unified([left, right], scope)


def _fields(value: Value) -> list[Value]:
    return [field for _, field in value.fields] or [value]


def _field_pairs(left: Value, right: Value) -> list[tuple[Value, Value]]:
    if len(left.fields) != len(right.fields):
        raise mismatch("the compared rows have different numbers of fields")
    return list(zip(_fields(left), _fields(right), strict=True))


def _whole_row_comparison(symbol: str, left: Value, right: Value, scope: Scope) -> Value:
    """Compare a table's whole row with another row. Unlike in two lists of values, NULL fields are equal here."""
    if symbol not in ("=", "<>"):
        raise unsupported(f"{symbol} with a whole row", "compare its columns")
    is_equal = is_same(left, right, scope).sql
    return Value(if_present(left, if_present(right, is_equal if symbol == "=" else f"(NOT {is_equal})")), BOOL)


def _row_comparison(symbol: str, pairs: list[tuple[Value, Value]], scope: Scope) -> Value:
    """Compare rows field by field. DuckDB would treat NULL in a row as an ordinary value."""
    if symbol not in _COMPARISONS:
        raise mismatch(f"No function or operator {symbol} exists for rows")
    if symbol in ("=", "<>") or len(pairs) == 1:
        return junction("AND" if symbol == "=" else "OR", (operation(symbol, *pair, scope) for pair in pairs))
    is_equal = operation("=", *pairs[0], scope)
    rest = _row_comparison(symbol, pairs[1:], scope)
    return Value(f"if({is_equal}, {rest}, {operation(symbol, *pairs[0], scope)})", BOOL)
