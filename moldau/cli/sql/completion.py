"""Completes the word at the cursor in the SQL shell."""

from __future__ import annotations

import re
from collections.abc import Iterable
from contextlib import suppress
from functools import cache, cached_property

from moldau.core.base.errors import MoldauError
from moldau.sql import Database
from moldau.sql.tables import quoted

WORD_DELIMITERS = " \t\n,;()[]{}=<>+*/|:'"  # dots and dashes are omitted, because topic names contain them

_BEFORE_TABLE = re.compile(r"(\b(from|join|describe|summarize)\s+|\b(tumble|hop|session)\(\s*)$", re.IGNORECASE)
_NAME = re.compile(r"""(?<=")[\w.-]+(?=")|(?<=')[\w.-]+(?=')|\w+""")
_TABLE_FUNCTIONS = ("events(", "hop(", "latest(", "program_table(", "session(", "topic(", "tumble(")


class Completer:
    """Completes table, column and function names. It caches them, so use a new instance for each statement."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._columns = cache(database.column_names)

    def matches(self, before: str, word: str, after: str) -> list[str]:
        """Return the completions of `word`. Columns are offered for every table that the statement names."""
        if before.endswith("'"):
            return _starting(word, self._tables)
        if _BEFORE_TABLE.search(before):
            return self._names(word, self._tables) or _starting(word, _TABLE_FUNCTIONS)
        named = set(_NAME.findall(f"{before} {after}".lower()))
        columns: list[str] = []
        for table in self._tables:
            if table.lower() in named:
                with suppress(MoldauError):
                    columns += self._columns(table)
        qualifier, dot, word = word.rpartition(".")
        matches = self._names(word, columns)
        if word and not dot and not matches:
            keywords = (keyword.upper() if word.isupper() else keyword for keyword in self._keywords)
            functions = self._database.duckdb.execute("SELECT function_name || '(' FROM duckdb_functions()").fetchall()
            matches = _starting(word, [*keywords, *(name for (name,) in functions)])
        return [qualifier + dot + match for match in matches]

    def _names(self, word: str, names: Iterable[str]) -> list[str]:
        """Return the names that start with `word`.

        If one name needs quotes, all are quoted, so that the shell can still complete their common prefix.
        """
        matches = _starting(word.removeprefix('"'), names)
        is_plain = all(name.isidentifier() and not self._keywords.get(name.lower()) for name in matches)
        return matches if is_plain and not word.startswith('"') else list(map(quoted, matches))

    @cached_property
    def _tables(self) -> list[str]:
        with suppress(MoldauError):  # offer no names during an outage; running the statement reports it
            return self._database.table_names()
        return []

    @cached_property
    def _keywords(self) -> dict[str, bool]:
        """DuckDB's keywords, each mapped to whether it is reserved."""
        query = "SELECT keyword_name, keyword_category IN ('reserved', 'type_function') FROM duckdb_keywords()"
        return dict(self._database.duckdb.execute(query).fetchall())


def _starting(word: str, candidates: Iterable[str]) -> list[str]:
    return sorted({name for name in candidates if name.lower().startswith(word.lower()) and name.isprintable()})
