"""Splits a text into statements, with DuckDB's tokenizer and parser."""

from __future__ import annotations

import re
from typing import NamedTuple

import duckdb

from moldau.sql.errors import QueryError

_COMMENT = re.compile(r"(?s)--[^\n]*|/\*.*?\*/")
_QUERY = re.compile(r"(?i)\s*(EXPLAIN\s+(ANALY[SZ]E\s+)?)?[\s(]*(SELECT|FROM|WITH|PIVOT|UNPIVOT)\b")
_SHOW_TABLES = re.compile(r"(?i)\s*SHOW\s+(ALL\s+)?(TABLES|TOPICS)[\s;]*")


class Statement(NamedTuple):
    """One SQL statement. `kind` is the name of DuckDB's statement type."""

    text: str
    kind: str
    has_parameters: bool

    @property
    def is_read_only(self) -> bool:
        if self.kind in ("EXPLAIN", "MULTI"):  # DuckDB gives any statement with a PIVOT the type MULTI
            return bool(_QUERY.match(_COMMENT.sub(" ", self.text)))
        return self.kind == "SELECT"

    @property
    def has_rows(self) -> bool:
        return self.is_read_only or self.kind in ("CALL", "EXECUTE", "EXPLAIN", "PRAGMA")

    @property
    def is_definition(self) -> bool:
        return self.kind in ("CREATE", "PREPARE")

    @property
    def lists_tables(self) -> bool:
        return bool(listed_objects(self.text))


def listed_objects(text: str) -> str:
    """Return "TABLES" or "TOPICS" for a SHOW statement that lists them, and an empty string for other statements."""
    show = _SHOW_TABLES.fullmatch(_COMMENT.sub(" ", text))
    return show[2].upper() if show else ""


def parse_statements(engine: duckdb.DuckDBPyConnection, text: str) -> list[Statement]:
    """Split SQL into statements that keep their line numbers. Raise QueryError for BEGIN or COMMIT."""
    data = text.encode(errors="replace")
    ends = [start for start, _ in duckdb.tokenize(text) if data[start : start + 1] == b";"]
    statements = []
    for previous, end in zip([-1, *ends], [*ends, len(data)], strict=True):
        part = "\n" * data.count(b"\n", 0, previous + 1) + data[previous + 1 : end].decode()
        parsed = engine.extract_statements(part)
        kinds = [statement.type.name for statement in parsed]
        if kinds == ["TRANSACTION"]:
            raise QueryError("transactions are not supported; all statements of one call already see the same records")
        if kinds:
            statements.append(Statement(part, " ".join(kinds), any(statement.named_parameters for statement in parsed)))
    return statements
