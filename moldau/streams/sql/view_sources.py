"""Lets a query read an earlier materialized view directly, instead of through the view's topic."""

from __future__ import annotations

from collections.abc import Mapping

from duckdb.sqltypes import DuckDBPyType

from moldau.streams.dsl.values.expressions import col
from moldau.streams.sql.relations import Relation
from moldau.streams.sql.translation import Translation


class ViewSource:
    """Presents a materialized view's rows as a table for later queries.

    `fields` maps each column to its field in `relation`, and `types` maps each field to its SQL type.
    """

    def __init__(self, relation: Relation, fields: Mapping[str, str], types: Mapping[str, DuckDBPyType]) -> None:
        self.columns = {name: types[field] for name, field in fields.items()}
        self.hidden_columns: dict[str, DuckDBPyType] = {}
        self._relation = relation
        self._fields = fields
        self._types = types

    def read(self, columns: Mapping[str, str], needed: set[str], translation: Translation) -> Relation:
        """Select the needed columns and the view's key, under the field names of the reading query."""
        key = self._relation.key or ()
        offered = {name: self._fields[column] for name, column in columns.items()}
        passed = {name: old for name, old in offered.items() if name in needed or old in key}
        passed |= {translation.new_field(old, self._types[old]): old for old in key if old not in passed.values()}
        passed = passed or dict([next(iter(offered.items()))])  # a row needs at least one field
        stream = self._relation.stream.select(**{name: col(old) for name, old in passed.items()})
        return self._relation.with_fields(stream, passed)
