"""Detects records that have none of a table's columns. They would otherwise silently become rows of NULLs."""

from __future__ import annotations

import logging
from collections.abc import Collection
from typing import Any

from moldau.serialization.changes.wrappers import is_envelope
from moldau.streams.sql.topics.value_readers import folded

logger = logging.getLogger("moldau.streams")


class FieldCheck:
    def __init__(self, columns: Collection[str], key_columns: Collection[str]) -> None:
        self._names = {*columns, *map(folded, columns)}
        self._reads_events = not self._names.isdisjoint({"op", "before", "after"})
        self._unreported = [column for column in columns if column not in key_columns]

    def __call__(self, value: Any) -> None:
        """Check that a decoded value looks like a row of the table.

        Raise ValueError for an unexpected change event. Warn, only once, if a value has none of the table's columns.
        """
        if not value or not isinstance(value, dict):
            return
        if "op" in value and is_envelope(value) and not self._reads_events:
            raise ValueError("it is a change event: declare its table WITH (changes = 'debezium')")
        names = self._names
        if self._unreported and names.isdisjoint(value) and names.isdisjoint(folded(str(name)) for name in value):
            text = "a record has none of the columns %s, so they are NULL. The record has these fields: %.200s"
            logger.warning(text, ", ".join(self._unreported), ", ".join(map(str, value)))
            self._unreported = []
