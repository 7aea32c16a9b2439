"""Gives a query's rows their final column names and record keys, for a topic or a Python program."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from duckdb.sqltypes import VARCHAR
from sqlglot import exp

from moldau.streams.dsl.materialized import MaterializedNode, add_materialized
from moldau.streams.dsl.stream import Stream, Table
from moldau.streams.sql.nodes import field
from moldau.streams.sql.relations import Changes, Relation
from moldau.streams.sql.topics.rows import SqlRows
from moldau.streams.sql.topics.selection import selected_as
from moldau.streams.sql.translation import Translation


class QueryResult:
    """The output of a query, with its final column names and record keys.

    `rows` describes the values of `stream`. If the rows can be updated, `stream` is a table.
    """

    def __init__(self, relation: Relation, columns: Mapping[str, str], translation: Translation) -> None:
        """Add the steps that set the record keys and select the output. `columns` maps each column to its field."""
        # Enums and intervals are written as plain text, so keys and queries must use that text too.
        texts = {
            name: exp.cast(field(name), "TEXT")
            for name in (*columns.values(), *(relation.key or ()))
            if translation.types[name].id in ("enum", "interval")
        }
        stream = translation.selected(relation, columns.values(), texts).stream if texts else relation.stream
        self.types = {**translation.types, **dict.fromkeys(texts, VARCHAR)}
        self.rows = SqlRows(translation.view, {column: self.types[name] for column, name in columns.items()})
        passed = dict(zip(self.rows.value.schema, columns.values(), strict=True))
        self._attributes = {name: attribute for attribute, name in reversed(passed.items())}
        if relation.key is not None:
            stream = stream.with_key(list(relation.key))
        # Remove the record key. It does not identify a row, so readers would wrongly take rows with the same key for
        # updates.
        elif relation.changes is Changes.CORRECTIONS:
            stream = stream.with_key(None)
        self.stream: Stream = selected_as(stream, self.rows.value, passed)
        if relation.changes is Changes.UPDATES:
            node = MaterializedNode(translation.view, relation.key is not None, self.attributes(relation.key or ()))
            self.stream = Table(add_materialized(self.stream._step, node, stream._register), stream._register)

    def attributes(self, fields: Iterable[str]) -> tuple[str, ...]:
        """Return the result's attribute name for each field, or an empty tuple if any is not selected."""
        names = tuple(self._attributes.get(name, "") for name in fields)
        return names if all(names) else ()
