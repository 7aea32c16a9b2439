"""Warns when a row overwrites another because the target's collation treats their keys as equal."""

from __future__ import annotations

import logging
from collections.abc import Sequence

from moldau.connect.sql.database import Database, Rows, SqlTable
from moldau.connect.sql.sink.tables import READ_AGAIN
from moldau.core.base.log_limiter import LogLimiter

logger = logging.getLogger("moldau.connect")


class KeySpellings:
    """Warns about keys such as `a` and `A` that collide in the target.

    A collision is not an error, because it can be harmless. If a key changes from `a` to `A`, the new row may arrive
    before the old row is deleted.
    """

    def __init__(self, database: Database) -> None:
        self._db = database
        self._warnings = LogLimiter(logger)

    def is_needed(self, table: SqlTable, key_columns: Sequence[str]) -> bool:
        """Return whether the table's keys can collide by collation, and no warning was logged yet."""
        return table.name not in self._warnings.logged and not {*key_columns}.isdisjoint(self._db.loose_columns(table))

    def check(self, table: SqlTable, key_columns: Sequence[str], keys: Rows, *, is_captured: bool) -> None:
        """Warn if upserting these keys would overwrite a row whose key is spelled differently.

        Call this before the upsert.
        """
        loose = self._db.loose_columns(table)
        places = [at for at, column in enumerate(key_columns) if column in loose]

        def spellings(rows: Rows) -> set[tuple[str, ...]]:
            return {tuple(str(row[at]).rstrip(" ") for at in places) for row in rows}

        # Find collisions within the batch. If two keys differ only in case, the later row overwrites the earlier row.
        latest = {str(key).lower(): key for key in keys}
        earlier = [key for key in keys if key != latest[str(key).lower()]]
        stored = self._db.lookup_all(table, key_columns, key_columns, keys)
        if replaced := spellings(earlier) or spellings(stored) - spellings(keys):
            self._warnings.warn(
                "a row of %s replaces the row with the key %s, because the collation of %s treats both spellings as "
                "equal. This is harmless if the key has only changed its case. If the source has both rows, give the "
                "key an exact or _bin collation, and %s",
                table.name,
                ", ".join(map(repr, min(replaced))),
                ", ".join(key_columns[at] for at in places),
                READ_AGAIN if is_captured else "reset the connector's offsets",
                key=table.name,
            )
