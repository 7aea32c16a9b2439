"""Turns the subqueries in expressions into joins.

An EXISTS or IN that is a whole filter condition becomes a semi join, and NOT EXISTS becomes an anti join. Any other
subquery is reduced to at most one row for each outer row, and added by a left join.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from sqlglot import exp

from moldau.streams.sql.binding.calls import AggregateCalls
from moldau.streams.sql.binding.placement import as_fields, filtered, joined
from moldau.streams.sql.binding.scopes import BoundQuery
from moldau.streams.sql.binding.trees import bare, cast, filled, placed, unsupported
from moldau.streams.sql.nodes import Aggregation, Join, JoinKind, Lookup, Node, field, fields_in
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.translation import Translation

EXISTS = "exists"
VALUE = "value"

_HAS_MATCH = {"<": "x < high", "<=": "x <= high", ">": "x > low", ">=": "x >= low", "<>": "x <> low OR x <> high"}


class SubqueryUse(exp.Expression):
    """A placeholder for a subquery in an expression. `this` is the subquery's number.

    `kind` is EXISTS, VALUE for a scalar subquery, or a comparison operator. With an operator, the placeholder means
    `expressions OPERATOR ANY (subquery)`.
    """

    arg_types = {"this": True, "kind": True, "expressions": False}


def correlation_keys(
    node: Node, correlations: Sequence[exp.Expr], translation: Translation
) -> tuple[Node, list[exp.Expr]]:
    """Rewrite each condition that links a subquery to its outer query as `FIELD = outer value`.

    The subquery can then be grouped by these fields. Return the node with the fields added, and the new conditions.
    """
    local = set(node.fields)
    equalities = []
    for condition in correlations:
        sides = [condition.this, condition.expression] if isinstance(condition, exp.EQ | exp.NullSafeEQ) else []
        sides.sort(key=lambda side: (not fields_in(side) <= local, not fields_in(side)))
        if not sides or not fields_in(sides[0]) <= local or fields_in(sides[1]) & local:
            advice = "compare the two queries only with =, or use a join or a window function"
            raise unsupported("this condition of a subquery", condition, advice)
        inner, outer = sides
        kinds = [translation.type_of(value) for value in (inner, filled("coalesce(a, b)", a=inner, b=outer))]
        # Cast before grouping, because distinct values may become equal in the type that the comparison uses.
        if kinds[0] != kinds[1] and "INT" not in str(kinds[1]):
            inner = cast(inner, kinds[1])
        node, (name,) = as_fields(node, [("key", inner)], translation)
        equalities.append(placed(type(condition)(this=field(name), expression=outer.copy()), condition))
    return node, equalities


class Subqueries:
    """Joins the subqueries of one SELECT to its rows. `node` holds the rows as translated so far."""

    def __init__(self, node: Node, translation: Translation) -> None:
        self.node = node
        self._translation = translation
        self._queries: list[BoundQuery] = []

    def use(self, query: BoundQuery, kind: str, operands: Sequence[exp.Expr], at: exp.Expr) -> exp.Expr:
        """Validate and register a subquery, and return the placeholder that stands for it in an expression."""
        if kind != EXISTS and len(query.columns) != (len(operands) or 1):
            raise SqlError(f"the subquery has {len(query.columns)} columns, but needs {len(operands) or 1}", at)
        if kind != VALUE and query.when_empty is not None:
            raise unsupported("this use of a correlated aggregate", at, "compare its single value instead")
        if len(operands) > 1 and kind != "=":
            raise unsupported("this comparison of several columns", at, "use EXISTS")
        self._queries.append(query)
        return placed(SubqueryUse(this=len(self._queries), kind=kind, expressions=list(operands)), at)

    def filter(self, conditions: Sequence[exp.Expr]) -> None:
        """Filter the rows by each condition. EXISTS, NOT EXISTS and IN become semi or anti joins."""
        for condition in sorted(conditions, key=lambda part: part.find(SubqueryUse) is not None):
            use = condition
            is_negated = False
            while isinstance(use, exp.Not):
                use = bare(use.this)
                is_negated = not is_negated
            if isinstance(use, SubqueryUse) and use.args["kind"] in ((EXISTS,) if is_negated else (EXISTS, "=")):
                query = self._queries[use.this - 1]
                equalities = self._equalities(query, list(map(self.joined, use.expressions)))
                self._join(query.node, "anti" if is_negated else "semi", [*query.correlations, *equalities], use)
            else:
                checked = as_condition(self.joined(condition), self._translation)
                self.node = filtered(self.node, checked)

    def joined(self, value: exp.Expr) -> exp.Expr:
        """Join the subqueries of an expression to the rows. Return the expression, rewritten to use the joins."""
        return value.transform(lambda node: placed(self._value(node), node) if isinstance(node, SubqueryUse) else node)

    def _value(self, use: SubqueryUse) -> exp.Expr:
        """Join one subquery, and return an expression for its result. IN and ANY follow SQL's rules for NULL."""
        query = self._queries[use.this - 1]
        kind = use.args["kind"]
        if kind == EXISTS:
            return self._exists(query, use)
        column = field(next(iter(query.columns.values())))
        if kind == VALUE:
            return self._scalar(query, column, use)
        if len(use.expressions) > 1:
            raise unsupported("this IN with several columns", use, "use EXISTS or NOT EXISTS")
        x = self.joined(use.expressions[0])
        calls = ["bool_or(v IS NULL)", *(() if kind == "=" else ("min(v)", "max(v)"))]
        has_null, *bounds = self._summary(query, [filled(call, v=column) for call in calls], use)
        if bounds:
            matches = filled(_HAS_MATCH[kind], x=x, low=bounds[0], high=bounds[1])
        else:
            matches = self._exists(
                replace(query, correlations=[*query.correlations, *self._equalities(query, [x])]), use
            )
        unknown = "WHEN has_null IS NULL THEN false WHEN has_null OR x IS NULL THEN NULL"
        return filled(f"CASE WHEN found THEN true {unknown} ELSE false END", found=matches, has_null=has_null, x=x)

    def _equalities(self, query: BoundQuery, operands: Sequence[exp.Expr]) -> list[exp.Expr]:
        """Return conditions that compare each column of a subquery with the corresponding operand of IN."""
        return [filled("a = b", a=field(a), b=b) for a, b in zip(query.columns.values(), operands, strict=False)]

    def _exists(self, query: BoundQuery, at: exp.Expr) -> exp.Expr:
        """Join a subquery, and return a condition that is true if it has any row."""
        return filled("(NOT found IS NULL)", found=self._summary(query, [filled("bool_or(true)")], at)[0])

    def _scalar(self, query: BoundQuery, column: exp.Expr, at: exp.Expr) -> exp.Expr:
        """Join a scalar subquery, and return an expression for its value."""
        node, keys = correlation_keys(query.node, query.correlations, self._translation)
        value, has_row = self._look_up(node, keys, [column, exp.true()], at, is_single=query.is_single)
        if query.when_empty is None:
            return value
        return filled("CASE WHEN found THEN v ELSE other END", found=has_row, v=value, other=query.when_empty)

    def _summary(self, query: BoundQuery, values: Sequence[exp.Expr], at: exp.Expr) -> list[exp.Expr]:
        """Aggregate a subquery's rows for each outer row, join the results, and return their fields."""
        node, keys = correlation_keys(query.node, query.correlations, self._translation)
        calls = AggregateCalls(self._translation, lambda value: value)
        results = [calls.replaced(placed(value, at)) for value in values]
        groups = {key.this.name: key.this for key in keys}
        return self._look_up(Aggregation(node, groups, calls.calls, at), keys, results, at)

    def _look_up(
        self, node: Node, keys: Sequence[exp.Expr], values: Sequence[exp.Expr], at: exp.Expr, *, is_single: bool = True
    ) -> list[exp.Expr]:
        """Left-join a subquery, which must have at most one row per key.

        Return a field for each expression in `values`.
        """
        node, names = as_fields(node, [("found", value) for value in values], self._translation)
        # Give the fields new names, because a subquery may be joined twice and the sides of a join must not share a
        # field.
        types = self._translation.types
        used = dict.fromkeys([*(key.this.name for key in keys), *names])
        new = {name: self._translation.new_field(name, types[name]) for name in used}
        conditions = [type(key)(this=field(new[key.this.name]), expression=key.expression.copy()) for key in keys]
        lookup = Lookup(node, new, [key.this.name for key in keys], None if is_single else at)
        self._join(lookup, "left", conditions, at)
        return [field(new[name]) for name in names]

    def _join(self, right: Node, kind: JoinKind, conditions: Sequence[exp.Expr], at: exp.Expr) -> None:
        """Join a subquery to the rows. Raise SqlError if a condition uses a column that neither side has."""
        for condition in conditions:
            if not fields_in(condition) <= {*self.node.fields, *right.fields}:
                reason = "a subquery can use only columns of the query directly around it (after GROUP BY, only keys)"
                raise SqlError(reason, condition)
        checked = [as_condition(condition, self._translation) for condition in conditions]
        self.node = joined(Join(self.node, right, kind, [], at), checked)


def as_condition(value: exp.Expr, translation: Translation) -> exp.Expr:
    """Return the expression as a boolean, adding a cast if it has another type."""
    return bare(value) if translation.type_of(value).id == "boolean" else filled("CAST(v AS BOOLEAN)", v=value)
