"""Collects the DSL aggregates of one GROUP BY, and the values that they read."""

from __future__ import annotations

from zlib import crc32

from duckdb.sqltypes import DuckDBPyType
from sqlglot import exp

from moldau.streams.dsl.aggregates import Aggregate
from moldau.streams.dsl.topology import WINDOW_END, WINDOW_START
from moldau.streams.dsl.values.expressions import Expr, col
from moldau.streams.sql.nodes import field
from moldau.streams.sql.syntax.dialect import parse, sql_of
from moldau.streams.sql.translation import Translation

_ADDED_BY_DSL = ("group", WINDOW_START, WINDOW_END)
_READABLE_LENGTH = 24


def formula(text: str, **operands: exp.Expr) -> exp.Expr:
    """Parse an expression, and replace each of its columns with the operand of that name."""

    def filled(node: exp.Expr) -> exp.Expr:
        if not isinstance(node, exp.Column):
            node.meta.pop("start", None)  # this position refers to the template, not to the user's SQL
            return node
        operand = operands[node.name].copy()
        return operand if isinstance(operand, exp.Column) else exp.Paren(this=operand)

    return parse(text).transform(filled)


class AggregateColumns:
    """Collects the DSL aggregates of one GROUP BY and their input fields, without duplicates.

    `inputs` are computed before the aggregation, so that a failure can be attributed to one record.
    """

    def __init__(self, translation: Translation, *, has_event_time: bool) -> None:
        self.translation = translation
        self.has_event_time = has_event_time
        self.inputs: dict[str, exp.Expr] = {}
        self.aggregates: dict[str, Aggregate] = {}
        self._inputs_by_text: dict[str, str] = {}
        self._aggregates_by_text: dict[str, str] = {}

    def input(self, value: exp.Expr) -> Expr:
        """Return the input field that holds `value`, adding it on first use."""
        text = sql_of(value)
        if text not in self._inputs_by_text:
            name = value.name
            if not isinstance(value, exp.Column):
                # The name includes a checksum of the expression. Stored state is checked against these names, so the
                # old totals are not reused after the expression is edited.
                like = f"{text[:_READABLE_LENGTH]}_{crc32(text.encode()):08x}"
                name = self.translation.new_field(like, self.translation.type_of(value))
            self._inputs_by_text[text] = name
            self.inputs[name] = value
        return col(self._inputs_by_text[text])

    def equality_key(self, value: exp.Expr) -> exp.Expr:
        """Normalize an expression for equality tests. Values that are equal in SQL become identical."""
        return self.translation.scalars.equality_key(value, self.translation.types)

    def add(self, aggregate: Aggregate, kind: DuckDBPyType) -> exp.Column:
        """Return the field with an aggregate's result, adding the aggregate on first use.

        The field's name does not depend on the SQL alias, so changing the alias keeps the stored state.
        """
        text = f"{aggregate!r} {kind}"
        if text not in self._aggregates_by_text:
            name = self.translation.new_field(f"{aggregate.kind}_{crc32(text.encode()):08x}", kind)
            self._aggregates_by_text[text] = name
            self.aggregates[name] = aggregate
        return field(self._aggregates_by_text[text])

    def column_for(self, name: str) -> str:
        """Return the result name for a group field. Rename it if it clashes with a DSL field such as `window_start`."""
        return self.translation.new_field(name, self.translation.types[name]) if name in _ADDED_BY_DSL else name
