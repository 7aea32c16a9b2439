"""The statements of a script. `start` is an index in its text."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from sqlglot import exp


class Option(NamedTuple):
    """A value of `WITH (...)` as text. `INTERVAL 5 SECONDS` is "5 SECONDS", `TRUE` is "true" and `NULL` is "none"."""

    value: str
    start: int


class ColumnDeclaration(NamedTuple):
    """`type` is its SQL text."""

    name: str
    type: str
    is_required: bool
    start: int


@dataclass(frozen=True)
class Statement:
    """Also a statement of no other kind, such as a query."""

    text: str
    start: int


@dataclass(frozen=True)
class CreateTable(Statement):
    """Without `columns`, they come from the registry. The names of options are in lower case."""

    name: str
    columns: Sequence[ColumnDeclaration]
    primary_key: Sequence[str]
    options: Mapping[str, Option]


@dataclass(frozen=True)
class CreateView(Statement):
    """`columns` rename those of the query."""

    name: str
    columns: Sequence[str]
    query: Statement
    is_materialized: bool
    options: Mapping[str, Option]


@dataclass(frozen=True)
class CreateFunction(Statement):
    """`target` is MODULE:FUNCTION."""

    name: str
    target: str


@dataclass(frozen=True)
class SetTimeZone(Statement):
    zone: str


class WindowCall(NamedTuple):
    """`tumble`, `hop` or `session` in FROM.

    `source` is a table or a subquery, and `time` is None for processing time. `size` is a session's gap. Only `hop` has
    a `slide`.
    """

    kind: str
    source: exp.Expr
    time: exp.Expr | None
    size: exp.Expr
    slide: exp.Expr | None
