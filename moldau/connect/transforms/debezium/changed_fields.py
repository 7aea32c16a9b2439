"""Implements Debezium's ExtractChangedRecordState, which lists the columns that an update has changed."""

from __future__ import annotations

from typing import Any

import msgspec

from moldau.connect.settings import Setting
from moldau.connect.transforms.base import Record, Transform
from moldau.connect.transforms.data import fields_of
from moldau.connect.transforms.debezium.envelope import envelope_of


class ExtractChangedRecordState(Transform):
    """Lists in headers which columns an update has changed, and which not.

    Each header is a JSON list. The transform needs the old row, which PostgreSQL sends with `REPLICA IDENTITY FULL`.
    Unlike in Debezium, bytes are compared by their content, and a null differs from the column's default.
    """

    changed_header = Setting("header.changed.name", str, "", doc="The header for the names of the changed columns.")
    unchanged_header = Setting("header.unchanged.name", str, "", doc="The header that lists the unchanged columns.")

    def apply(self, record: Record) -> Record:
        """Add headers that list the changed and the unchanged columns of a change event."""
        if (envelope := envelope_of(record)) is None:
            return record
        changed: list[str] = []
        unchanged: list[str] = []
        if envelope.get("before") is not None and envelope.get("after") is not None:
            before = fields_of(envelope["before"])
            for name, value in fields_of(envelope["after"]).items():
                (unchanged if _is_same(before.get(name), value) else changed).append(name)
        lists = ((self.changed_header, changed), (self.unchanged_header, unchanged))
        record.headers = [*record.headers, *((name, msgspec.json.encode(names)) for name, names in lists if name)]
        return record


def _is_same(before: Any, after: Any) -> bool:
    """Return whether two values are equal as in Java, where NaN equals itself and 1.0 differs from 1.00."""
    return before == after if isinstance(after, dict) else repr(before) == repr(after)
