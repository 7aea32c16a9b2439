"""Lists the places where DuckDB's dialect always describes a parameter by its type, such as `day > $1`.

Do not add places. Drivers such as asyncpg accept only values of the described type, so existing programs pass strings
everywhere else. The module `inference` covers more places, for the queries that cannot run with strings.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

import duckdb

from moldau.sql.syntax import Node, call, parse, unparse, walk


def type_probes(engine: duckdb.DuckDBPyConnection, text: str, numbers: Collection[int]) -> dict[int, str]:
    """Return a query for each of these parameters, if possible. Its only column has the parameter's type."""
    tree = parse(engine, text)
    template = parse(engine, "SELECT 1 LIMIT 0")
    names = set(map(str, numbers))
    probes = {}
    for query in (node for node in walk(tree) if "cte_map" in node):
        scope = {
            "from_table": query.get("from_table", template["from_table"]),
            "cte_map": query["cte_map"] if query["cte_map"]["map"] else tree["cte_map"],
        }
        for operands, model in _typed_operands(query):
            for name in names.intersection(operand.get("identifier") for operand in operands if operand):
                probes[int(name)] = unparse(engine, {**template, **scope, "select_list": [model]})
    return probes


def _typed_operands(query: Node) -> Iterator[tuple[list[Node], Node]]:
    """Yield (operands, expression) pairs. A parameter among the operands should get the type of the expression."""
    for node in walk(query, into_subqueries=False):
        match node:
            case {"class": "CAST", "child": operand}:
                yield [operand], node
            case {"function_name": "+" | "-" | "*" | "/" | "//" | "%", "arguments": [left, right]}:
                # In arithmetic, a parameter gets the other operand's type only if that is a number. Wrapping the other
                # operand in abs() ensures this, because abs() rejects dates and intervals.
                yield [left["expression"]], call("abs", right["expression"])
                yield [right["expression"]], call("abs", left["expression"])
            case {"function_name": "@>" | "<@" | "&&", "arguments": [left, right]}:
                yield [left["expression"]], right["expression"]
                yield [right["expression"]], left["expression"]
            case {"class": "COMPARISON", "left": left, "right": right}:
                yield [left], right
                yield [right], left
            case {"class": "BETWEEN", "input": value, "lower": lower, "upper": upper}:
                yield [lower, upper], value
            case {"type": "COMPARE_IN" | "COMPARE_NOT_IN" | "OPERATOR_COALESCE", "children": [value, *others]}:
                yield others, value
            case {
                "subquery_type": "ANY",
                "subquery": {"node": {"select_list": [{"function_name": "unnest"} as items]}},
            }:
                yield [argument["expression"] for argument in items["arguments"]], call("list_value", node["child"])
            case {"type": "LIMIT_MODIFIER", "limit": limit, "offset": offset}:
                yield [limit, offset], call("count_star")
