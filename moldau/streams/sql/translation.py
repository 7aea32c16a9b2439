"""What the steps of one view share while they are built."""

from __future__ import annotations

import keyword
import re
import unicodedata
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from itertools import count
from typing import Protocol

from duckdb.sqltypes import DuckDBPyType
from sqlglot import exp

from moldau.streams.dsl.values.expressions import Expr, FieldExpr
from moldau.streams.sql.nodes import NamedTable, Node, field
from moldau.streams.sql.relations import Relation
from moldau.streams.sql.values.scalars import Scalars


class Source(NamedTable, Protocol):
    """The table of every `Scan`."""

    def read(self, columns: Mapping[str, str], needed: set[str], translation: Translation) -> Relation:
        """Return a relation with at least the `needed` fields. `columns` has the column of every field."""


class Translation:
    """`warnings` are reported with the places of their nodes."""

    def __init__(self, view: str, scalars: Scalars, build: Callable[[Node, set[str], Translation], Relation]) -> None:
        self.view = view
        self.scalars = scalars
        self.types: dict[str, DuckDBPyType] = {}
        self.warnings: list[tuple[str, exp.Expr]] = []
        self.texts: list[str] = []  # of its query, and of the subqueries and plain views in that
        self.step_names = [view]
        self._build = build
        self._steps: Counter[str] = Counter()

    def build(self, node: Node, needed: Iterable[str]) -> Relation:
        """Add a node's steps. The result has at least its key, and those `needed` fields that the node provides."""
        return self._build(node, set(needed).intersection(node.fields), self)

    def new_field(self, like: str, kind: DuckDBPyType) -> str:
        """Return an unused name. It is readable, because `describe` and error messages show it."""
        base = re.sub(r"[^a-z0-9]+", "_", unicodedata.normalize("NFKD", like).lower()).strip("_")[:40] or "value"
        base = base if base[0].isalpha() and not keyword.iskeyword(base) else f"field_{base}"
        names = (base if number == 1 else f"{base}_{number}" for number in count(1))
        name = next(name for name in names if name not in self.types)
        self.types[name] = kind
        return name

    def step_name(self, operation: str) -> str:
        """Return the name for a stateful step. It does not depend on other views, so they can be edited freely."""
        self._steps[operation] += 1
        number = self._steps[operation]
        self.step_names.append(f"{self.view}-{operation}" + (f"-{number}" if number > 1 else ""))
        return self.step_names[-1]

    def warn_of_growth(self, advice: str, at: exp.Expr) -> None:
        """`advice` says what is stored, and how to limit it."""
        self.warnings.append((f"the state of {self.view} grows without bound: {advice}", at))

    def type_of(self, value: exp.Expr) -> DuckDBPyType:
        return self.scalars.type_of(value, self.types)

    def compiled(self, value: exp.Expr) -> Expr:
        return self.scalars.compiled(value, self.types)

    def filtered(self, relation: Relation, condition: exp.Expr) -> Relation:
        return replace(relation, stream=relation.stream.filter(self.compiled(condition)))

    def selected(
        self, relation: Relation, kept: Iterable[str], values: Mapping[str, exp.Expr | Expr] | None = None
    ) -> Relation:
        """Return a relation with `values`, its key, and those of its fields that are in `kept`."""
        names = {*kept, *(relation.key or ())}
        given = {**{name: field(name) for name in relation.fields if name in names}, **(values or {})}
        compiled = {name: each if isinstance(each, Expr) else self.compiled(each) for name, each in given.items()}
        passed = {name: each.name for name, each in compiled.items() if type(each) is FieldExpr}
        if list(compiled) == relation.fields and all(passed.get(name) == name for name in compiled):
            return relation
        if not compiled:  # a value needs a field
            compiled = {self.new_field("row", DuckDBPyType("BOOLEAN")): self.compiled(exp.true())}
        return relation.with_fields(relation.stream.select(**compiled), passed)
