"""Selects the tables for the SQL source, and maps each table to its polling columns.

By default, all tables of the default schema are selected. In MySQL, that is the URL's database.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from itertools import chain
from typing import NamedTuple

from moldau.connect.sql.database import KEYS_TABLE_PREFIX, OWN_TABLES, Database, TableName
from moldau.core.base.java_regex import compile_java

ColumnMapping = Sequence[tuple[re.Pattern[str], list[str]]]


def patterns(texts: Iterable[str]) -> list[re.Pattern[str]]:
    """Compile regular expressions for table names. Raise ValueError if one is invalid."""
    return [compile_java(text, unicode=True) for text in texts]


def column_mapping(entries: Iterable[str]) -> ColumnMapping:
    """Parse entries of the form `REGEX:COLUMN` or `REGEX:[COLUMN|COLUMN]`, or raise ValueError."""
    mapping = []
    for entry in entries:
        tables, _, columns = entry.rpartition(":")
        names = [name.strip() for name in columns.strip("[] ").split("|")]
        if not tables or not all(names):
            raise ValueError(f"expected REGEX:COLUMN or REGEX:[COLUMN|COLUMN], not {entry!r}")
        mapping.append((patterns([tables.strip()])[0], names))
    return mapping


def mapped_columns(mapping: ColumnMapping, database: Database, name: TableName) -> list[str]:
    """Return the columns that the mapping gives this table. Raise ValueError unless just one entry matches."""
    matches = [columns for pattern, columns in mapping if _matches([pattern], database, name)]
    if len(matches) != 1:
        raise ValueError(f"{len(matches)} entries of the column mapping match the table {name}; exactly one must match")
    return matches[0]


def _spellings(database: Database, name: TableName) -> list[str]:
    """Return the ways to name a table: CATALOG.SCHEMA.TABLE, SCHEMA.TABLE and TABLE."""
    parts = [part for part in (database.catalog, name.schema or database.default_schema, name.table) if part]
    return [".".join(parts[first:]) for first in range(len(parts))]


def _matches(any_of: Sequence[re.Pattern[str]], database: Database, name: TableName) -> bool:
    """Return whether any of the patterns matches the table's qualified or bare name."""
    # Match the unqualified name only in the default schema. Otherwise `orders` would select that table in every schema.
    spellings = _spellings(database, name)[: None if name.schema in (None, database.default_schema) else -1]
    return any(pattern.fullmatch(text) for pattern in any_of for text in spellings)


def _is_like(pattern: str | None, name: str | None) -> bool:
    """Return whether the name matches a SQL LIKE pattern. A missing pattern or name always matches.

    Case is ignored, because SQLAlchemy reports some names in lower case.
    """
    if not pattern or name is None:
        return True
    wildcards = {"%": ".*", "_": "."}
    parts = (wildcards.get(token) or re.escape(token[-1]) for token in re.findall(r"\\.|.", pattern))
    return re.fullmatch("".join(parts), name, re.IGNORECASE) is not None


class TableSelection(NamedTuple):
    whitelist: Sequence[str]
    blacklist: Sequence[str]
    include: Sequence[re.Pattern[str]]
    exclude: Sequence[re.Pattern[str]]
    schema_pattern: str | None
    catalog_pattern: str | None
    types: Sequence[str]
    ignores_case: bool

    def tables(self, database: Database, is_readable: Callable[[TableName], bool] = lambda _: True) -> list[TableName]:
        """Return the tables that the settings select. Call this in a transaction.

        Without a whitelist, a table partition is left out if its parent table is selected and readable. The parent
        returns the same rows. Raise ValueError if a table in the whitelist does not exist.
        """
        if not _is_like(self.catalog_pattern, database.catalog):
            raise ValueError(f"catalog.pattern does not match {database.catalog}, the database of connection.url")
        if self.whitelist:
            names = [name for text in self.whitelist for name in self._named(database, text)]
        else:
            is_wide = self.include or self._pattern(database) or database.default_schema is None
            names = self._listed(database, self._schemas(database) if is_wide else [None], self.types)
        selected = [
            name
            for name in dict.fromkeys(names)
            if (not self.include or _matches(self.include, database, name))
            and not _matches(self.exclude, database, name)
            and not any(self._is_called(text, database, name) for text in self.blacklist)
        ]
        if self.whitelist:
            return selected
        ancestors = database.ancestors()
        parents = set(filter(is_readable, set(selected).intersection(chain.from_iterable(ancestors.values()))))
        return [name for name in selected if parents.isdisjoint(ancestors.get(name, ()))]

    def _pattern(self, database: Database) -> str | None:
        """Return the LIKE pattern that selects schemas, or None.

        For MySQL this is `catalog.pattern`, because its JDBC driver calls schemas catalogs and ignores
        `schema.pattern`.
        """
        if database.connection.dialect.name in ("mysql", "mariadb"):
            return self.catalog_pattern
        return self.schema_pattern if database.has_schemas else None

    def _schemas(self, database: Database) -> list[str | None]:
        """Return the schemas that match the configured pattern, with None for the default schema."""
        matching = [name for name in database.schemas() if _is_like(self._pattern(database), name)]
        return [None if name == database.default_schema else name for name in matching]

    def _listed(self, database: Database, schemas: Sequence[str | None], types: Sequence[str]) -> list[TableName]:
        """Return the tables of these types in these schemas, except the SQL sink's internal tables."""
        names = [TableName(schema, table) for schema in schemas for table in sorted(database.names_in(schema, types))]
        return [name for name in names if name.table not in OWN_TABLES and not name.table.startswith(KEYS_TABLE_PREFIX)]

    def _is_called(self, text: str, database: Database, name: TableName) -> bool:
        """Return whether `text` is the table's bare or qualified name."""
        fold = str.casefold if self.ignores_case else str
        return fold(re.sub('["`]', "", text)) in map(fold, _spellings(database, name))

    def _named(self, database: Database, text: str) -> list[TableName]:
        """Return the tables that match a whitelist entry. Raise ValueError if there is none.

        The entry is tried as a table of the default schema, then as SCHEMA.TABLE, and then as a name in any schema.
        """
        schema, dot, table = text.partition(".")
        if not self._pattern(database):
            exact = [TableName(None, text), *([TableName(schema, table)] if dot and database.has_schemas else [])]
            for name in exact:
                if database.find(name) is not None:
                    return [name]
        # In MySQL, other schemas are separate databases. Do not search them for an unqualified name by default.
        is_wide = dot or database.catalog or self._pattern(database) or database.default_schema is None
        every = self._listed(database, self._schemas(database) if is_wide else [None], ALL_TYPES)
        matches = [name for name in every if self._is_called(text, database, name)]
        if not matches:
            raise ValueError(f"the table {text} in table.whitelist does not exist")
        return matches


ALL_TYPES = ("TABLE", "VIEW", "PARTITIONED TABLE", "MATERIALIZED VIEW")
