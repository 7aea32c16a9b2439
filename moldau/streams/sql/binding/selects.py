"""Translates the clauses of one SELECT to nodes, in the order in which SQL evaluates them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from duckdb.sqltypes import BIGINT
from sqlglot import exp

from moldau.streams.sql.binding.calls import (
    AggregateCalls,
    WindowCalls,
    first_call,
    is_aggregate,
    orderings,
    reject_calls,
)
from moldau.streams.sql.binding.from_clause import bind_from, unnested
from moldau.streams.sql.binding.grouping_sets import groupings
from moldau.streams.sql.binding.names import Names
from moldau.streams.sql.binding.placement import as_fields
from moldau.streams.sql.binding.row_order import IS_IGNORED, reject_implied_order
from moldau.streams.sql.binding.scopes import BoundQuery, QueryBinder, Scope, named
from moldau.streams.sql.binding.select_list import Item, select_items
from moldau.streams.sql.binding.subqueries import Subqueries, SubqueryUse, correlation_keys
from moldau.streams.sql.binding.trees import bare, cast, conjuncts, identity, reject_other_clauses, unsupported
from moldau.streams.sql.nodes import Aggregation, Call, Filter, Ordering, Over, field, fields_in
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.syntax.window_calls import function_name

_CLAUSES = ("with_", "expressions", "from_", "joins", "where", "group", "having", "windows", "qualify", "distinct")
_ZERO_IF_EMPTY = ("count", "approx_count_distinct", "regr_count", "entropy")


class SelectBinder:
    """Translates one SELECT. The constructor applies FROM, and `bound()` applies the other clauses."""

    def __init__(self, binder: QueryBinder, select: exp.Select, outer: Scope | None) -> None:
        """Begin to translate a SELECT: resolve its FROM clause, named windows, selected items and ordering."""
        reject_other_clauses(select, (*_CLAUSES, "order", "limit", "offset"))
        self._select = select
        self._translation = binder.translation
        node, columns = bind_from(binder, select)
        scope = Scope(columns, outer)
        self._own_fields = set(node.fields)
        self._rows = Subqueries(node, self._translation)
        self._names = Names(binder, scope, self._rows)
        for window in select.args.get("windows") or ():
            self._names.windows[window.name.lower()] = self._names.full_window(window)
        self._items = select_items(select, scope, self._names, self._translation)
        self._qualify = self._conditions("qualify")
        self._order = self._order_by()
        on = select.args["distinct"].args.get("on") if select.args.get("distinct") else None
        self._distinct_on = [self._term(term) for term in on.expressions] if on else []
        self._correlations: list[exp.Expr] = []
        self._is_single = False
        self._when_empty: exp.Expr | None = None

    def bound(self) -> BoundQuery:
        """Apply the clauses from WHERE to LIMIT, and return the translated query."""
        self._rewrite(lambda value, _: self._uncorrelated(value))
        self._where()
        self._group()
        self._rewrite(lambda value, _: self._rows.joined(value))
        if any(value.find(exp.Window) for value in self._values()):
            windows = WindowCalls(self._translation, self._keys())
            self._rewrite(windows.replaced)
            self._rows.node = windows.added_to(self._rows.node)
        self._rows.filter(self._qualify)
        self._unnest()
        self._rows.node, fields = as_fields(self._rows.node, self._items, self._translation)
        self._distinct(fields)
        self._limit()
        columns = named((item.name for item in self._items), fields)
        return BoundQuery(self._rows.node, columns, self._correlations, self._is_single, self._when_empty)

    def _values(self) -> list[exp.Expr]:
        """Return the expressions of the select list, QUALIFY, ORDER BY and DISTINCT ON."""
        ordered = [term.value for term in self._order]
        return [*(item.value for item in self._items), *self._qualify, *ordered, *self._distinct_on]

    def _rewrite(self, change: Callable[[exp.Expr, str], exp.Expr]) -> None:
        """Apply `change` to each expression that is evaluated after HAVING.

        The second argument of `change` is the name of the selected column, or "" for other expressions.
        """
        self._items = [Item(name, change(value, name)) for name, value in self._items]
        self._qualify = [change(value, "") for value in self._qualify]
        self._order = [term._replace(value=change(term.value, "")) for term in self._order]
        self._distinct_on = [change(value, "") for value in self._distinct_on]

    def _conditions(self, clause: str, grouped: Sequence[str] | None = None) -> list[exp.Expr]:
        """Resolve a WHERE, HAVING or QUALIFY clause, and return the conditions that it combines with AND."""
        parsed = self._select.args.get(clause)
        return conjuncts(self._names.resolved(parsed.this, grouped)) if parsed else []

    def _term(self, term: exp.Expr, *, prefers_items: bool = True) -> exp.Expr:
        """Resolve a term of ORDER BY, DISTINCT ON or GROUP BY. It may be a selected column's number or name."""
        term = bare(term)
        if term.is_int:
            if not 1 <= term.to_py() <= len(self._items):
                raise SqlError(f"a column number must be from 1 to {len(self._items)}", term)
            return self._items[int(term.to_py()) - 1].value
        if prefers_items and isinstance(term, exp.Column) and not term.table:
            name = term.name.lower()
            same = [item.value for item in self._items if item.name.lower() == name]
            if name in self._names.aliases or len(same) == 1:
                return self._names.aliases.get(name) or same[0]
        return self._names.resolved(term)

    def _order_by(self) -> list[Ordering]:
        """Return the resolved terms of ORDER BY. If the clause has no effect, only check its names."""
        clause = self._select.args.get("order")
        terms = orderings(clause)
        if terms and isinstance(terms[0].value, exp.Var):  # ORDER BY ALL sorts by every selected column
            terms = [terms[0]._replace(value=item.value) for item in self._items]
        else:
            terms = [term._replace(value=self._term(term.value)) for term in terms]
        return [] if clause and clause.meta.get(IS_IGNORED) else terms

    def _uncorrelated(self, value: exp.Expr) -> exp.Expr:
        """Return `value` unchanged. Raise SqlError if it uses a column of the outer query."""
        for column in value.find_all(exp.Column):
            if column.name not in self._own_fields:
                raise unsupported("a column of the outer query here", column, "use it in the subquery's WHERE")
        return value

    def _keys(self) -> list[exp.Expr]:
        """Return the fields that link a correlated subquery's rows to an outer row.

        Groups and partitions in the subquery must include them, so that the rows for different outer rows stay apart.
        """
        self._rows.node, self._correlations = correlation_keys(self._rows.node, self._correlations, self._translation)
        return [equality.this for equality in self._correlations]

    def _where(self) -> None:
        """Apply WHERE. Conditions that refer to the outer query are saved for the join with that query."""
        local: list[exp.Expr] = []
        for condition in self._conditions("where"):
            reject_calls(condition, "WHERE")
            (local if fields_in(condition) <= self._own_fields else self._correlations).append(condition)
        self._rows.filter(local)
        self._correlations = list(map(self._rows.joined, self._correlations))

    def _group(self) -> None:
        """Apply GROUP BY, the aggregate functions and HAVING, if the query has any of them."""
        clause = self._select.args.get("group")
        having = self._select.args.get("having")
        nodes = (node for value in self._values() for node in value.walk())
        if not (clause or having or any(is_aggregate(node) for node in nodes)):
            return
        calls = AggregateCalls(self._translation, self._rows.joined)
        labels = {identity(item.value): item.name for item in self._items}
        sets = self._groupings(clause) if clause else []
        groups = [value for keys in sets for value in keys]
        for value in *self._keys(), *map(self._uncorrelated, groups):
            calls.add_group(value, labels.get(identity(value), "group"))
        if len(sets) > 1:
            if self._correlations:
                raise unsupported("a correlated subquery with subtotals", self._select, "join a WITH query instead")
            calls.use_sets(sets)
        self._rewrite(calls.replaced)
        conditions = [calls.replaced(self._uncorrelated(part)) for part in self._conditions("having", [*calls.groups])]
        for condition in conditions:
            reject_calls(condition, "HAVING")
        if not groups and not calls.calls:
            raise SqlError("this query has neither a group nor an aggregate: add one, or use WHERE", clause or having)
        reject_implied_order(self._rows.node, calls.calls.values())
        # `at` is the position for error messages. GROUP BY ALL has no position, so the SELECT is used.
        at = clause if clause and clause.expressions else self._select
        self._rows.node = calls.added_to(self._rows.node, at)
        self._rows.filter(conditions)
        self._is_single = not groups and len(sets) < 2
        if self._correlations and not groups:
            self._when_empty = self._empty_result(calls)

    def _groupings(self, clause: exp.Group) -> list[list[exp.Expr]]:
        """Return the resolved keys of each grouping in GROUP BY. ROLLUP, CUBE and GROUPING SETS give several."""
        reject_other_clauses(clause, ("expressions", "all"))
        if clause.args.get("all") and not clause.expressions:
            plain = [item.value for item in self._items if first_call(item.value) is None]
            return [[value for value in plain if value.find(exp.Column, SubqueryUse)]]
        return [[self._term(term, prefers_items=False) for term in terms] for terms in groupings(clause)]

    def _empty_result(self, calls: AggregateCalls) -> exp.Expr:
        """Return a correlated aggregate's value for the case that no rows match the outer row."""
        value = self._items[0].value
        has_more = any(self._select.args.get(name) for name in ("having", "qualify", "limit", "offset"))
        if has_more or value.find(exp.Window, SubqueryUse) or not fields_in(value) <= set(calls.calls):
            raise unsupported("this correlated aggregate", self._select, "group it in a WITH query, and join that")

        def empty(node: exp.Expr) -> exp.Expr:
            if not isinstance(node, exp.Column):
                return node
            result = exp.Literal.number(0) if calls.calls[node.name].name in _ZERO_IF_EMPTY else exp.null()
            return cast(result, self._translation.types[node.name])

        return value.transform(empty)

    def _unnest(self) -> None:
        """Replace `unnest` in the selected expressions with a node that emits one row per item."""
        items: dict[object, str] = {}

        def replace(like: str, node: exp.Expr) -> exp.Expr:
            if function_name(node) != "unnest" and not isinstance(node, exp.Unnest):
                return node
            if not items:
                self._rows.node = step = unnested(self._rows.node, node.expressions, like, node, self._translation)
                items[identity(node)] = step.item
                self._is_single = False
            if identity(node) not in items:
                raise unsupported("a second unnest in one SELECT", node, "use list_zip, or unnest in FROM")
            return field(items[identity(node)])

        self._rewrite(lambda value, like: value.transform(partial(replace, like)))

    def _distinct(self, fields: Sequence[str]) -> None:
        """Apply DISTINCT as a grouping by `fields`, or DISTINCT ON as the first row of each partition."""
        if self._distinct_on:
            self._first_rows(self._distinct_on, 0, 1, self._select.args["distinct"])
        elif self._select.args.get("distinct"):
            selected = {identity(item.value): name for item, name in zip(self._items, fields, strict=True)}
            for term in self._order:
                if identity(term.value) not in selected:
                    raise SqlError("with DISTINCT, ORDER BY can have only selected columns", term.value)
            self._order = [term._replace(value=field(selected[identity(term.value)])) for term in self._order]
            groups = {name: field(name) for name in (*(key.name for key in self._keys()), *fields)}
            self._rows.node = Aggregation(self._rows.node, groups, {}, self._select)

    def _limit(self) -> None:
        """Apply ORDER BY, LIMIT and OFFSET.

        Raise SqlError for an order that has no effect, and for a limit whose rows would be arbitrary.
        """
        limit = self._select.args.get("limit")
        offset = self._select.args.get("offset")
        if not limit:
            if offset or (self._order and not self._distinct_on):
                advice = "the rows of a view have no order, so add LIMIT, or sort them when you read the view"
                raise unsupported("ORDER BY or OFFSET without LIMIT", offset or self._select.args["order"], advice)
            return
        if options := limit.args.get("limit_options"):
            reject_other_clauses(options, ("rows",))
        most = self._count(limit.expression or limit.args.get("count") or exp.Literal.number(1), 1)
        if not offset and (self._is_single or isinstance(self._select.parent, exp.Exists)):
            return
        if not self._order:
            raise unsupported("LIMIT without ORDER BY", limit, "add ORDER BY to say which rows the view keeps")
        self._first_rows([], self._count(offset.expression, 0) if offset else 0, most, limit)
        self._is_single |= most == 1

    def _count(self, literal: exp.Expr, least: int) -> int:
        """Return the row count of LIMIT or OFFSET. Raise SqlError unless it is an integer of at least `least`."""
        if not literal.is_int or literal.to_py() < least:
            raise SqlError(f"expected a number of rows, at least {least}", literal)
        return int(literal.to_py())

    def _first_rows(self, partition: Sequence[exp.Expr], skipped: int, most: int, at: exp.Expr) -> None:
        """Keep the first rows of each partition, in the query's order.

        `most` is the number of rows to keep (LIMIT), and `skipped` is the number to skip before them (OFFSET).
        """
        number = self._translation.new_field("row_number", BIGINT)
        partition = [*self._keys(), *map(bare, partition)]
        calls = {number: Call("row_number", [], at)}
        order = [term._replace(value=bare(term.value)) for term in self._order]
        self._rows.node = Over(self._rows.node, partition, order, calls, at, (number, skipped + most))
        if skipped:
            self._rows.node = Filter(self._rows.node, field(number) > skipped)
