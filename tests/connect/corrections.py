"""The records with which stream programs correct their results, and the documented queries that read their marks."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any, NamedTuple

import duckdb

from tests.support.apps.connect_rig import ConnectRig
from tests.support.clients.producing import ProducerRecord, produce

RETRACT = ("moldau.retraction", b"true")
EARLY = ("moldau.early", b"true")
WITH_SCHEMAS = {"value.converter": "JsonConverter", "value.converter.schemas.enable": "true"}
_TYPES = {"page": "string", "window_start": "int64", "views": "int32"}
_SCHEMA = {"type": "struct", "fields": [{"field": name, "type": type_} for name, type_ in _TYPES.items()]}
_GUIDE = Path(__file__).parents[2] / "docs/connect/revisions.md"


def revision(number: int) -> tuple[str, bytes]:
    return "moldau.revision", b"%d" % number


class Result(NamedTuple):
    page: str
    window_start: int
    views: int
    headers: tuple[tuple[str, bytes], ...] = ()


RESULTS = [
    # a window with an early result and two revisions
    Result("window", 0, 1, (EARLY,)),
    Result("window", 0, 2),
    Result("window", 60, 9),
    Result("window", 0, 3, (revision(1),)),
    Result("window", 0, 4, (revision(2),)),
    # A session's retraction has the number of the result that it takes back. This session moves twice.
    Result("session", 30, 1),
    Result("session", 30, 1, (RETRACT,)),
    Result("session", 20, 2, (revision(1),)),
    Result("session", 20, 2, (revision(1), RETRACT)),
    Result("session", 10, 3, (revision(2),)),
    # The retraction of an OVER row has the number of the result that replaces it.
    Result("over", 5, 7),
    Result("over", 5, 7, (revision(1), RETRACT)),
    Result("over", 5, 8, (revision(1),)),
]
FIRST = [("over", 5, 7), ("session", 30, 1), ("window", 0, 2), ("window", 60, 9)]
FINAL = [("over", 5, 8), ("session", 10, 3), ("window", 0, 4), ("window", 60, 9)]
CORRECTIONS = len(RESULTS) - len(FIRST)


def produce_results(
    rig: ConnectRig, results: list[Result] = RESULTS, *, has_keys: bool = True, has_schemas: bool = False
) -> None:
    """Write the results to the rig's topic. A key has the page and the window, as in a windowed view."""
    records = []
    for page, start, views, headers in results:
        row = {"page": page, "window_start": start, "views": views}
        value = json.dumps({"schema": _SCHEMA, "payload": row} if has_schemas else row)
        key = json.dumps([page, start]) if has_keys else None
        records.append(ProducerRecord(value, key, headers=list(headers)))
    produce(rig.connection, "lines", records)


def final_query(table: str, *, has_keys: bool = True) -> str:
    """Return the guide's query for the final results in a table."""
    with_keys, without_keys = re.findall(r"```sql.*?\n(.*?)```", _GUIDE.read_text(), re.DOTALL)
    return (with_keys if has_keys else without_keys).replace("page_views", table)


def final_results(rows: list[dict[str, Any]], *, has_keys: bool = True) -> list[tuple[Any, ...]]:
    """Run the guide's query on the rows that a sink has stored."""
    columns = {"page": "text", "window_start": "int", "views": "int", "_revision": "int", "_retracted": "boolean"}
    with duckdb.connect() as database:
        database.execute(f"CREATE TABLE t ({', '.join(map(' '.join, columns.items()))})")
        database.executemany("INSERT INTO t VALUES (?, ?, ?, ?, ?)", [list(map(row.get, columns)) for row in rows])
        return sorted(database.execute(final_query("t", has_keys=has_keys)).fetchall())
