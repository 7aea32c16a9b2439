"""The rows that a reader has after it applied a capture's records in order, with their `moldau.` headers."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable
from typing import Any

from moldau.connect.records import SourceRecord
from moldau.serialization.changes.snapshot_marks import SnapshotState, find_mark

PLACEHOLDER = "__debezium_unavailable_value"

Row = dict[str, Any]


def rename_steps(record: SourceRecord) -> list[tuple[str, str | None]]:
    return [(old, new) for old, new, _ in json.loads(dict(record.headers).get("moldau.renames") or "[]")]


def comparable(rows: Iterable[Row]) -> Counter[str]:
    """A column that a row lacks is NULL."""
    return Counter(repr(sorted((name, value) for name, value in row.items() if value is not None)) for row in rows)


def copied_rows(records: Iterable[SourceRecord], topic: str) -> Counter[str]:
    """As in a table, a column keeps its value until a record has another."""
    rows: list[tuple[Row, int | None]] = []  # each with the snapshot that saw it last
    applied = 0
    for record in records:
        steps = rename_steps(record)
        mark = find_mark(record.headers)
        if record.topic != topic or (record.value is None and not (mark and mark.carrier)):
            continue
        for old, new in steps[applied:]:
            for row, _ in rows:
                value = row.pop(old, None)
                row.update({} if new is None else {new: value})
        applied = len(steps)
        op, before, after = ((record.value or {}).get(name) for name in ("op", "before", "after"))
        identity = record.key or before
        kept = {}
        same = [at for at, (row, _) in enumerate(rows) if identity and identity.items() <= row.items()]
        if op == "t":
            rows.clear()
        elif same:
            kept, _ = rows.pop(same[0])
        if after is not None:
            changed = {name: value for name, value in after.items() if value != PLACEHOLDER}
            rows.append((kept | changed, mark and mark.id))
        if mark is not None and mark.state in (SnapshotState.LAST, SnapshotState.READ):
            rows = [(row, seen_by) for row, seen_by in rows if seen_by == mark.id]
    return comparable(row for row, _ in rows)
