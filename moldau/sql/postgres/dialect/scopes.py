"""Resolves the names in a query, and asks DuckDB for the types that the table's rules do not give."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from sqlglot import exp

from moldau.sql.postgres.dialect.context import QueryContext
from moldau.sql.postgres.dialect.errors import mismatch
from moldau.sql.postgres.dialect.model import INT8, Value, adopted, from_duckdb
from moldau.sql.tables import Origins, quoted


class Column(NamedTuple):
    """A column's name in the client's query, and its value."""

    name: str
    value: Value


class Relation(NamedTuple):
    """A translated query."""

    sql: str
    columns: list[Column]


@dataclass
class Source:
    """An item of a FROM clause.

    Attributes:
        name: Its name in the client's query.
        alias: Its quoted name in the translation, which no enclosing query uses.
        columns: Its columns.
        stub: A query without tables that has the same columns, for asking DuckDB about types.
        is_scalar: Whether it is a function whose name means its only column.
        presence: SQL that is true for its rows, and NULL where an outer join has found no row. It is a constant if
            the query does not need to know that.
        key: The columns that identify a row, if they are known.
    """

    name: str
    alias: str
    columns: list[Column]
    stub: str
    is_scalar: bool = False
    presence: str = "true"
    key: frozenset[Value] = frozenset()


@dataclass
class Binding:
    """The state that all scopes of one query share.

    Attributes:
        context: The state that rules use.
        parameters: The value of each parameter, by number.
        describe: Returns the names and DuckDB types of a query's columns.
        translate_query: Translates a subquery.
        origins: The keys and source types of the open views and captured tables.
        cte_stubs: The definitions of the query's WITH tables, with their stubs in place of their queries.
        reads_json_members: Whether the query reads a member of a JSON value with DuckDB's dot.
    """

    context: QueryContext
    parameters: Mapping[int, Value]
    describe: Callable[[str], list[tuple[str, str]]]
    translate_query: Callable[[exp.Expr, Scope], Relation]
    origins: Origins
    cte_stubs: list[str] = field(default_factory=list)
    reads_json_members: bool = False


@dataclass
class Scope:
    """The names that the expressions of one query level can use.

    `columns` is what `*` means. `aliases` has the result columns, which DuckDB lets other expressions use.
    `groups` has the value that each key of GROUP BY has in the grouped rows, by the key's SQL. It is empty if grouping
    changes the SQL of no key.
    """

    binding: Binding
    outer: Scope | None = None
    sources: list[Source] = field(default_factory=list)
    columns: list[Column] = field(default_factory=list)
    aliases: list[Column] = field(default_factory=list)
    ctes: dict[str, Relation] = field(default_factory=dict)
    windows: dict[str, exp.Expr] = field(default_factory=dict)
    groups: dict[str, Value] = field(default_factory=dict)

    @property
    def context(self) -> QueryContext:
        return self.binding.context

    def inner(self) -> Scope:
        """Return an empty scope inside this one."""
        return Scope(self.binding, self)

    def with_variables(self, names: Sequence[str], items: Value, *, is_reduction: bool = False) -> tuple[Scope, str]:
        """Return the scope of a DuckDB lambda over a list, and the SQL of its variables."""
        element = from_duckdb(items.type.duckdb.rpartition("[")[0])
        inner = self.inner()
        depth = len(list(self.levels()))
        for index, name in enumerate(names):
            kind = element if index == 0 or is_reduction else INT8
            variable = f"pg_variable_{depth}_{index}"
            inner.columns.append(Column(name, Value(variable, kind)))
            inner.sources.append(
                Source("", f"{variable}_stub", inner.columns[-1:], f"SELECT NULL::{kind.duckdb} AS {variable}")
            )
        return inner, ", ".join(column.value.sql for column in inner.columns)

    def levels(self) -> Iterator[Scope]:
        """Yield this scope, and then the enclosing scopes."""
        yield self
        if self.outer:
            yield from self.outer.levels()

    def query(self, node: exp.Expr) -> Relation:
        """Translate a query that may use this scope's names."""
        return self.binding.translate_query(node, self)

    def source(self, name: str) -> Source | None:
        """Return the innermost FROM item with a name. Case matters only if it decides between two items."""
        sources = [source for level in self.levels() for source in level.sources if source.name.lower() == name.lower()]
        return min(sources, key=lambda source: source.name != name, default=None)

    def column(self, name: str) -> Column | None:
        """Return the innermost column with a name. Case matters only if it decides between two columns."""
        for level in self.levels():
            if any(column.name == name for column in level.columns):
                return find_column(level.columns, name)
        return next(filter(None, (find_column(level.columns, name) for level in self.levels())), None)

    def grouped(self, value: Value) -> Value:
        """Return the value that an expression has in the grouped rows. Only a key of GROUP BY changes."""
        return self.groups.get(value.sql, value)

    def ungrouped(self) -> Scope:
        """Return this scope as it is before its rows are grouped."""
        return replace(self, groups={})

    def new_alias(self, name: str) -> str:
        """Return a quoted name for a FROM item that hides no other item."""
        taken = {source.alias.lower() for level in self.levels() for source in level.sources}
        while quoted(name).lower() in taken:
            name += "_"
        return quoted(name)

    def bound(self, sql: str) -> Value:
        """Return an expression with the type that DuckDB gives it."""
        # Grouping by every column allows any mix of columns and aggregates.
        keys = [column.value.sql for level in self.levels() for source in level.sources for column in source.columns]
        keys += [source.presence for source in self.sources if source.presence != "true"]
        columns = self.describe(sql, f" GROUP BY ({', '.join(key for key in keys if key in sql)})")
        if len(columns) != 1:
            raise mismatch("an expression must have exactly one column; select the fields by name")
        return adopted(sql, columns[0][1])

    def describe(self, select_list: str, rest: str) -> list[tuple[str, str]]:
        """Return the columns of a query over this scope's FROM items. `rest` continues its FROM clause."""
        stubs = [f"({source.stub}) AS {source.alias}" for level in self.levels() for source in level.sources]
        ctes = f"WITH {', '.join(self.binding.cte_stubs)} " if self.binding.cte_stubs else ""
        return self.binding.describe(f"{ctes}SELECT {select_list} FROM {', '.join(stubs) or '(SELECT 1)'}{rest}")


def find_column(columns: Sequence[Column], name: str) -> Column | None:
    """Return the column with a name, or else the one whose name differs only in case."""
    matches = [column for column in columns if column.name == name]
    matches = matches or [column for column in columns if column.name.lower() == name.lower()]
    if len({column.value.sql for column in matches}) > 1:
        raise mismatch(f"Ambiguous reference to column name {quoted(name)}; add the table's name")
    return matches[0] if matches else None


def distinct_names(columns: Sequence[Column]) -> list[str]:
    """Return quoted names for columns that differ in more than case, as DuckDB needs them."""
    names: dict[str, str] = {}
    for name, _ in columns:
        while name.lower() in names:
            name += f"_{len(names)}"
        names[name.lower()] = quoted(name)
    return list(names.values())


def stub_of(columns: Sequence[Column]) -> str:
    """Return a query without tables that has these columns."""
    pairs = zip(columns, distinct_names(columns), strict=True)
    return "SELECT " + ", ".join(f"CAST(NULL AS {column.value.type.duckdb}) AS {name}" for column, name in pairs)


def references(alias: str, columns: Sequence[Column]) -> list[Column]:
    """Return the columns of a subquery as an enclosing query sees them. An untyped constant stays a constant."""
    result = []
    for (name, value), sql_name in zip(columns, distinct_names(columns), strict=True):
        is_untyped = value.type.name == "unknown" and (value.is_null or value.parameter or value.literal is not None)
        result.append(Column(name, value if is_untyped else Value(f"{alias}.{sql_name}", value.type)))
    return result


def select_list(columns: Sequence[Column]) -> str:
    """Return the SQL of a select list."""
    return ", ".join(f"{column.value} AS {name}" for column, name in zip(columns, distinct_names(columns), strict=True))
