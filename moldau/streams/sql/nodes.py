"""Defines the nodes of a query plan: the relational operations of a query whose names are resolved.

Expressions are sqlglot trees without subqueries, aggregates or window functions. Each `exp.Column` in them names a
field. A field's name is a lower-case identifier that is unique in its view, and `Translation.types` has its type. A
node passes its input's fields on, except for `Aggregation`, `Lookup` and `Union`. Unused fields are never computed.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Literal, NamedTuple

from sqlglot import exp

from moldau.streams.sql.relations import Relation

JoinKind = Literal["inner", "left", "right", "outer", "semi", "anti"]


def field(name: str) -> exp.Column:
    return exp.column(name, quoted=True)


def fields_in(*expressions: exp.Expr | None) -> set[str]:
    return {column.name for value in expressions if value is not None for column in value.find_all(exp.Column)}


class Ordering(NamedTuple):
    value: exp.Expr
    is_descending: bool
    has_nulls_first: bool


class Call(NamedTuple):
    """An aggregate or a window function. `name` is in lower case, and `count(*)` has no arguments.

    `order` is the ORDER BY inside its parentheses, and `frame` is the frame of its OVER clause. `at` is the parsed
    call, for error messages.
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
        return fields_in(*self.arguments, self.where, *(term.value for term in self.order))


@dataclass(frozen=True, eq=False)
class Node(ABC):
    @property
    @abstractmethod
    def fields(self) -> list[str]:
        """The names of the fields that this node can provide."""


@dataclass(frozen=True, eq=False)
class Scan(Node):
    """Reads rows with the function `read`, which works like `Source.read`. `columns` maps each field to a column."""

    read: Callable[..., Relation]
    columns: Mapping[str, str]
    source: object = None  # the table that FROM names, if the scan reads that table's current rows

    @property
    def fields(self) -> list[str]:
        return list(self.columns)


@dataclass(frozen=True, eq=False)
class Values(Node):
    """Provides `count` constant rows. `lists` maps each field to a SQL list with the field's value in each row.

    The field `number` counts the rows from 1. `key` holds the fields that identify a row.
    """

    lists: Mapping[str, exp.Expr]
    count: int
    number: str
    key: tuple[str, ...]
    at: exp.Expr

    @property
    def fields(self) -> list[str]:
        return list(self.lists)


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
    """Provides a subquery's rows for a join. There is at most one row per key.

    `key` holds the key fields. `names` maps the input's fields to their new names.

    If the keys are known to be unique, `unproven` is None. Otherwise, uniqueness is checked against the input's own key
    when the steps are built. `unproven` then holds the parsed subquery, for the error message.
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
    """Emits one row for each item of the list `items`, with the item in the field `item`."""

    input: Node
    items: exp.Expr
    item: str

    @property
    def fields(self) -> list[str]:
        return [*self.input.fields, self.item]


@dataclass(frozen=True, eq=False)
class TimeWindows(Node):
    """Adds the bounds of each row's time windows as the fields `start` and `end`; see `WindowCall`.

    Filters and computations that do not use the bounds are placed before this node.
    """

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
    """Groups rows by `groups`, and computes the aggregates in `calls`. Either mapping may be empty.

    A group key that is a plain field keeps its name.
    """

    input: Node
    groups: Mapping[str, exp.Expr]
    calls: Mapping[str, Call]
    at: exp.Expr

    @property
    def fields(self) -> list[str]:
        return [*self.groups, *self.calls]


@dataclass(frozen=True, eq=False)
class GroupingSets(Node):
    """Computes an aggregation once for each set of group keys in `sets`. Keys outside a row's set are NULL.

    The field `number` says which set a row belongs to, counted from 1.
    """

    aggregation: Aggregation
    sets: Sequence[Sequence[str]]
    number: str

    @property
    def fields(self) -> list[str]:
        return [*self.aggregation.fields, self.number]


@dataclass(frozen=True, eq=False)
class Join(Node):
    """Pairs the rows of two nodes that meet all `conditions`.

    Conditions that can filter one side beforehand have already been moved to that side.
    """

    left: Node
    right: Node
    kind: JoinKind
    conditions: Sequence[exp.Expr]
    at: exp.Expr
    is_asof: bool = False
    is_lookup: bool = False  # true for FOR SYSTEM_TIME AS OF, which also sets `is_asof`

    @property
    def fields(self) -> list[str]:
        return self.left.fields if self.kind in ("semi", "anti") else [*self.left.fields, *self.right.fields]


@dataclass(frozen=True, eq=False)
class Over(Node):
    """Computes window functions that share one partitioning and order.

    `limit` is a pair: the field of a `row_number`, `rank` or `dense_rank`, and its highest allowed value. Rows with a
    higher value are dropped.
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
    """Combines the rows of its inputs, as UNION ALL does.

    `values` maps each field to one expression per input. The expressions already have the field's type.
    """

    inputs: Sequence[Node]
    values: Mapping[str, Sequence[exp.Expr]]

    @property
    def fields(self) -> list[str]:
        return list(self.values)
