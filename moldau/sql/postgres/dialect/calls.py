"""Translates function calls, including aggregates, window functions and the functions with a syntax of their own."""

from __future__ import annotations

from dataclasses import replace

from sqlglot import exp

from moldau.sql.postgres.dialect.context import unchanged
from moldau.sql.postgres.dialect.errors import mismatch, unsupported
from moldau.sql.postgres.dialect.expressions import condition, listed_row, number, resolved, translate, translate_node
from moldau.sql.postgres.dialect.groups import is_aggregate
from moldau.sql.postgres.dialect.model import (
    DATE,
    FLOAT4,
    FLOAT8,
    INT4,
    INTERVAL,
    NAME,
    TIME,
    TIMESTAMP,
    TIMESTAMPTZ,
    TYPES,
    UNKNOWN,
    Type,
    Value,
    element_type,
    string,
    typed,
)
from moldau.sql.postgres.dialect.names import KEYWORD_FUNCTIONS, trim_function
from moldau.sql.postgres.dialect.overloads import choose
from moldau.sql.postgres.dialect.parsing import LAMBDA, excerpt, require_only
from moldau.sql.postgres.dialect.predicates import as_json, comparable, one_of, operation, repeatable, unified
from moldau.sql.postgres.dialect.rules.rejected import REJECTED, advice_for
from moldau.sql.postgres.dialect.scopes import Scope
from moldau.sql.postgres.dialect.source_types import group_key, has_sort_key, sort_key
from moldau.sql.postgres.dialect.table import RULES, VOLATILE, Call
from moldau.sql.postgres.dialect.type_names import rounded_time
from moldau.sql.postgres.dialect.windows import order_by, over
from moldau.sql.tables import quoted

_CLOCKS = {"current_date": DATE, "current_timestamp": TIMESTAMPTZ, "localtimestamp": TIMESTAMP, "localtime": TIME}
_INTERVAL_PARAMETERS = ("years", "months", "weeks", "days", "hours", "mins", "secs")
_RANKS = ("rank", "dense_rank", "percent_rank", "cume_dist")
_SYNTAX = Type("native", "")  # the type of a lambda or a named argument, which only DuckDB's functions accept


def read_call(node: exp.Expr, scope: Scope) -> Call:
    """Translate the arguments and clauses of a call."""
    suffix = ""
    order = ""
    sorted_nodes = []
    if isinstance(node, exp.Window):
        suffix = over(node, scope)
        node = node.this
    elif scope.groups and is_aggregate(node):
        scope = scope.ungrouped()
    if isinstance(node, exp.Filter):
        suffix = f" FILTER (WHERE {condition(node.expression.this, scope)}){suffix}"
        node = node.this
    if isinstance(node, exp.WithinGroup):
        order = order_by(node.expression, scope)
        sorted_nodes = [term.this for term in node.expression.expressions]
        node = node.this
    if not isinstance(node, exp.Anonymous) or not node.name.isidentifier():
        raise unsupported(excerpt(node))
    nodes = list(node.expressions)
    if nodes and isinstance(nodes[-1], exp.Order):
        order = order_by(nodes[-1], scope)
        nodes[-1] = nodes[-1].this
    if nodes and isinstance(nodes[-1], exp.IgnoreNulls):
        order += " IGNORE NULLS"
        nodes[-1] = nodes[-1].this
    if is_distinct := bool(nodes) and isinstance(nodes[0], exp.Distinct):
        nodes[:1] = nodes[0].expressions
    name = node.name.lower()
    if name.startswith("enum_"):  # its argument would fail first, because it names a type that is not known here
        _reject_unverified(name)
    if sorted_nodes and name in _RANKS:
        raise unsupported(f"{name} with WITHIN GROUP", "count the preceding rows with count(*) FILTER (WHERE ...)")
    arguments = _arguments(name, nodes + sorted_nodes, scope)
    if is_distinct:
        arguments = list(map(comparable, arguments))
    if name == "grouping" or (is_distinct and name == "count"):
        arguments = [replace(argument, sql=group_key(argument)) for argument in arguments]
    return Call(name, tuple(arguments), scope.context, is_distinct, order, suffix)


def has_rule(call: Call) -> bool:
    """Return whether the table decides about a call, or else DuckDB does. Reject a function that is not verified."""
    _reject_unverified(call.name)
    types = [argument.type for argument in call.arguments]
    if call.name in ("round", "trunc") and len(types) == 2 and types[0] in (FLOAT4, FLOAT8):
        return False  # PostgreSQL lacks this signature, but a topic's numbers are often inferred as floats
    if any(kind.name == "native" for kind in types):
        return choose(call.name, types) is not None
    return call.name in RULES


def _reject_unverified(name: str) -> None:
    """Reject a function of PostgreSQL that has no rule."""
    if name in REJECTED and name not in RULES:
        raise unsupported(f"the function {name}", advice_for(name))


def _arguments(name: str, nodes: list[exp.Expr], scope: Scope) -> list[Value]:
    if name == "count" and len(nodes) == 1 and isinstance(nodes[0], exp.Star):
        return []
    if name == "make_interval":
        return _interval_arguments(nodes, scope)
    arguments: list[Value] = []
    for node in nodes:
        if not isinstance(node, exp.Kwarg | exp.PropertyEQ):
            value = translate(node, scope)
            reads_json = name.startswith("jsonb_") and name in RULES and not arguments and not value.type.fields
            arguments.append(as_json(value) if reads_json else value)
        elif name in RULES and name != "unnest":
            raise unsupported(f"a named argument of {name}", "pass the arguments by position")
        elif node.name.startswith(LAMBDA) and arguments:
            inner, variables = scope.with_variables(node.name.split()[1:], arguments[0], is_reduction="reduce" in name)
            arguments.append(Value(f"lambda {variables}: {translate(node.expression, inner)}", _SYNTAX))
        else:
            arguments.append(Value(f"{quoted(node.name)} := {translate(node.expression, scope)}", _SYNTAX))
    return arguments


def _interval_arguments(nodes: list[exp.Expr], scope: Scope) -> list[Value]:
    """Return all arguments of `make_interval`, which may be named or left out."""
    arguments = dict.fromkeys(_INTERVAL_PARAMETERS, number("0", scope))
    for index, node in enumerate(nodes):
        if isinstance(node, exp.Kwarg | exp.PropertyEQ):
            arguments[node.name.lower()] = translate(node.expression, scope)
        else:
            arguments[dict(enumerate(_INTERVAL_PARAMETERS)).get(index, "")] = translate(node, scope)
    return list(arguments.values())


@translate_node.register
def _call(node: exp.Anonymous | exp.Window | exp.Filter | exp.WithinGroup, scope: Scope) -> Value:
    if isinstance(node, exp.Anonymous) and node.name.lower() == "array" and len(node.expressions) == 1:
        return _array_of_query(node.expressions[0], scope)
    if isinstance(node, exp.Anonymous) and node.name.lower() == "row" and node.expressions:
        return listed_row(node.expressions, scope)
    call = read_call(node, scope)
    if isinstance(node, exp.Anonymous) and (value := _construct(call, scope)):
        return value
    if call.name == "unnest" and len(call.arguments) == 1 and call.arguments[0].type.fields:
        return Value(scope.bound(unchanged(call)).sql, element_type(call.arguments[0].type))
    if not has_rule(call):
        return scope.bound(unchanged(call))
    value, rule = scope.context.apply(call)
    if call.suffix not in value.sql:
        raise mismatch(f"{call.name} is not an aggregate or window function")
    if not rule.result.startswith("setof "):
        return value
    if len(rule.columns) > 1:
        raise unsupported(f"{call.name} in a select list", "call it in FROM")
    return Value(f"unnest({value})", element_type(value.type))


def _construct(call: Call, scope: Scope) -> Value | None:
    """Translate what is written like a call, but is part of PostgreSQL's grammar. Return None for a real call."""
    match call.name, call.arguments:
        case "coalesce", [_, *_]:
            return one_of(unified(call.arguments, scope), lambda branches: f"coalesce({', '.join(branches)})")
        case "greatest" | "least", [_, *_]:
            return _extreme(call.name, unified(call.arguments, scope))
        case "nullif", [left, right]:
            return _nullif(left, right, scope)
        case "array_to_json", [array] if array.type.fields:
            return scope.context.call("to_json", array)
        case "grouping", _:
            return typed(call.aggregate("grouping", *call.arguments), INT4)
        case "current_timestamp" | "localtimestamp", [Value(literal=str(digits))] if digits.isdecimal():
            return rounded_time(_clock(call.name, scope), int(digits))
        case name, [value] if name in TYPES:
            return scope.context.cast(value, TYPES[name])
    return None


def _extreme(name: str, values: list[Value]) -> Value:
    """Translate greatest or least. Of equal numerics, PostgreSQL prints the first."""
    kind = comparable(values[0]).type
    if kind == INTERVAL or has_sort_key(kind):
        return _extreme_by_key(values, ">" if name == "greatest" else "<")
    sql = f"{name}({', '.join(map(str, values))})"
    if VOLATILE.search(sql) or not all(value.text for value in values):
        return Value(sql, kind)
    whens = " ".join(f"WHEN {value} THEN {value.text}" for value in values)
    return Value(sql, kind, text=f"(CASE {sql} {whens} END)")


def _extreme_by_key(values: list[Value], operator: str) -> Value:
    """Translate greatest or least by comparing sort keys. In DuckDB's functions, 1 month would exceed 45 days."""
    kind = values[0].type
    is_better = f"{sort_key(Value('pg_next', kind))} {operator} {sort_key(Value('pg_best', kind))}"
    choice = f"if(pg_best IS NULL OR {is_better}, pg_next, pg_best)"
    return Value(f"list_reduce([{', '.join(map(str, values))}], lambda pg_best, pg_next: {choice})", kind)


def _nullif(left: Value, right: Value, scope: Scope) -> Value:
    """Translate NULLIF, whose result has the type that `=` gives its left operand."""
    is_equal = operation("=", repeatable(left), right, scope)
    rule = choose("=", [left.type, right.type])
    if rule and rule.parameters[0] in TYPES:
        left = scope.context.cast(left, TYPES[rule.parameters[0]])
    elif left.type == UNKNOWN:
        left = scope.context.cast(left, right.type)
    return one_of([left], lambda branches: f"(CASE WHEN {is_equal} THEN NULL ELSE {branches[0]} END)")


def _array_of_query(node: exp.Expr, scope: Scope) -> Value:
    query = scope.query(node)
    kind = resolved(query.columns[0].value, scope).type
    if kind.element:
        raise unsupported("an array with several dimensions", "use json_agg")
    return typed(f"ARRAY({query.sql})", kind.array())


def _clock(name: str, scope: Scope) -> Value:
    return scope.context.cast(scope.context.call("now"), _CLOCKS[name])


def _keyword_function(node: exp.Expr, scope: Scope) -> Value:
    require_only(node)
    name = KEYWORD_FUNCTIONS[type(node)]
    return _clock(name, scope) if name in _CLOCKS else Value(f"{quoted(name)}()", NAME)


for _node_class in KEYWORD_FUNCTIONS:
    translate_node.register(_node_class, _keyword_function)


@translate_node.register
def _json_object(node: exp.JSONObject, scope: Scope) -> Value:
    """Translate `JSON_OBJECT(key VALUE value, ... RETURNING type)`."""
    require_only(node, "expressions", "return_type")
    returned = node.args.get("return_type")
    kind = excerpt(returned).lower() if returned else "json"
    parts = [part for pair in node.expressions for part in (pair.args.get("this"), pair.expression)]
    if kind not in ("json", "jsonb") or not all(parts):
        raise unsupported("this form of JSON_OBJECT", "use jsonb_build_object")
    return scope.context.call(f"{kind}_build_object", *(translate(part, scope) for part in parts))


@translate_node.register
def _extract(node: exp.Extract, scope: Scope) -> Value:
    field = string(node.name) if isinstance(node.this, exp.Var) else translate(node.this, scope)
    return scope.context.call("extract", field, translate(node.expression, scope))


@translate_node.register
def _call_with_keywords(
    node: exp.AtTimeZone | exp.Substring | exp.StrPosition | exp.Overlay | exp.Trim, scope: Scope
) -> Value:
    name, *parts = {
        "attimezone": ("timezone", "zone", "this"),
        "substring": ("substring", "this", "start", "length"),
        "strposition": ("position", "this", "substr"),
        "overlay": ("overlay", "this", "expression", "from_", "for_"),
        "trim": (trim_function(node), "this", "expression"),
    }[node.key]
    return scope.context.call(name, *(translate(node.args[part], scope) for part in parts if node.args.get(part)))
