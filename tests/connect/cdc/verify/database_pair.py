"""Copies tables with the real connectors in the test's process, and compares them on a simulated clock."""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

import psycopg

from moldau.connect.records import Positions, SinkRecord, TopicPartition
from moldau.connect.runtime.config import ConnectorConfig, validate_config
from moldau.connect.runtime.source.source_conversion import to_record
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.connect.verify.report import Report
from moldau.connect.verify.verification import Limits, Verification
from tests.connect.cdc.mysql.mysql_capture import settings_for
from tests.support.apps.mariadb import MariaDB
from tests.support.apps.postgres_capture import CONNECTOR_CLASS, Database
from tests.support.apps.postgresql import PostgreSQL


class Side(NamedTuple):
    """`settings` are those of a connector for this database."""

    kind: str
    execute: Callable[[str], Any]
    close: Callable[[], None]
    settings: dict[str, str]

    def __call__(self, *statements: str) -> None:
        for statement in statements:
            self.execute(statement)


def postgresql_side(server: PostgreSQL, *, is_source: bool) -> Side:
    if is_source:
        database = Database(server)
        settings = {**database.settings, "connector.class": CONNECTOR_CLASS, "schema.include.list": "public"}
        return Side("postgresql", database.run, database.connection.close, settings)
    address = f"postgresql://postgres@127.0.0.1:{server.port}"
    with psycopg.connect(f"{address}/postgres", autocommit=True) as connection:
        if not connection.execute("SELECT FROM pg_database WHERE datname = 'replica'").rowcount:
            connection.execute("CREATE DATABASE replica TEMPLATE template0")
    connection = psycopg.connect(f"{address}/replica", autocommit=True)
    connection.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public")
    settings = {"connection.url": f"jdbc:postgresql://127.0.0.1:{server.port}/replica?user=postgres"}
    return Side("postgresql", lambda statement: connection.execute(statement.encode()), connection.close, settings)


def mysql_side(server: MariaDB, *, is_source: bool) -> Side:
    name = "shop" if is_source else "replica"
    server.emptied() if is_source else server.execute("DROP DATABASE IF EXISTS replica", "CREATE DATABASE replica")
    connection = server.connect()
    connection.select_db(name)
    settings = {"connection.url": f"jdbc:mysql://127.0.0.1:{server.port}/replica?user={server.user}"}
    if is_source:
        connector = "io.debezium.connector.mysql.MySqlConnector"
        settings = {**settings_for(server), "connector.class": connector, "database.include.list": name}
    return Side("mysql", connection.cursor().execute, connection.close, settings)


def sqlite_side(path: Path) -> Side:
    connection = sqlite3.connect(path, isolation_level=None)
    connection.execute("PRAGMA user_version = 1")  # creates the file
    return Side("sqlite", connection.execute, connection.close, {"connection.url": f"jdbc:sqlite:{path}"})


class Pair:
    def __init__(self, source: Side, target: Side, directory: Path) -> None:
        self.source, self.target = source, target
        self.directory = directory
        self.capture = {"name": "capture", **source.settings}
        self.sink = {
            "name": "sink",
            "connector.class": "io.confluent.connect.jdbc.JdbcSinkConnector",
            "topics.regex": r"db\..*",
            "table.name.format": "${source.table}",
            "insert.mode": "upsert",
            "pk.mode": "record_key",
            "auto.create": "true",
            **target.settings,
        }
        self.now_s = 0.0

    def _configs(self) -> list[ConnectorConfig]:
        return [validate_config(given, WorkerSettings({})) for given in (self.capture, self.sink)]

    def copy(self) -> None:
        """Write a snapshot of the source with the sink."""
        capture, sink_config = self._configs()
        source = capture.make_source()
        records = []
        source.previewing = source.once = True
        try:
            source.start(Positions())
            while (batch := source.poll(1)) is not None:
                records += map(to_record, batch.records)
        finally:
            source.stop()
        for config in (capture, sink_config):
            transformed = config.make_chain().apply(records)
            assert not transformed.rejected
            records = transformed.records
        sink: Any = sink_config.make()
        sink.start()
        try:
            sink.open([TopicPartition(topic, 0) for topic in {record.topic for record in records}])
            sink.put(
                [
                    SinkRecord(
                        r.topic,
                        partition=0,
                        offset=offset,
                        key=r.key,
                        value=r.value,
                        timestamp=0,
                        headers=r.headers,
                        value_schema=r.value_schema,
                        key_schema=r.key_schema,
                    )
                    for offset, r in enumerate(records)
                ]
            )
        finally:
            sink.stop()

    def verify(self, meanwhile: Callable[[], object] = lambda: None, **limits: Any) -> Report:
        """`meanwhile` is called in each pause."""

        def sleep(seconds: float) -> None:
            self.now_s += seconds
            meanwhile()

        chosen = Limits(**{"wait_s": 0, "range_rows": 3, **limits})
        return Verification(*self._configs(), chosen, now_s=lambda: self.now_s, sleep=sleep).run()

    def differences(self, meanwhile: Callable[[], object] = lambda: None, **limits: Any) -> list[tuple[Any, ...]]:
        """Each finding's kind, its key's values and its columns. All tables must have been compared."""
        report = self.verify(meanwhile, **limits)
        assert report.tables
        assert not any(table.problems or table.unchecked or table.is_absent for table in report.tables), report
        findings = [finding for table in report.tables for finding in table.findings]
        return sorted(((verdict.value, *key.values(), *columns) for verdict, key, columns in findings), key=repr)

    def files(self) -> list[str]:
        paths = [self.directory / "capture.json", self.directory / "sink.json"]
        for path, config in zip(paths, (self.capture, self.sink), strict=True):
            path.write_text(json.dumps({"name": config["name"], "config": config}))
        return list(map(str, paths))
