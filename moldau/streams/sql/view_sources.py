"""Lets a query read an earlier materialized view, without a detour through its topic."""

from __future__ import annotations

from collections.abc import Mapping

from duckdb.sqltypes import DuckDBPyType

from moldau.streams.dsl.values.expressions import col
from moldau.streams.sql.relations import Relation
from moldau.streams.sql.translation import Translation


class ViewSource:
    """`fields` has the field of each column in `relation`, and `types` their types."""

    def __init__(self, relation: Relation, fields: Mapping[str, str], types: Mapping[str, DuckDBPyType]) -> None:
        self.columns = {name: types[field] for name, field in fields.items()}
        self.hidden_columns: dict[str, DuckDBPyType] = {}
        self._relation, self._fields, self._types = relation, fields, types

    def read(self, columns: Mapping[str, str], needed: set[str], translation: Translation) -> Relation:
        key = self._relation.key or ()
        offered = {name: self._fields[column] for name, column in columns.items()}
        passed = {name: old for name, old in offered.items() if name in needed or old in key}
        passed |= {translation.new_field(old, self._types[old]): old for old in key if old not in passed.values()}
        passed = passed or dict([next(iter(offered.items()))])  # a value needs a field
        stream = self._relation.stream.select(**{name: col(old) for name, old in passed.items()})
        return self._relation.with_fields(stream, passed)
