"""Replaces the names in an expression with fields, by DuckDB's rules."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence

from sqlglot import exp

from moldau.streams.sql.binding.calls import is_aggregate
from moldau.streams.sql.binding.scopes import Column, QueryBinder, Scope, unknown
from moldau.streams.sql.binding.subqueries import EXISTS, VALUE, Subqueries
from moldau.streams.sql.binding.trees import operand, placed, unsupported
from moldau.streams.sql.nodes import field
from moldau.streams.sql.syntax.dialect import dotted, needs_parentheses, sql_of
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.syntax.window_calls import function_name

# Each with its opposite.
_COMPARISONS: dict[type, tuple[str, str]] = {exp.EQ: ("=", "<>"), exp.NEQ: ("<>", "="), exp.LT: ("<", ">=")}
_COMPARISONS |= {exp.LTE: ("<=", ">"), exp.GT: (">", "<="), exp.GTE: (">=", "<")}

_WINDOW_ADVICE = "a window belongs in FROM: write FROM tumble(table, time, INTERVAL '1 minute') GROUP BY window_start"
_MISPLACED = dict.fromkeys(("tumble", "hop", "session"), _WINDOW_ADVICE)
_MISPLACED["proctime"] = "proctime() is allowed only as the time of tumble, hop or session: use _timestamp or _offset"


class Names:
    """A name is a column of `scope`, or else one of `aliases`, or else a column of an outer query."""

    def __init__(self, binder: QueryBinder, scope: Scope, subqueries: Subqueries | None = None) -> None:
        self.aliases: dict[str, exp.Expr] = {}
        self.windows: dict[str, exp.Window] = {}
        self._binder = binder
        self._scope = scope
        self._subqueries = subqueries

    def resolved(self, value: exp.Expr, grouped: Collection[str] | None = None) -> exp.Expr:
        """In HAVING, an alias hides the columns that are not `grouped`, except inside an aggregate."""

        def resolve(each: exp.Expr) -> exp.Expr:
            return self.resolved(each, grouped)

        def replace(node: exp.Expr) -> exp.Expr:
            _reject_unsupported(node)
            name = function_name(node)
            if name in _MISPLACED and not self._binder.translation.scalars.has_function(name):
                raise SqlError(_MISPLACED[name], node)
            if grouped is not None and is_aggregate(node):
                return self.resolved(node)
            match node:
                case exp.Column() if _names_a_member(node):
                    return exp.PropertyEQ(this=node.this.copy(), expression=self._column(node, grouped))
                case exp.Column():
                    return self._column(node, grouped)
                case exp.Dot(expression=exp.Anonymous() as call):  # a.f(b) is f(a, b)
                    return resolve(
                        placed(exp.Anonymous(this=call.this, expressions=[node.this, *call.expressions]), call)
                    )
                case exp.Window() if node.args.get("alias"):
                    return resolve(self.full_window(node))
            return self._subquery(node, resolve) or node

        return value.transform(replace)

    def full_window(self, window: exp.Window) -> exp.Window:
        """Return a window with the clauses of the named one that it refers to."""
        full = window.copy()
        if name := full.args.pop("alias", None):
            if name.name.lower() not in self.windows:
                raise unknown("window", name.name, self.windows, name, "define it in the WINDOW clause")
            base = self.windows[name.name.lower()].copy()
            for clause in "partition_by", "order", "spec":
                if full.args.get(clause) and base.args.get(clause):
                    raise SqlError(f"a clause of the window {name.name} cannot be replaced", name)
                full.set(clause, full.args.get(clause) or base.args.get(clause))
        return full

    def _column(self, node: exp.Column, grouped: Collection[str] | None) -> exp.Expr:
        parts = node.parts
        found = _find(self._scope, parts)
        alias = self.aliases.get(parts[0].name.lower())
        is_hidden = found is not None and grouped is not None and len(parts) == 1 and found.name not in grouped
        if alias is not None and (found is None or is_hidden):
            found = dotted([operand(alias), *parts[1:]])
        scope = self._scope.outer
        while found is None and scope is not None:
            found, scope = _find(scope, parts), scope.outer
        if found is None and not node.table and (row := self._scope.of_table(node.name)):
            found = _struct_of(row, node)
        if found is None:
            columns = self._scope.columns
            known = [f"{each.table}.{each.name}" if node.table else each.name for each in columns]
            raise unknown("column", ".".join(part.name for part in parts), [*known, *self.aliases], node)
        _reject_capture(node, found)
        return found

    def _subquery(self, node: exp.Expr, resolve: Callable[[exp.Expr], exp.Expr]) -> exp.Expr | None:
        other, is_negated = node.args.get("expression"), False
        if isinstance(node, exp.Exists):
            kind, query = EXISTS, node.this
        elif isinstance(node, exp.In) and node.args.get("query"):
            kind, query = "=", node.args["query"]
        elif type(node) in _COMPARISONS and isinstance(other, exp.Any | exp.All) and isinstance(other.this, exp.Query):
            is_negated = isinstance(other, exp.All)
            kind, query = _COMPARISONS[type(node)][is_negated], other.this
        elif isinstance(node, exp.Subquery) and not isinstance(node.parent, exp.Any | exp.All):
            kind, query = VALUE, node
        elif isinstance(node, exp.Query):
            raise unsupported("this kind of subquery", node, "use IN, EXISTS, or an aggregate such as list()")
        else:
            return None
        if self._subqueries is None:
            raise unsupported("a subquery in this clause", node, "move it into WHERE, or join it")
        left = node.this
        operands = [] if kind in (EXISTS, VALUE) else left.expressions if isinstance(left, exp.Tuple) else [left]
        use = self._subqueries.use(self._binder.query(query, self._scope), kind, list(map(resolve, operands)), node)
        return exp.Paren(this=exp.Not(this=use)) if is_negated else use


def _find(scope: Scope, parts: Sequence[exp.Expr]) -> exp.Expr | None:
    """`a.b` is a table's column if there is one, and otherwise a member of the column `a`."""
    first = parts[0]
    column = scope.find(first.name, parts[1].name, first) if parts[1:] else None
    members = parts[2:] if column else parts[1:]
    column = column or scope.find("", first.name, first)
    if column is None:
        return None
    found = placed(field(column.field), first)
    found.meta["name"] = column.name
    return dotted([exp.Paren(this=found), *members]) if members else found


def _struct_of(columns: Sequence[Column], at: exp.Expr) -> exp.Expr:
    """A table's name stands for its row."""
    members = [
        exp.PropertyEQ(this=exp.to_identifier(column.name, quoted=True), expression=placed(field(column.field), at))
        for column in columns
        if not column.is_hidden
    ]
    return exp.Anonymous(this="struct_pack", expressions=members)


def _names_a_member(column: exp.Column) -> bool:
    """`struct_pack(a)` means `struct_pack(a := a)`, whatever the field of `a` is called."""
    return function_name(column.parent) == "struct_pack"


def _reject_capture(node: exp.Expr, replacement: exp.Expr) -> None:
    """A field has no table's name before it, so a parameter with its name would hide it."""
    fields = {each.name for each in replacement.find_all(exp.Column)}
    inner = node
    while (parent := inner.parent) is not None:
        if isinstance(parent, exp.Lambda | exp.Comprehension) and inner.arg_key != "iterator":
            for parameter in *parent.expressions, parent.expression, parent.args.get("position"):
                if parameter and parameter.name.lower() in fields:
                    raise SqlError(f"a column is also named {parameter.name}: rename the parameter", parameter)
        inner = parent


def _reject_unsupported(node: exp.Expr) -> None:
    if needs_parentheses(node):
        raise SqlError(f"the order of these operators is unclear: write ({sql_of(node)})", node)
    if isinstance(node, exp.Collate):
        raise unsupported("COLLATE", node, "use lower() or strip_accents()")
    if isinstance(node, exp.Placeholder | exp.Parameter | exp.PositionalColumn):
        raise unsupported(None, node, "write a constant or the name of a column")
    is_star = isinstance(node, exp.Star) and function_name(node.parent) != "count"
    if is_star or function_name(node) == "columns" or (isinstance(node, exp.Column) and node.is_star):
        raise unsupported("* or COLUMNS inside an expression", node, "name the columns")
