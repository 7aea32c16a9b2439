"""Change events of a source that is migrated, and a sink whose user follows its messages."""

from __future__ import annotations

import json
import random
import sqlite3
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import closing
from typing import Any

import pytest
from msgspec import structs

from moldau.connect import BadRecords, Schema, SinkRecord
from moldau.connect.sql.sink.debezium import DebeziumSqlSink
from moldau.connect.sql.sink.tables import UnusableTable
from tests.connect.sql.conftest import Target
from tests.connect.sql.sink.test_debezium import APPLY

FIXED = {"schema.evolution": "none"}
_SCHEMAS = {int: Schema("int32", optional=True), float: Schema("double", optional=True)}


def change(
    row: Mapping[str, Any],
    *steps: tuple[str, str | None],
    op: str = "u",
    key: Sequence[str] = ("id",),
    topic: str = "t",
    at: int = 1,
    types: Mapping[str, Schema] = {},
    connector: str = "postgresql",
    headers: Sequence[tuple[str, bytes]] = (),
) -> SinkRecord:
    """An event at the time `at`, after these renames."""
    fields = {name: types.get(name) or _SCHEMAS.get(type(value), Schema("string", True)) for name, value in row.items()}
    rows = Schema("struct", True, f"{topic}.Value", fields)
    source = {"connector": connector, "ts_ms": at}
    return SinkRecord(
        topic,
        0,
        0,
        {name: row[name] for name in key},
        {"before": dict(row) if op == "d" else None, "after": None if op == "d" else dict(row)}
        | {"source": source, "op": op},
        timestamp=at,
        headers=[*headers, *([("moldau.renames", json.dumps(steps).encode())] if steps else [])],
        value_schema=Schema("struct", name=f"{topic}.Envelope", fields={"before": rows, "after": rows}),
        key_schema=Schema("struct", name=f"{topic}.Key", fields={name: fields[name] for name in key}),
    )


def flattened(record: SinkRecord) -> SinkRecord:
    assert record.value_schema is not None
    return structs.replace(record, value=record.value["after"], value_schema=record.value_schema.fields["after"])


def random_history(rng: random.Random) -> tuple[list[str], list[tuple[Any, ...]], list[list[SinkRecord]]]:
    """The final columns and rows of a table whose columns come, go and change names, and its three partitions."""
    columns = ["a", "b"]
    steps = []
    rows: dict[int, dict[str, str | None]] = {}
    partitions: list[list[SinkRecord]] = [[], [], []]
    for at in range(1, 40):
        unused = [name for name in "abcde" if name not in columns]
        action = rng.randrange(6)
        keys = [rng.randrange(30)]
        if action == 0 and unused:
            columns.append(rng.choice(unused))
            keys = list(range(3))  # each partition has the new column before it is renamed
        elif action < 3 and len(columns) > 1:
            old = rng.choice(columns)
            new = rng.choice(unused) if unused and action == 1 else None
            steps.append((old, new))
            columns = [name for name in (new if name == old else name for name in columns) if name]
            for row in rows.values():
                row[new or "dropped"] = row.pop(old, None)
        for key in keys:
            rows[key] = {name: rng.choice([None, f"{name}{at}", f"{name}{at}"]) for name in columns}
            partitions[key % 3].append(change({"id": key, **rows[key]}, *steps, at=at))
    return columns, [(key, *map(rows[key].get, columns)) for key in sorted(rows)], partitions


class Copy:
    """Each `put` starts a task, which stops at the first bad record."""

    def __init__(self, target: Target, settings: Mapping[str, str] = {}) -> None:
        self.target = target
        self.settings = {"connection.url": target.url, **APPLY, **settings}
        self._offsets: Counter[object] = Counter()

    def task(self, *, skips_bad_records: bool = False) -> DebeziumSqlSink:
        sink = DebeziumSqlSink("c", self.settings)
        sink.skips_bad_records = skips_bad_records
        sink.start()
        return sink

    def send(self, sink: DebeziumSqlSink, *records: SinkRecord, partition: int = 0) -> None:
        placed = []
        for record in records:
            placed.append(structs.replace(record, partition=partition, offset=self._offsets[record.topic, partition]))
            self._offsets[record.topic, partition] += 1
        sink.open(sorted({record.origin for record in placed}))
        sink.put(placed)

    def put(self, *records: SinkRecord, skips_bad_records: bool = False) -> None:
        sink = self.task(skips_bad_records=skips_bad_records)
        try:
            self.send(sink, *records)
        finally:
            sink.stop()

    def stop_message(self, *records: SinkRecord, skips_bad_records: bool = False) -> str:
        with pytest.raises((BadRecords, UnusableTable)) as caught:
            self.put(*records, skips_bad_records=skips_bad_records)
        error = caught.value
        return next(iter(error.reasons.values())) if isinstance(error, BadRecords) else str(error)

    def obey(self, message: str, after: str = "run: ") -> None:
        statements = message.rpartition(after)[2]
        if self.target.sqlite:
            with closing(sqlite3.connect(self.target.url.removeprefix("jdbc:sqlite:"))) as database:
                database.executescript(statements)
        else:
            self.target.sql(statements)

    def rows(self, columns: str = "*", table: str = "t") -> list[tuple[Any, ...]]:
        return self.target.sql(f"SELECT {columns} FROM {table} ORDER BY 1")
