"""Extracts the aggregate and window function calls from a query's expressions.

Each call is computed by a plan node. In the expression, it is replaced by the field that holds its result.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from duckdb.sqltypes import INTEGER
from sqlglot import exp

from moldau.streams.sql.binding.row_order import reject_implied_order
from moldau.streams.sql.binding.trees import bare, filled, identity, placed, reject_other_clauses, unsupported
from moldau.streams.sql.nodes import Aggregation, Call, GroupingSets, Node, Ordering, Over, field, fields_in
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.syntax.window_calls import function_name
from moldau.streams.sql.translation import Translation
from moldau.streams.sql.values import catalog

_MODIFIERS = (exp.Filter, exp.WithinGroup, exp.IgnoreNulls, exp.RespectNulls)
_ORDERED_SETS = {"percentile_cont": "quantile_cont", "percentile_disc": "quantile_disc", "mode": "mode"}


def is_aggregate(node: exp.Expr) -> bool:
    """Return whether the node is a complete aggregate call, including any FILTER, that has no OVER."""
    if node.arg_key == "this" and isinstance(node.parent, (exp.Window, *_MODIFIERS)):
        return False
    while isinstance(node, _MODIFIERS):
        node = node.this
    name = function_name(node)
    return bool(name) and (name in _ORDERED_SETS or catalog.is_aggregate(name))


def first_call(value: exp.Expr) -> exp.Expr | None:
    """Return the first aggregate or window function in an expression, or None."""
    return next((node for node in value.walk() if isinstance(node, exp.Window) or is_aggregate(node)), None)


def reject_calls(value: exp.Expr, clause: str) -> None:
    """Raise SqlError if an expression in `clause` contains an aggregate or a window function."""
    if (call := first_call(value)) is not None:
        what, later = ("a window function", "QUALIFY") if isinstance(call, exp.Window) else ("an aggregate", "HAVING")
        raise SqlError(f"{clause} cannot contain {what}: use {later}, or compute it in a subquery", call)


def orderings(order: exp.Expr | None) -> list[Ordering]:
    """Convert an ORDER BY clause to a list of `Ordering`s, which is empty if there is no clause."""
    terms = order.expressions if order else []
    return [Ordering(bare(term.this), bool(term.args.get("desc")), bool(term.args["nulls_first"])) for term in terms]


def call_of(node: exp.Expr, frame: exp.WindowSpec | None = None) -> Call:
    """Convert a parsed aggregate or window function, with its modifiers, to a `Call`."""
    options: dict[str, Any] = {}
    function = _without_modifiers(node, options)
    if not (name := function_name(function)):
        raise unsupported(None, node)
    arguments = [_without_modifiers(arg, options) for arg in function.expressions]
    if arguments and isinstance(arguments[0], exp.Distinct):
        arguments = arguments[0].expressions
        options["is_distinct"] = True
    arguments = [bare(arg) for arg in arguments if arg is not None and not isinstance(arg, exp.Star)]
    if options.pop("is_ordered_set", False):
        (order,) = options.pop("order")
        if name not in _ORDERED_SETS or order.is_descending:
            raise unsupported("this WITHIN GROUP", node, "use quantile_cont or quantile_disc")
        name = _ORDERED_SETS[name]
        arguments = [order.value, *arguments]
    return Call("count" if name == "count_star" else name, arguments, node, frame=frame, **options)


def _without_modifiers(node: exp.Expr, options: dict[str, Any]) -> exp.Expr:
    """Strip FILTER, WITHIN GROUP, ORDER BY and IGNORE NULLS from a node, and record them in `options`."""
    while isinstance(node, (exp.Order, *_MODIFIERS)):
        match node:
            case exp.Filter():
                options["where"] = bare(node.expression.this)
            case exp.WithinGroup():
                options |= {"order": orderings(node.expression), "is_ordered_set": True}
            case exp.Order():
                options["order"] = orderings(node)
            case exp.IgnoreNulls():
                options["ignores_nulls"] = True
        node = node.this
    return node


class AggregateCalls:
    """Collects the group keys and aggregate calls of one GROUP BY, and assigns a field to each.

    `prepare` is applied to each group key and aggregate call first. It replaces their subqueries with joined fields.
    """

    def __init__(self, translation: Translation, prepare: Callable[[exp.Expr], exp.Expr]) -> None:
        self.groups: dict[str, exp.Expr] = {}
        self.calls: dict[str, Call] = {}
        self._translation = translation
        self._prepare = prepare
        self._fields: dict[object, str] = {}
        self._sets: list[list[str]] = []  # the key fields of each grouping, if there are several groupings
        self._set_number = ""  # the field that says which grouping a result belongs to

    def add_group(self, value: exp.Expr, like: str) -> None:
        """Add a GROUP BY expression. If it needs a new field, the field's name is based on `like`."""
        reject_calls(value, "GROUP BY")
        if identity(value) not in self._fields:
            prepared = bare(self._prepare(value))
            name = prepared.name if isinstance(prepared, exp.Column) else self._new_field(like, prepared)
            self.groups[name] = prepared
            # A constant in GROUP BY is not registered. Otherwise the same constant elsewhere in the query would be
            # replaced by the group's field.
            if fields_in(prepared):
                self._fields[identity(value)] = name

    def use_sets(self, sets: Sequence[Sequence[exp.Expr]]) -> None:
        """Group by each of these sets of keys, instead of by all keys at once. Call `add_group` for the keys first."""
        self._sets = [list(map(self._key_field, keys)) for keys in sets]
        self._set_number = self._translation.new_field("grouping", INTEGER)

    def added_to(self, node: Node, at: exp.Expr) -> Node:
        """Return `node` followed by the aggregation. `at` is the position for error messages."""
        aggregation = Aggregation(node, self.groups, self.calls, at)
        return GroupingSets(aggregation, self._sets, self._set_number) if self._sets else aggregation

    def replaced(self, value: exp.Expr, like: str = "") -> exp.Expr:
        """Return `value` with its aggregate calls and group keys replaced by the aggregation's fields.

        If `value` is a single call, its field's name is based on `like`. Raise SqlError for a column that is neither
        grouped nor aggregated.
        """

        def replace(node: exp.Expr) -> exp.Expr:
            """Replace an aggregate call or a GROUP BY expression with the field that holds its result."""
            if node.arg_key == "this" and isinstance(node.parent, (exp.Window, *_MODIFIERS)):
                return node
            if function_name(node) in ("grouping", "grouping_id") and node.expressions:
                return self._grouping_bits(list(map(self._key_field, node.expressions)))
            key = identity(node)
            if key not in self._fields and is_aggregate(node):
                self._fields[key] = self._add_call(self._prepare(node), "" if node.parent else like)
            if key in self._fields:
                return placed(field(self._fields[key]), node)
            if isinstance(node, exp.Column):
                call = node.find_ancestor(exp.Anonymous)
                if call and not self._translation.scalars.has_function(call.name):
                    raise SqlError(f"there is no function {call.name}: use DuckDB's, such as last or list", call)
                name = node.meta.get("name", node.name)
                raise SqlError(f"the column {name} must be in GROUP BY, or in an aggregate such as max({name})", node)
            return node

        return value.transform(replace)

    def _key_field(self, value: exp.Expr) -> str:
        """Return the field of a GROUP BY key. Raise SqlError for a constant, or for any other expression."""
        if (name := self._fields.get(identity(value), "")) not in self.groups:
            raise SqlError("expected a key of GROUP BY that is not a constant", value)
        return name

    def _grouping_bits(self, names: Sequence[str]) -> exp.Expr:
        """Return an expression for SQL's grouping(). A key's bit is set if the row's grouping set omits that key."""
        bits = [sum(1 << at for at, name in enumerate(reversed(names)) if name not in keys) for keys in self._sets]
        return filled(f"list_extract({bits}, n)::BIGINT" if bits else "0::BIGINT", n=field(self._set_number))

    def _add_call(self, node: exp.Expr, like: str) -> str:
        """Register an aggregate call, and return the name of the field for its result."""
        kind = self._translation.type_of(node)
        call = call_of(node)
        name = self._translation.new_field(like or call.name, kind)
        self.calls[name] = call
        return name

    def _new_field(self, like: str, value: exp.Expr) -> str:
        return self._translation.new_field(like, self._translation.type_of(value))


class WindowCalls:
    """Collects the window functions of one SELECT, and assigns a field to each.

    In a correlated subquery, `keys` holds the correlation fields, which are added to every PARTITION BY.
    """

    def __init__(self, translation: Translation, keys: Sequence[exp.Expr]) -> None:
        self._translation = translation
        self._keys = keys
        self._fields: dict[object, str] = {}
        self._windows: dict[object, tuple[exp.Window, dict[str, Call]]] = {}

    def replaced(self, value: exp.Expr, like: str = "") -> exp.Expr:
        """Return `value` with each window function replaced by the field for its result."""
        return value.transform(lambda node: self._field(node, like) if isinstance(node, exp.Window) else node)

    def added_to(self, node: Node) -> Node:
        """Return `node` followed by one `Over` node for each distinct partitioning and order."""
        for window, calls in self._windows.values():
            partition = [*self._keys, *map(bare, window.args.get("partition_by") or ())]
            if not window.args.get("order"):
                reject_implied_order(node, calls.values())
            node = Over(node, partition, orderings(window.args.get("order")), calls, window)
        return node

    def _field(self, window: exp.Window, like: str) -> exp.Expr:
        """Return the field for a window function's result, registering the call on first use."""
        if identity(window) not in self._fields:
            reject_other_clauses(window, ("this", "partition_by", "order", "spec", "over"))
            kind = self._translation.type_of(window)
            call = call_of(window.this, window.args.get("spec"))
            name = self._translation.new_field(call.name if window.parent or not like else like, kind)
            parts = [*(window.args.get("partition_by") or ()), window.args.get("order") or exp.Order()]
            self._windows.setdefault(tuple(map(identity, parts)), (window, {}))[1][name] = call
            self._fields[identity(window)] = name
        return placed(field(self._fields[identity(window)]), window)
