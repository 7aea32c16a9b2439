"""The relational operations of a query, after its names are resolved.

Expressions are sqlglot trees without subqueries, aggregates or window functions. Each `exp.Column` in them names a
field. A field's name is a lower-case identifier that is unique in its view, and `Translation.types` has its type.
Only `Aggregation`, `Lookup` and `Union` hide their input's fields. A field that nothing needs is never computed.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Literal, NamedTuple, Protocol

from duckdb.sqltypes import DuckDBPyType
from sqlglot import exp

JoinKind = Literal["inner", "left", "right", "outer", "semi", "anti"]


def field(name: str) -> exp.Column:
    return exp.column(name, quoted=True)


def fields_in(*expressions: exp.Expr | None) -> set[str]:
    return {column.name for each in expressions if each is not None for column in each.find_all(exp.Column)}


class NamedTable(Protocol):
    """What FROM can name: a declared table, a materialized view, or a stream of the Python program."""

    @property
    def columns(self) -> Mapping[str, DuckDBPyType]:
        """The columns of `SELECT *`."""

    @property
    def hidden_columns(self) -> Mapping[str, DuckDBPyType]:
        """Those that must be named, such as `_timestamp`."""


class Ordering(NamedTuple):
    value: exp.Expr
    is_descending: bool
    has_nulls_first: bool


class Call(NamedTuple):
    """An aggregate or a window function. `name` is in lower case, and `count(*)` has no arguments.

    `order` is the ORDER BY among its arguments, `frame` that of its OVER clause, and `at` the call, for errors.
    """

    name: str
    arguments: Sequence[exp.Expr]
    at: exp.Expr
    is_distinct: bool = False
    where: exp.Expr | None = None
    order: Sequence[Ordering] = ()
    ignores_nulls: bool = False
    frame: exp.WindowSpec | None = None

    @property
    def fields(self) -> set[str]:
        return fields_in(*self.arguments, self.where, *(each.value for each in self.order))


@dataclass(frozen=True, eq=False)
class Node(ABC):
    @property
    @abstractmethod
    def fields(self) -> list[str]:
        """The fields that it can provide."""


@dataclass(frozen=True, eq=False)
class Scan(Node):
    """`columns` has the source's column for each field."""

    source: NamedTable
    columns: Mapping[str, str]

    @property
    def fields(self) -> list[str]:
        return list(self.columns)


@dataclass(frozen=True, eq=False)
class Computation(Node):
    input: Node
    values: Mapping[str, exp.Expr]

    @property
    def fields(self) -> list[str]:
        return [*self.input.fields, *self.values]


@dataclass(frozen=True, eq=False)
class Filter(Node):
    input: Node
    condition: exp.Expr

    @property
    def fields(self) -> list[str]:
        return self.input.fields


@dataclass(frozen=True, eq=False)
class Lookup(Node):
    """A subquery's rows, of which each value of the fields `key` has at most one. `names` renames the input's fields.

    If only the input's own key can show that, `unproven` is the subquery, for the error.
    """

    input: Node
    names: Mapping[str, str]
    key: Sequence[str]
    unproven: exp.Expr | None

    @property
    def fields(self) -> list[str]:
        return list(self.names.values())


@dataclass(frozen=True, eq=False)
class Unnest(Node):
    """A row for each item of the list `items`, which is in the field `item`."""

    input: Node
    items: exp.Expr
    item: str

    @property
    def fields(self) -> list[str]:
        return [*self.input.fields, self.item]


@dataclass(frozen=True, eq=False)
class TimeWindows(Node):
    """Adds the fields `start` and `end`; see `WindowCall`. Filters and computations without them come before it."""

    input: Node
    kind: str
    time: exp.Expr | None
    size: exp.Expr
    slide: exp.Expr | None
    start: str
    end: str
    at: exp.Expr

    @property
    def fields(self) -> list[str]:
        return [*self.input.fields, self.start, self.end]


@dataclass(frozen=True, eq=False)
class Aggregation(Node):
    """A group that is a plain field keeps its name. Either mapping may be empty."""

    input: Node
    groups: Mapping[str, exp.Expr]
    calls: Mapping[str, Call]
    at: exp.Expr

    @property
    def fields(self) -> list[str]:
        return [*self.groups, *self.calls]


@dataclass(frozen=True, eq=False)
class Join(Node):
    """A pair must meet all `conditions`. Those that can filter one side beforehand have been moved there."""

    left: Node
    right: Node
    kind: JoinKind
    conditions: Sequence[exp.Expr]
    at: exp.Expr
    is_asof: bool = False

    @property
    def fields(self) -> list[str]:
        return self.left.fields if self.kind in ("semi", "anti") else [*self.left.fields, *self.right.fields]


@dataclass(frozen=True, eq=False)
class Over(Node):
    """Window functions with one partitioning and order.

    `limit` is the field of a `row_number`, `rank` or `dense_rank` and a maximum: rows beyond it must be left out.
    """

    input: Node
    partition: Sequence[exp.Expr]
    order: Sequence[Ordering]
    calls: Mapping[str, Call]
    at: exp.Expr
    limit: tuple[str, int] | None = None

    @property
    def fields(self) -> list[str]:
        return [*self.input.fields, *self.calls]


@dataclass(frozen=True, eq=False)
class Union(Node):
    """UNION ALL. `values` has each field's expression for each input, already of the field's type."""

    inputs: Sequence[Node]
    values: Mapping[str, Sequence[exp.Expr]]

    @property
    def fields(self) -> list[str]:
        return list(self.values)
