"""Translates the expressions of a syntax tree. A kind of node that is not registered here or in `calls` is rejected."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace
from functools import singledispatch

from sqlglot import exp

from moldau.sql.postgres.dialect import predicates
from moldau.sql.postgres.dialect.errors import mismatch, unsupported
from moldau.sql.postgres.dialect.model import (
    BOOL,
    INT4,
    INT8,
    INTERVAL,
    NULL,
    NUMERIC,
    TEXT,
    UNKNOWN,
    Value,
    element_type,
    string,
    typed,
    with_fields,
)
from moldau.sql.postgres.dialect.names import field_of, resolve, row_of
from moldau.sql.postgres.dialect.parsing import excerpt, name_of, require_only
from moldau.sql.postgres.dialect.predicates import junction, operation, repeatable, unified
from moldau.sql.postgres.dialect.rules.patterns import with_escape
from moldau.sql.postgres.dialect.scopes import Column, Scope
from moldau.sql.postgres.dialect.table import VOLATILE
from moldau.sql.postgres.dialect.type_names import cast_to, type_name

# In PostgreSQL, these operators have one precedence, and group to the left.
_OTHER_OPERATORS: dict[type[exp.Expr], str] = {
    exp.DPipe: "||",
    exp.BitwiseAnd: "&",
    exp.BitwiseOr: "|",
    exp.BitwiseXor: "#",
    exp.BitwiseLeftShift: "<<",
    exp.BitwiseRightShift: ">>",
    exp.RegexpLike: "~",
    exp.RegexpILike: "~*",
    exp.StartsWith: "^@",
    exp.ArrayContainsAll: "@>",
    exp.ArrayContainedBy: "<@",
    exp.ArrayOverlaps: "&&",
    exp.JSONBContainsAnyTopKeys: "?|",
    exp.JSONBContainsAllTopKeys: "?&",
    exp.JSONBDeleteAtPath: "#-",
    exp.Operator: "",
}
_ARITHMETIC: dict[type[exp.Expr], str] = {
    exp.Add: "+",
    exp.Sub: "-",
    exp.Mul: "*",
    exp.Div: "/",
    exp.Mod: "%",
    exp.Pow: "^",
}
_BINARY: dict[type[exp.Expr], str] = {
    **_OTHER_OPERATORS,
    **_ARITHMETIC,
    exp.EQ: "=",
    exp.NEQ: "<>",
    exp.LT: "<",
    exp.LTE: "<=",
    exp.GT: ">",
    exp.GTE: ">=",
    exp.Like: "~~",
    exp.ILike: "~~*",
}
_PREFIX: dict[type[exp.Expr], str] = {exp.BitwiseNot: "~", exp.Abs: "@", exp.Sqrt: "|/", exp.Cbrt: "||/"}
_INT4_MAX = 2**31 - 1


def translate(node: exp.Expr, scope: Scope) -> Value:
    """Translate an expression. After GROUP BY, a key has the value that the scope's `groups` give it."""
    if isinstance(node, exp.Column):  # a subquery can use the columns by which an enclosing query groups
        value = translate_node(node, scope)
        for level in scope.levels():
            value = level.grouped(value)
        return with_fields(value)
    if scope.groups and (key := scope.groups.get(translate_node(node, scope.ungrouped()).sql)):
        return with_fields(key)
    return with_fields(translate_node(node, scope))


@singledispatch
def translate_node(node: exp.Expr, scope: Scope) -> Value:
    """Translate an expression by the function that is registered for its kind of node."""
    if type(node) in _BINARY:
        return _binary(node, scope)
    if type(node) not in _PREFIX:
        raise unsupported(excerpt(node))
    if type(node.parent) in _ARITHMETIC:
        raise unsupported(f"{_PREFIX[type(node)]} next to an arithmetic operator", "add parentheses")
    return scope.context.call(_PREFIX[type(node)], translate(node.this, scope))


def condition(node: exp.Expr, scope: Scope) -> Value:
    """Translate an expression that must be a boolean."""
    value = translate(node, scope)
    if value.type.name not in ("bool", "unknown", "native"):
        raise mismatch(f"{excerpt(node)} must be a boolean, but has the type {value.type.name}")
    return scope.context.cast(value, BOOL)


def resolved(value: Value, scope: Scope) -> Value:
    """Return a value with its final type. An untyped constant becomes text."""
    return scope.context.cast(value, TEXT) if value.type == UNKNOWN else value


def number(text: str, scope: Scope) -> Value:
    """Translate a constant number, whose type depends on its size."""
    if re.fullmatch(r"-?\d{1,19}", text):
        for kind, bits in ((INT4, 31), (INT8, 63)):
            if -(2**bits) <= int(text) < 2**bits:
                return replace(typed(text, kind), literal=text)
    return scope.context.cast(string(text), NUMERIC)


def array_of(items: list[Value], scope: Scope) -> Value:
    """Return an array with these elements."""
    items = unified(items, scope)
    kind = items[0].type if items else TEXT
    array = typed(f"[{', '.join(map(str, items))}]", kind.array())
    return replace(array, item_literals=tuple(item.literal for item in items if item.literal is not None))


def listed_row(nodes: Sequence[exp.Expr], scope: Scope) -> Value:
    """Translate a row that is written as a list of values, in which `table.*` stands for the table's columns."""
    values: list[Value] = []
    for node in nodes:
        value = translate(node, scope)
        is_expanded = isinstance(node, exp.Column) and node.is_star and value.fields
        values += [field for _, field in value.fields] if is_expanded else [value]
    return row_of([Column(f"f{index}", value) for index, value in enumerate(values, 1)])


def _binary(node: exp.Expr, scope: Scope) -> Value:
    symbol = _BINARY[type(node)] or node.args["operator"]
    if not re.fullmatch(r"[-+*/<>=~!@#%^&|?]+", symbol) or "--" in symbol or "/*" in symbol:
        raise unsupported(f"the operator {symbol}")
    if node.args.get("negate"):
        symbol = f"!{symbol}"
    right = node.expression
    if type(node) in _OTHER_OPERATORS and type(right) in _OTHER_OPERATORS:
        raise unsupported(f"another operator after {symbol}", "add parentheses")
    left = translate(node.this, scope)
    if isinstance(right, exp.Any | exp.All):
        return _quantified(symbol, right.key.upper(), left, right.this, scope)
    if isinstance(right, exp.Anonymous) and right.name.upper() in ("ALL", "SOME") and len(right.expressions) == 1:
        return _quantified(symbol, right.name.upper().replace("SOME", "ANY"), left, right.expressions[0], scope)
    return operation(symbol, left, translate(right, scope), scope)


def _quantified(symbol: str, quantifier: str, left: Value, right: exp.Expr, scope: Scope) -> Value:
    if isinstance(right, exp.Query):
        return predicates.over_query(symbol, quantifier, left, scope.query(right), scope)
    if isinstance(array := right.unnest(), exp.Array):
        items = unified([translate(item, scope) for item in array.expressions], scope)
        return predicates.over_items(symbol, quantifier, left, items, scope)
    return predicates.over_array(symbol, quantifier, left, translate(right, scope), scope)


@translate_node.register
def _literal(node: exp.Literal | exp.ByteString | exp.RawString | exp.UnicodeString, scope: Scope) -> Value:
    if isinstance(node, exp.UnicodeString) and ("\\" in node.name or node.args.get("escape")):
        raise unsupported("an escape in U&'...'", "write E'\\uXXXX'")
    return number(node.name, scope) if node.is_number else string(node.name)


@translate_node.register
def _keyword(node: exp.Null | exp.Boolean, _scope: Scope) -> Value:
    if isinstance(node, exp.Null):
        return NULL
    text = "true" if node.this else "false"
    return Value(text, BOOL, text)


@translate_node.register
def _parameter(node: exp.Parameter, scope: Scope) -> Value:
    value = scope.binding.parameters.get(int(node.name)) if node.name.isdecimal() else None
    if value is None:
        raise mismatch(f"the parameter ${node.name} has no value")
    return value


@translate_node.register
def _column(node: exp.Column, scope: Scope) -> Value:
    return resolve(node, scope).value


@translate_node.register
def _parentheses(node: exp.Paren, scope: Scope) -> Value:
    return translate(node.this, scope)


@translate_node.register
def _field(node: exp.Dot, scope: Scope) -> Value:
    if not isinstance(node.expression, exp.Identifier):
        raise unsupported(excerpt(node))
    return field_of(translate(node.this, scope), name_of(node.expression), scope)


@translate_node.register
def _sign(node: exp.Neg | exp.Pos, scope: Scope) -> Value:
    operand = node.this.unnest()
    if isinstance(node, exp.Neg) and isinstance(operand, exp.Literal) and operand.is_number:
        return number(f"-{operand.name}", scope)
    return scope.context.call("-" if isinstance(node, exp.Neg) else "+", translate(node.this, scope))


@translate_node.register
def _duckdb_operator(node: exp.IntDiv | exp.Glob, scope: Scope) -> Value:
    symbol = "GLOB" if isinstance(node, exp.Glob) else "//"
    return scope.bound(f"({translate(node.this, scope)} {symbol} {translate(node.expression, scope)})")


@translate_node.register
def _junction(node: exp.And | exp.Or, scope: Scope) -> Value:
    return junction(node.key.upper(), [condition(operand, scope) for operand in node.flatten(unnest=False)])


@translate_node.register
def _negation(node: exp.Not, scope: Scope) -> Value:
    return Value(f"(NOT {condition(node.this, scope)})", BOOL)


@translate_node.register
def _is(node: exp.Is, scope: Scope) -> Value:
    is_negated = bool(node.args.get("negate"))
    if isinstance(node.expression, exp.Null):
        return predicates.is_null(translate(node.this, scope), is_negated=is_negated)
    test = "IS DISTINCT FROM" if is_negated else "IS NOT DISTINCT FROM"
    return Value(f"({condition(node.this, scope)} {test} {condition(node.expression, scope)})", BOOL)


@translate_node.register
def _is_distinct(node: exp.NullSafeEQ | exp.NullSafeNEQ, scope: Scope) -> Value:
    is_same = predicates.is_same(translate(node.this, scope), translate(node.expression, scope), scope)
    return is_same if isinstance(node, exp.NullSafeEQ) else Value(f"(NOT {is_same})", BOOL)


@translate_node.register
def _between(node: exp.Between, scope: Scope) -> Value:
    require_only(node, "this", "low", "high", "symmetric")
    value, low, high = (translate(node.args[part], scope) for part in ("this", "low", "high"))
    if VOLATILE.search(value.sql) and not node.args.get("symmetric"):
        return Value("({} BETWEEN {} AND {})".format(*unified([value, low, high], scope)), BOOL)

    def is_within(start: Value, end: Value) -> Value:
        return junction("AND", [operation(">=", repeatable(value), start, scope), operation("<=", value, end, scope)])

    if node.args.get("symmetric"):
        return junction("OR", [is_within(low, high), is_within(high, low)])
    return is_within(low, high)


@translate_node.register
def _overlaps(node: exp.Overlaps, scope: Scope) -> Value:
    return predicates.overlaps(translate(node.this, scope), translate(node.expression, scope), scope)


@translate_node.register
def _in(node: exp.In, scope: Scope) -> Value:
    require_only(node, "this", "expressions", "query", "field")
    value = translate(node.this, scope)
    if query := node.args.get("query"):
        return predicates.over_query("=", "ANY", value, scope.query(query), scope)
    if collection := node.args.get("field"):
        return scope.bound(f"({value} IN {translate(collection, scope)})")
    return predicates.in_list(value, [translate(item, scope) for item in node.expressions], scope)


@translate_node.register
def _escaped_match(node: exp.Escape | exp.SimilarTo, scope: Scope) -> Value:
    match = node.this if isinstance(node, exp.Escape) else node
    escape = translate(node.expression, scope) if isinstance(node, exp.Escape) else string("\\")
    is_similar = isinstance(match, exp.SimilarTo)
    if not is_similar and not isinstance(match, exp.Like | exp.ILike):
        raise unsupported(excerpt(node))
    pattern = with_escape(resolved(translate(match.expression, scope), scope), escape, is_similar=is_similar)
    result = operation("~" if is_similar else _BINARY[type(match)], translate(match.this, scope), pattern, scope)
    return Value(f"(NOT {result})", BOOL) if match.args.get("negate") else result


@translate_node.register
def _case(node: exp.Case | exp.If, scope: Scope) -> Value:
    branches = node.args.get("ifs") or [node]
    if isinstance(node, exp.Case) and node.this:
        subject = repeatable(resolved(translate(node.this, scope), scope))
        tests = [operation("=", subject, translate(branch.this, scope), scope) for branch in branches]
    else:
        tests = [condition(branch.this, scope) for branch in branches]
    default = translate(node.args.get("default") or node.args.get("false") or exp.Null(), scope)
    default, *results = unified([default, *(translate(branch.args["true"], scope) for branch in branches)], scope)
    whens = [f"WHEN {test} THEN" for test in tests]

    def choice(branches: Sequence[str]) -> str:
        return f"(CASE {' '.join(map('{} {}'.format, [*whens, 'ELSE'], branches))} END)"

    return predicates.one_of([*results, default], choice)


@translate_node.register
def _cast(node: exp.Cast, scope: Scope) -> Value:
    require_only(node, "this", "to", "safe")
    if isinstance(node, exp.TryCast):
        kind = "DECIMAL(38,10)" if node.to.sql() == "DECIMAL" else node.to.sql("duckdb", comments=False)
        return scope.bound(f"TRY_CAST({translate(node.this, scope)} AS {kind})")
    if isinstance(array := node.this.unnest(), exp.Array) and type_name(node.to).endswith("[]"):
        element = node.to.expressions[0]
        items = [cast_to(translate(item, scope), element, scope) for item in array.expressions]
        return array_of(items, scope) if items else typed("[]", cast_to(NULL, element, scope).type.array())
    return cast_to(translate(node.this, scope), node.to, scope)


@translate_node.register
def _interval(node: exp.Interval, scope: Scope) -> Value:
    """Translate an interval with its unit after the quotes, such as `INTERVAL '3' DAY`."""
    unit = node.args.get("unit")
    if not isinstance(unit, exp.Var) or (node.this.is_string and not re.fullmatch(r"[+-]?\d+", node.name)):
        raise unsupported("this form of interval", "write the units inside the quotes")
    if node.this.is_string:
        return scope.context.cast(string(f"{node.name} {unit.name}"), INTERVAL)
    return operation("*", scope.context.cast(string(f"1 {unit.name}"), INTERVAL), translate(node.this, scope), scope)


@translate_node.register
def _collation(node: exp.Collate, scope: Scope) -> Value:
    if node.expression.name not in ("C", "POSIX", "default", "ucs_basic", "C.utf8"):
        raise unsupported(f"the collation {node.expression.name}", "sort by lower(...) to ignore case")
    return translate(node.this, scope)


@translate_node.register
def _array(node: exp.Array, scope: Scope) -> Value:
    match node.expressions:
        case [exp.Comprehension() as loop]:
            require_only(loop, "this", "expression", "iterator", "condition")
            items = translate(loop.args["iterator"], scope)
            inner, variables = scope.with_variables([loop.expression.name], items)
            test = condition(loop.args.get("condition") or exp.true(), inner)
            return scope.bound(f"[{translate(loop.this, inner)} FOR {variables} IN {items} IF {test}]")
    elements = [translate(item, scope) for item in node.expressions]
    if any(item.type.element for item in elements):
        raise unsupported("an array with several dimensions", "use JSON, or DuckDB's list_value")
    return array_of(elements, scope)


@translate_node.register
def _row(node: exp.Tuple, scope: Scope) -> Value:
    return listed_row(node.expressions, scope)


@translate_node.register
def _struct(node: exp.Struct, scope: Scope) -> Value:
    if not all(isinstance(field, exp.PropertyEQ) for field in node.expressions):
        raise unsupported(excerpt(node))
    row = row_of([Column(field.name, translate(field.expression, scope)) for field in node.expressions])
    return Value(row.sql, replace(row.type, fields=()))


@translate_node.register
def _subscript(node: exp.Bracket, scope: Scope) -> Value:
    container = translate(node.this, scope)
    match node.expressions:
        case [exp.Slice() as bounds]:
            require_only(bounds, "this", "expression")
            nodes = [bounds.this or exp.Literal.number(1), bounds.expression or exp.Literal.number(_INT4_MAX)]
        case [index]:
            nodes = [index]
        case _:
            raise unsupported(excerpt(node))
    indexes = [translate(index, scope) for index in nodes]
    if len(indexes) == 1 and not isinstance(node.parent, exp.Dot):  # `lines[1].sku` is DuckDB's syntax
        if container.type.is_object:
            container = predicates.as_json(container)
        elif container.type.is_object_list and isinstance(node.this.unnest(), exp.Column | exp.Dot):
            raise unsupported("a subscript of a list of structs", "use ->, which counts from 0")
    if container.type.name in ("native", "text"):
        part = scope.bound(f"(({container})[{':'.join(map(str, indexes))}])")
        if container.fields or not container.type.fields:
            return part
        return Value(part.sql, element_type(container.type) if len(indexes) == 1 else container.type)
    if container.type.element:
        if isinstance(node.this, exp.Bracket) and node.this.find(exp.Slice):
            raise unsupported("a subscript with several dimensions", "put the slice in parentheses")
        indexes = [scope.context.cast(index, INT4) for index in indexes]
    return scope.context.call("[]" if len(indexes) == 1 else "[:]", container, *indexes)


@translate_node.register
def _subquery(node: exp.Subquery | exp.Select | exp.SetOperation, scope: Scope) -> Value:
    query = scope.query(node)
    if len(query.columns) != 1:
        raise mismatch("a subquery that is used as a value must have exactly one column")
    node.meta["column_name"] = query.columns[0].name  # saves `result_name` from translating the subquery again
    return typed(f"({query.sql})", resolved(query.columns[0].value, scope).type)


@translate_node.register
def _exists(node: exp.Exists, scope: Scope) -> Value:
    return Value(f"(EXISTS ({scope.query(node.this).sql}))", BOOL)
