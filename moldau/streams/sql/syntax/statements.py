"""Defines the parsed statements of a SQL script. Each `start` is an index into the script's text."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from sqlglot import exp


class Option(NamedTuple):
    """The value of one option in `WITH (...)`, as text.

    For example, `INTERVAL 5 SECONDS` becomes "5 SECONDS", `TRUE` becomes "true", and `NULL` becomes "none".
    """

    value: str
    start: int


class ColumnDeclaration(NamedTuple):
    """A column of CREATE TABLE. `type` is the SQL text of its type, and `is_required` means NOT NULL.

    `value` is the expression of a computed column, whose `type` may be empty.
    """

    name: str
    type: str
    is_required: bool
    start: int
    value: exp.Expr | None = None


@dataclass(frozen=True)
class Statement:
    """Base class of statements. It is used directly for a statement that is not parsed yet, such as a query."""

    text: str
    start: int


@dataclass(frozen=True)
class CreateTable(Statement):
    """A CREATE TABLE statement.

    If `columns` is empty, the columns come from the schema registry. The names of the options are in lower case.
    """

    name: str
    columns: Sequence[ColumnDeclaration]
    primary_key: Sequence[str]
    options: Mapping[str, Option]


@dataclass(frozen=True)
class CreateView(Statement):
    """A CREATE VIEW statement. `columns` holds new names for the query's columns."""

    name: str
    columns: Sequence[str]
    query: Statement
    is_materialized: bool
    options: Mapping[str, Option]


@dataclass(frozen=True)
class CreateFunction(Statement):
    """A CREATE FUNCTION statement. `target` names a Python function as MODULE:FUNCTION."""

    name: str
    target: str


@dataclass(frozen=True)
class SetTimeZone(Statement):
    zone: str


class WindowCall(NamedTuple):
    """A call of `tumble`, `hop` or `session` in FROM.

    `source` is a table or a subquery, and `time` is None for processing time. For a session, `size` is the gap. Only
    `hop` has a `slide`.
    """

    kind: str
    source: exp.Expr
    time: exp.Expr | None
    size: exp.Expr
    slide: exp.Expr | None
