"""Rewrites a statement over a view, so that it compares and sorts JSON by value.

This module finds the statement's expressions and their scopes. `json_operands` has the rules for one expression.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from copy import deepcopy
from itertools import accumulate
from typing import Any

import duckdb

from moldau.sql.run import QueryRun
from moldau.sql.syntax import Node, call, parse, unparse
from moldau.sql.views.json_operands import MACROS, JsonOperands, needs_real_type
from moldau.sql.views.scopes import Describer, Scope, column_reference, derived_table
from moldau.sql.views.text_times import TIME_MACROS

_QUERY_START = re.compile(rb"(?i)(\(\s*)*(SELECT|WITH|FROM)\b")
_DEPTH_CHANGES = {b"(": 1, b")": -1}
_KEEPS_JSON_TEXT = re.compile(r"(?i)\b(CREATE\s+(\w+\s+){0,3}TABLE|PIVOT)\b")
_JSON_TEXT_WARNING = (
    "in a created table and in PIVOT, a view's JSON is compared and sorted as JSON text, with its quotes; "
    "read members with ->> and cast numbers, or use --infer-view-types"
)


def warn_of_json_text(run: QueryRun, text: str) -> None:
    """Warn if a statement passes JSON to a place that `with_json_values` cannot rewrite."""
    if _KEEPS_JSON_TEXT.search(text):
        run.warn(_JSON_TEXT_WARNING)


def with_json_values(run: QueryRun, text: str, parameters: Any) -> str:
    """Return a statement in which JSON operands are converted to their values. Its tables must be registered.

    An invalid query is left unchanged, so that DuckDB's error quotes the user's own text.
    """
    pairs = parameters.items() if isinstance(parameters, Mapping) else enumerate(parameters or (), 1)
    describer = Describer(run.engine, {str(name).lower(): value for name, value in pairs})
    run.engine.execute(MACROS + TIME_MACROS)
    statement = text.encode()
    for start, end, query in reversed(list(_queries(run.engine, statement))):
        if describer.columns(query):
            original = unparse(run.engine, query)
            _rewrite_query(query, Scope(describer, {}), run.warn)
            if (rewritten := unparse(run.engine, query)) != original:
                if not describer.columns(query):
                    raise needs_real_type("this query")
                statement = statement[:start] + f" {rewritten}".encode() + statement[end:]
    return statement.decode()


def _queries(engine: duckdb.DuckDBPyConnection, statement: bytes) -> Iterator[tuple[int, int, Node]]:
    """Yield the start, end and tree of each outermost query. DuckDB has no tree for statements such as COPY."""
    starts = [start for start, _ in duckdb.tokenize(statement.decode())]
    changes_rows = statement[starts[0] :].upper().startswith((b"DELETE", b"UPDATE"))  # their FROM starts no query
    parsed_until = 0
    for index, start in enumerate(starts):
        keyword = _QUERY_START.match(statement, start)
        if start < parsed_until or not keyword or (index and keyword[1]):
            continue
        depths = accumulate(_DEPTH_CHANGES.get(statement[at : at + 1], 0) for at in starts[index:])
        end = next((at for at, depth in zip(starts[index:], depths, strict=True) if depth < 0), len(statement))
        if not (changes_rows and end == len(statement)) and (query := parse(engine, statement[start:end].decode())):
            parsed_until = end
            yield start, end, query


def _rewrite_query(query: Node, scope: Scope, warn: Callable[[str], None]) -> None:
    """Rewrite a query and its subqueries in place. Its columns keep their names."""
    names = [name for name, _ in scope.columns(query)]
    for definition in query["cte_map"]["map"]:
        _rewrite(definition, JsonOperands(scope, {}, warn))
        scope = scope.inner(cte_map={"map": [definition]})
    items = query.get("select_list", [])
    table = query.get("from_table") or derived_table({**query, "modifiers": []})
    aliases = {item["alias"].lower(): item for item in items if item["alias"]}
    operands = JsonOperands(scope.inner(from_table=table), aliases, warn)
    _rewrite(query.get("from_table"), operands)
    engine = scope.describer.engine
    for item in items:
        alone = scope.describer.select(select_list=[item])
        original = unparse(engine, alone)
        _rewrite(item, operands)
        if not item["alias"] and item["class"] != "STAR" and unparse(engine, alone) != original:
            item["alias"] = original.removeprefix("SELECT ")
    for modifier in query["modifiers"]:
        if "orders" in modifier:
            modifier["orders"] = list(_explicit_orders(modifier["orders"], _outputs(names, items), operands))
            if query.get("aggregate_handling") == "FORCE_AGGREGATES":
                _aggregate_orders(modifier["orders"], operands)
    _rewrite([part for key, part in query.items() if key not in ("cte_map", "from_table", "select_list")], operands)


def _rewrite(part: Any, operands: JsonOperands) -> None:
    """Rewrite the expressions in any part of a tree, from the inside out."""
    if isinstance(part, list):
        for child in part:
            _rewrite(child, operands)
    elif isinstance(part, dict):
        if "cte_map" in part:
            _rewrite_query(part, operands.scope, operands.warn)
        elif not operands.expects_json_text(part):
            for child in part.values():
                _rewrite(child, operands)
            operands.convert(part)


def _aggregate_orders(orders: list[Node], operands: JsonOperands) -> None:
    """Turn grouped JSON terms into aggregates, because GROUP BY ALL allows no sorting by a function of a group."""
    for order in orders:
        aggregate = call("any_value", order["expression"])
        if operands.is_value(order["expression"]) and operands.is_value(aggregate):
            order["expression"] = aggregate


def _outputs(names: list[str], items: list[Node]) -> list[Node]:
    """Return the expression of each column of a query, given the columns' names and the SELECT list."""
    if len(names) != len(items) or any(item["class"] == "STAR" for item in items):
        aliased = {item["alias"]: item for item in items}
        return [aliased.get(name) or column_reference(name) for name in names]
    return items


def _explicit_orders(orders: list[Node], outputs: list[Node], operands: JsonOperands) -> Iterator[Node]:
    """Yield the terms of ORDER BY. A term that means a result column becomes its expression if JSON, or its number."""
    aliases = [item.get("alias", "").lower() for item in outputs]
    for order in orders:
        match order["expression"]:
            case {"class": "STAR", "expr": None} if any(operands.is_value(item) for item in outputs):
                numbers = list(range(1, len(outputs) + 1))
            case {"literal": {"kind": "INTEGER", "text": digits}} if outputs:
                numbers = [int(digits)]
            case {"column_names": [name]} if aliases.count(name.lower()) == 1:
                numbers = [aliases.index(name.lower()) + 1]
            case _:
                yield order
                continue
        for number in numbers:
            item = outputs[number - 1]
            if not operands.is_value(item):
                item = {
                    "class": "CONSTANT",
                    "type": "VALUE_CONSTANT",
                    "literal": {"kind": "INTEGER", "text": str(number)},
                }
            yield {**order, "expression": {**deepcopy(item), "alias": ""}}
