"""Detects the statements that DuckDB cannot run directly, and passes them on for translation.

sqlglot and the stream DSL are slow to import, so they are loaded only for such statements.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import TYPE_CHECKING

from moldau.sql.declarations.host import Host
from moldau.sql.declarations.tokens import DROP, WINDOW_CALL, split_statements, words_of

if TYPE_CHECKING:
    from moldau.sql.declarations.schema import DeclaredSchema

_DECLARATION = re.compile(r"create (or replace )?(materialized|view|table|function) ")
# Matches the CREATE statements that DuckDB handles itself: CREATE TABLE AS, and views with a qualified name.
_LOCAL = re.compile(r"create (or replace )?(table [^(]* as |view [^( ]+ \. )")


class Declarations:
    """Passes plain statements through to DuckDB, and translates declarations and streaming SQL."""

    def __init__(self, database: Host) -> None:
        self._database = database
        self._schema: DeclaredSchema | None = None
        self.texts: set[str] = set()  # the declarations so far, which are searched for topic names

    @property
    def materialized_views(self) -> list[str]:
        return [] if self._schema is None else list(self._schema.materialized_views.values())

    def statements(self, text: str) -> Iterator[str]:
        """Yield the SQL that DuckDB must run for a script. Raise QueryError for an invalid statement.

        The caller must run each statement before it requests the next one.
        """
        statements = list(split_statements(text))
        if not any(map(self._is_ours, statements)):
            yield text
            return
        if self._schema is None:
            from moldau.sql.declarations.schema import DeclaredSchema

            self._schema = DeclaredSchema(self._database)
        self.texts.update(statement for statement in statements if _DECLARATION.match(words_of(statement)))
        for statement in statements:
            yield from self._schema.statements(statement) if self._is_ours(statement) else [statement]

    def _is_ours(self, statement: str) -> bool:
        """Return whether Moldau must handle or translate a statement before DuckDB gets it."""
        words = words_of(statement)
        if WINDOW_CALL.search(words) or (_DECLARATION.match(words) and not _LOCAL.match(words)):
            return True
        return self._schema is not None and (bool(DROP.fullmatch(words)) or self._schema.may_need_rewriting(words))
