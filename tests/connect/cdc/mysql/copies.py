"""A copy of a table, built from its records and their `moldau.` headers by the rules that sinks follow."""

from __future__ import annotations

import json
from typing import Any

from moldau.serialization.changes.snapshot_marks import SnapshotState, find_mark
from tests.connect.cdc.mysql.mysql_capture import MySqlCapture


def steps_of(record: Any) -> list[list[Any]]:
    """The old and new name in each step of a record's `moldau.renames`."""
    return [step[:2] for step in json.loads(dict(record.headers).get("moldau.renames", "[]"))]


def copy_of(capture: MySqlCapture, table: str) -> list[dict[str, Any]]:
    rows: list[tuple[int, dict[str, Any]]] = []  # each with the id of the snapshot under which it was written
    applied = 0
    for record in capture.records:
        if record.topic != f"db.shop.{table}":
            continue
        steps = steps_of(record)
        for old, new in steps[applied:]:
            for _, row in rows:
                value = row.pop(old, None)
                if new is not None:
                    row[new] = value
        applied = len(steps)
        op, before, after = ((record.value or {}).get(name) for name in ("op", "before", "after"))
        if op == "t":
            rows = []
        elif identity := record.key or before:
            rows = [entry for entry in rows if any(entry[1].get(name) != identity[name] for name in identity)]
        mark = find_mark(record.headers)
        if after is not None:
            rows.append((mark.id if mark else 0, dict(after)))
        if mark and mark.state in (SnapshotState.LAST, SnapshotState.READ):
            rows = [entry for entry in rows if entry[0] >= mark.id]
    return [row for _, row in rows]


def assert_equal(capture: MySqlCapture, *tables: str) -> None:
    """The copies have the source's rows. A column that a row lacks is NULL."""
    for table in tables:
        names = [row[0] for row in capture.sql(f"SHOW COLUMNS FROM {table}")]
        copied = copy_of(capture, table)
        assert {name for row in copied for name in row} <= set(names), table
        rows = sorted((tuple(row.get(name) for name in names) for row in copied), key=repr)
        assert rows == sorted(capture.sql(f"SELECT * FROM {table}"), key=repr), table


def read_tables(capture: MySqlCapture, start: int) -> set[str]:
    """The tables of which a snapshot gave rows from this record on."""
    values = [record.value for record in capture.records[start:] if record.value]
    return {value["source"]["table"] for value in values if value.get("op") == "r"}
