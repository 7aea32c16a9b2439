"""A worker copies PostgreSQL's tables to SQLite, and the copy loses the rows that are gone without events."""

from __future__ import annotations

import sqlite3
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from moldau.connect.runtime.tasks import TaskState
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.postgres_capture import CONNECTOR_CLASS, Database

JSON = {"key.converter": "JsonConverter", "value.converter": "JsonConverter"}
TOPICS = {"topic.creation.default.partitions": "3", "topic.creation.default.replication.factor": "1"}
COMPACTED = {"topic.creation.default.cleanup.policy": "compact"}
FLATTEN = {"transforms": "flat", "transforms.flat.type": "io.debezium.transforms.ExtractNewRecordState"}
ROUTE = {"transforms.route.type": "RegexRouter", "transforms.route.regex": "db.public.(.*)"}
ROUTE |= {"transforms.route.replacement": "db.routed.$1"}


class Pipeline:
    def __init__(
        self, rig: ConnectRig, database: Database, path: Path, source: Mapping[str, str], sink: Mapping[str, str]
    ) -> None:
        self.rig = rig
        self.path = path
        self.source = {"name": "capture", "connector.class": CONNECTOR_CLASS, **database.settings, **JSON, **TOPICS}
        self.source |= source
        self.sink = {"name": "copy", "connector.class": "JdbcSink", "topics.regex": "db[.].*[.].*", **JSON}
        self.sink |= {"connection.url": f"jdbc:sqlite:{path}", "insert.mode": "upsert", "pk.mode": "record_key"}
        self.sink |= {"delete.enabled": "true", "auto.create": "true", **sink}

    def catch_up(self) -> None:
        for config in (self.source, self.sink):
            assert self.rig.once(config).failure is None

    def reset_offsets(self) -> None:
        with self.rig.worker(once=True) as worker:
            worker.create(self.source, TaskState.STOPPED)
            worker.change_offsets("capture", None)

    def rows(self, topic: str) -> list[Any]:
        with closing(sqlite3.connect(self.path)) as copy:
            return [key for (key,) in copy.execute(f'SELECT id FROM "{topic}" ORDER BY id')]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("source", "sink", "prefix"),
    [
        ({}, FLATTEN, "db.public"),
        pytest.param({}, {}, "db.public", marks=pytest.mark.prove),
        pytest.param({**FLATTEN, **ROUTE, "transforms": "flat,route"}, {}, "db.routed", marks=pytest.mark.prove),
    ],
)
def test_resetting_the_offsets_and_a_skipped_truncate_end_in_an_equal_copy(
    rig: ConnectRig, database: Database, tmp_path: Path, source: Mapping[str, str], sink: Mapping[str, str], prefix: str
) -> None:
    for table in ("shrunk", "emptied", "truncated"):
        database.run(f"CREATE TABLE {table} (id int PRIMARY KEY)", f"INSERT INTO {table} SELECT generate_series(0, 9)")
    pipeline = Pipeline(rig, database, tmp_path / "copy.db", {**source, **COMPACTED}, sink)
    pipeline.catch_up()
    pipeline.reset_offsets()
    database.run("DELETE FROM shrunk WHERE id > 1", "DELETE FROM emptied")
    database.drop_slots()
    assert rig.once(pipeline.source).failure is None
    database.run("TRUNCATE truncated", "INSERT INTO truncated VALUES (3), (20)")
    pipeline.catch_up()
    tables = [pipeline.rows(f"{prefix}.{table}") for table in ("shrunk", "emptied", "truncated")]
    assert tables == [[0, 1], [], [3, 20]]


@pytest.mark.external
def test_a_copy_that_marks_deleted_rows_loses_none(rig: ConnectRig, database: Database, tmp_path: Path) -> None:
    database.run("CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t VALUES (1), (2)")
    rewrite = {**FLATTEN, "transforms.flat.delete.tombstone.handling.mode": "rewrite"}
    pipeline = Pipeline(rig, database, tmp_path / "copy.db", {}, rewrite)
    pipeline.catch_up()
    database.run("TRUNCATE t", "INSERT INTO t VALUES (3)")
    pipeline.catch_up()
    assert pipeline.rows("db.public.t") == [1, 2, 3]


@pytest.mark.external
@pytest.mark.parametrize("source", [{}, {"skipped.operations": "none"}])
def test_a_table_without_a_key_is_not_doubled_by_a_snapshot(
    rig: ConnectRig, database: Database, tmp_path: Path, source: Mapping[str, str]
) -> None:
    database.run("CREATE TABLE t (id int)", "ALTER TABLE t REPLICA IDENTITY FULL", "INSERT INTO t VALUES (1), (1), (2)")
    sink = {"insert.mode": "insert", "pk.mode": "none", "delete.enabled": "false", "truncate.enabled": "true"}
    always = {**source, "snapshot.mode": "always"}
    pipeline = Pipeline(rig, database, tmp_path / "copy.db", always, {**sink, "moldau.envelopes": "apply"})
    pipeline.catch_up()
    database.run("TRUNCATE t", "INSERT INTO t VALUES (3), (3)")
    pipeline.catch_up()
    assert pipeline.rows("db.public.t") == [3, 3]
