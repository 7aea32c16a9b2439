"""Adapts PostgreSQL's spellings in any query to DuckDB.

These are small edits of the text. The rest stays as the user wrote it, so that DuckDB's errors remain recognizable.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping

import duckdb

from moldau.sql.postgres.values.parameters import array_elements
from moldau.sql.syntax import Node, parse, string_literal, walk
from moldau.sql.tables import quoted

Edit = tuple[int, int, bytes]  # the start and end of a range of bytes, and its replacement

_PHRASES = {
    rb"'\\x([0-9a-f]*)'::bytea\b": rb"unhex('\1')",  # DuckDB would read only the first two digits as a byte
    rb'("?)moldau\1\.(?="?(public|pg_catalog|information_schema)"?\.)': b"",
    rb'("?)pg_catalog\1\.': b"",
    rb'("?)public\1\.(?=(\w+|"[^"]+")\.\*)': b"",
    rb'(?<!\.)("?)public\1\.': b"main.",
    rb"OPERATOR\s*\(([!~*<>=]+)\)": rb" \1 ",
    rb'COLLATE\s+("?)default\b\1': b"",
}
# DuckDB would round a numeric to three decimal places, and a float to 32 bits. It lacks jsonb and name.
_TYPES = {
    b"numeric": b"DECIMAL(38,10)",
    b"decimal": b"DECIMAL(38,10)",
    b"float": b"DOUBLE",
    b"jsonb": b"JSON",
    b"name": b"TEXT",
}
_PARAMETER = rb"\$(\d{1,5})\b"
_CALL = re.compile(rb"(\w+)\s*\(")


def respell(engine: duckdb.DuckDBPyConnection, text: str) -> str:
    """Return a query with DuckDB's names of schemas and types, and with PostgreSQL's names for its result columns."""
    data = text.encode()
    for pattern, template in _PHRASES.items():
        data = _edited(data, [(*match.span(), match.expand(template)) for match in _matches(pattern, data)])
    tree = parse(engine, data.decode())
    # The function is renamed after parsing, so that its result column keeps PostgreSQL's name.
    calls = [(*match.span(), b"json_object") for match in _matches(rb"jsonb?_build_object(?=\s*\()", data)]
    return _edited(data, [*calls, *_type_edits(tree, data), *_array_edits(tree), *_alias_edits(tree, data)]).decode()


def parameter_numbers(text: str) -> set[int]:
    """Return the numbers of the parameters that a query uses, such as 1 for `$1`."""
    return {int(match[1]) for match in _matches(_PARAMETER, text.encode())}


def with_null_parameters(text: str, types: Mapping[int, str]) -> str:
    """Replace each parameter of a query with NULL. The NULL gets a type if `types` has the parameter's number."""
    data = text.encode()
    nulls = {number: f"CAST(NULL AS {kind})".encode() for number, kind in types.items()}
    edits = [(*match.span(), nulls.get(int(match[1]), b"NULL")) for match in _matches(_PARAMETER, data)]
    return _edited(data, edits).decode()


def with_full_precision(engine: duckdb.DuckDBPyConnection, text: str) -> str:
    """Replace the parameter in `round(x, $1)` with the largest precision, because DuckDB rejects a NULL there."""
    edits = []
    for node in walk(parse(engine, text) if "$" in text else {}):
        match node:
            case {"function_name": "round" | "trunc", "arguments": [_, {"expression": {"class": "PARAMETER"} as last}]}:
                edits.append((*_span(last), b"38"))
    return _edited(text.encode(), edits).decode()


def array_operands(tree: Node) -> Iterator[Node]:
    """Yield the expressions that must be arrays: the operands of ANY, ALL, unnest, array operators and array casts."""
    for node in walk(tree):
        match node:
            case {"class": "CAST", "type_expr": {"type_name": "list"}, "child": operand}:
                yield operand
            case {"function_name": "unnest", "arguments": [{"expression": operand}]}:
                yield operand
            case {"function_name": "@>" | "<@" | "&&", "arguments": arguments}:
                yield from (argument["expression"] for argument in arguments)


def _matches(pattern: bytes, data: bytes) -> list[re.Match[bytes]]:
    """Return the matches of a pattern that start at a token, and therefore not inside a string, name or comment."""
    matches = list(re.finditer(pattern, data, re.IGNORECASE))
    starts = {start for start, _ in duckdb.tokenize(data.decode())} if matches else set()
    return [match for match in matches if match.start() in starts]


def _edited(data: bytes, edits: Iterable[Edit]) -> bytes:
    # The parser copies some nodes, such as the operand of a CASE, so the same edit can occur twice.
    for start, end, replacement in sorted(set(edits), reverse=True):
        data = data[:start] + replacement + data[end:]
    return data


def _span(node: Node) -> tuple[int, int]:
    return node["query_location"], node["query_location"] + node["query_location_length"]


def _type_edits(tree: Node, data: bytes) -> Iterator[Edit]:
    for node in walk(tree):
        if node.get("class") == "TYPE" and (replacement := _TYPES.get(data[slice(*_span(node))].lower())):
            yield *_span(node), replacement


def _array_edits(tree: Node) -> Iterator[Edit]:
    """Yield edits that turn array literals such as '{a,b}' into DuckDB's lists."""
    for node in array_operands(tree):
        if (text := node.get("literal", {}).get("text", "")).startswith("{"):
            elements = ("NULL" if element is None else string_literal(element) for element in array_elements(text))
            yield *_span(node), f"[{', '.join(elements)}]".encode()


def _alias_edits(tree: Node, data: bytes) -> Iterator[Edit]:
    """Yield edits that give the unnamed calls and casts in select lists the names that PostgreSQL gives them."""
    for select in walk(tree):
        for column in select.get("select_list", ()):
            parts = list(walk(column))
            if column["alias"] or any(part.get("class") == "STAR" for part in parts):
                continue
            if name := _column_name(column, data):
                start, end = _span(column)
                # An alias would be invalid inside parentheses, as in `SELECT (count(*))`.
                start = min(start, *(part.get("query_location", start) for part in parts))
                if not (data[:start].rstrip().endswith(b"(") and data[end:].lstrip().startswith(b")")):
                    yield end, end, f" AS {quoted(name)}".encode()


def _column_name(node: Node, data: bytes) -> str | None:
    """Return PostgreSQL's column name for a call or a cast, or None for any other expression."""
    match node:
        case {"class": "CAST", "child": {"column_names": [*_, name]}}:
            return str(name)
        case {"class": "CAST", "child": operand}:
            return _column_name(operand, data)
        case {"class": "WINDOW"} | {"class": "FUNCTION", "is_operator": False} | {"type": "OPERATOR_COALESCE"}:
            if function := _CALL.match(data[slice(*_span(node))]):
                return function[1].decode().lower()
    return None
