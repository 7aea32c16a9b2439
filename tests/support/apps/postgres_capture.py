"""Drives the PostgreSQL capture connector without a worker, and a table of every column type."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Self

import psycopg

from moldau.connect.cdc.postgresql.source import PostgresSource
from moldau.connect.converters import create_converter
from moldau.connect.destinations import Destinations
from moldau.connect.records import EncodedRecords, Positions, SourceRecord
from tests.support.apps.postgresql import PostgreSQL
from tests.support.waiting import wait_until

SERVER_SETTINGS = "wal_level = logical\nmax_replication_slots = 20\nmax_wal_senders = 20\nautovacuum = off\n"
CONNECTOR_CLASS = "io.debezium.connector.postgresql.PostgresConnector"

TYPES_SETUP = """
CREATE EXTENSION hstore; CREATE EXTENSION ltree; CREATE EXTENSION citext;
CREATE TYPE mood AS ENUM ('sad', 'ok', 'very happy'); CREATE TYPE pair AS (a int, b text);
CREATE DOMAIN price AS numeric(8, 3); CREATE DOMAIN code AS varchar(5); CREATE DOMAIN short_code AS code;
"""
# Each type, with literals for it.
TYPES: dict[str, list[str]] = {
    "boolean": ["t", "f"],
    "smallint": ["-32768", "7"],
    "integer": ["2147483647", "0"],
    "bigint": ["-9223372036854775808", "5"],
    "oid": ["4294967295"],
    "real": ["1.1", "NaN", "-Infinity", "3e38"],
    "double precision": ["0.1", "Infinity", "1e-300", "5"],
    "numeric(12,2)": ["1234.5", "-1.28", "0", "NaN", "1.28"],
    "numeric(30)": ["-123456789012345678901234567890"],
    "numeric(5,-2)": ["12300"],
    "numeric": ["3.14000", "-0.000001", "100", "NaN", "Infinity"],
    "money": ["1234.56", "-0.05"],
    "text": ['tab\t "quote" \\ \n\\N é😀', ""],
    "varchar(10)": ["abc"],
    "char(4)": ["ab"],
    '"char"': ["x"],
    "name": ["a name"],
    "citext": ["MiXed"],
    "bytea": ["\\x00ff5c", ""],
    "bit(1)": ["1", "0"],
    "bit(12)": ["101000000001", "000000000001", "000000000000"],
    "varbit(20)": ["101", "1000000000"],
    "varbit": ["110", ""],
    "date": ["2024-02-29", "1969-12-31", "0044-03-15 BC", "infinity", "-infinity", "12000-01-01"],
    "time": ["12:34:56.789012", "00:00:00", "24:00:00"],
    "time(3)": ["12:34:56.789"],
    "time(0)": ["23:59:59"],
    "timetz": ["12:34:56.789+02", "00:30:00+05:30", "23:00:00.000001-08"],
    "timestamp": ["2024-03-04 05:06:07.123456", "1969-12-31 23:59:59.5", "infinity", "-infinity", "1500-01-01 12:00"],
    "timestamp(3)": ["2024-03-04 05:06:07.123", "1969-12-31 23:59:59.999", "infinity"],
    "timestamptz": [
        "2024-03-04 05:06:07.123456+02",
        "2024-01-01 00:00Z",
        "infinity",
        "-infinity",
        "2024-01-01 0:0:0.5Z",
    ],
    "timestamptz(3)": ["2024-03-04 05:06:07.12Z", "0044-03-15 12:00Z BC", "12000-01-01 00:00Z"],
    "timestamptz(0)": ["2024-03-04 05:06:07Z"],
    "interval": ["1 year 2 months 3 days 04:05:06.78", "-1 day -0.5 seconds", "0"],
    "json": ['{"a":  [1, null]}'],
    "jsonb": ['{"b": 1, "a": "é"}'],
    "xml": ["<a>b</a>"],
    "uuid": ["a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"],
    "inet": ["192.0.2.1/24", "2001:db8::1"],
    "cidr": ["192.0.2.0/24"],
    "macaddr": ["08:00:2b:01:02:03"],
    "macaddr8": ["08:00:2b:01:02:03:04:05"],
    "int4range": ["[1,5]", "empty"],
    "int8range": ["(,9)"],
    "numrange": ["[1.5,2.5)"],
    "tsrange": ["[2024-01-01 10:00,2024-01-02)"],
    "tstzrange": ["[2024-01-01 10:00+02,infinity)"],
    "daterange": ["[2024-01-01,2024-02-01]"],
    "int4multirange": ["{[1,3),[5,7)}"],
    "point": ["(1.5,-2)"],
    "line": ["{1,2,3}"],
    "lseg": ["[(0,0),(1,1)]"],
    "box": ["(1,1),(0,0)"],
    "path": ["[(0,0),(1,1),(2,0)]", "((0,0),(1,1),(2,0))"],
    "polygon": ["((0,0),(1,1),(2,0))"],
    "circle": ["<(1,2),3>"],
    "tsvector": ["a:1 fat:2 cat"],
    "tsquery": ["fat & rat"],
    "pg_lsn": ["16/B374D848"],
    "hstore": ['a=>"x \\"y\\""', "k=>NULL", "", "b=>1, aa=>2, c=>3"],
    "ltree": ["a.b.c"],
    "mood": ["very happy", "sad"],
    "pair": ["(1,x)"],
    "price": ["1.5"],
    "short_code": ["abc"],
    "boolean[]": ["{t,NULL,f}"],
    "smallint[]": ["{1,2}"],
    "integer[]": ["{1,NULL,-3}", "{}", "[2:3]={7,8}"],
    "bigint[]": ["{9223372036854775807}"],
    "oid[]": ["{1}"],
    "real[]": ["{1.5,NaN}"],
    "double precision[]": ["{0.1}"],
    "numeric(6,2)[]": ["{1.5,NULL}"],
    "numeric[]": ["{1.50,2}"],
    "text[]": ['{a,"b c","NULL",NULL,"","q\\"\\\\",",{}"}'],
    "varchar(5)[]": ["{a,b}"],
    "char(2)[]": ["{a}"],
    "bytea[]": ['{"\\\\x01ff"}'],
    "date[]": ["{2024-02-29}"],
    "time[]": ["{12:34:56.789}"],
    "timetz[]": ["{12:34:56+02}"],
    "timestamp[]": ['{"2024-03-04 05:06:07.123456"}'],
    "timestamptz[]": ['{"2024-03-04 05:06:07.123456+02"}'],
    "uuid[]": ["{a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11}"],
    "json[]": ['{"{\\"a\\": 1}"}'],
    "jsonb[]": ['{"[1]"}'],
    "inet[]": ["{192.0.2.1}"],
    "int4range[]": ['{"[1,5)"}'],
    "mood[]": ['{ok,"very happy"}'],
    "ltree[]": ["{a.b}"],
}


def column_name(sql_type: str) -> str:
    return "c_" + "".join(each if each.isalnum() else "_" for each in sql_type)


def create_types_table(name: str) -> str:
    return f"CREATE TABLE {name} (id int PRIMARY KEY, {', '.join(f'{column_name(t)} {t}' for t in TYPES)})"


def insert_types(name: str, number: int, literals: Iterable[str | None]) -> str:
    values = ("NULL" if each is None else "'" + each.replace("'", "''") + "'" for each in literals)
    return f"INSERT INTO {name} VALUES ({number}, {', '.join(values)})"


def insert_all_types(name: str, first_id: int) -> list[str]:
    """Rows with every literal, then one of NULLs."""
    rows = range(max(map(len, TYPES.values())) + 1)
    return [
        insert_types(name, first_id + row, (each[row] if row < len(each) else None for each in TYPES.values()))
        for row in rows
    ]


class Database:
    """The emptied database of a server with `SERVER_SETTINGS`."""

    def __init__(self, server: PostgreSQL) -> None:
        self.server = server
        self.connection = psycopg.connect(server.emptied(), autocommit=True)
        self.drop_slots()
        for (name,) in self.run("SELECT quote_ident(pubname) FROM pg_publication"):
            self.run(f"DROP PUBLICATION {name}")
        self.settings = {
            "database.hostname": "127.0.0.1",
            "database.port": str(server.port),
            "database.user": "postgres",
            "database.dbname": "postgres",
            "topic.prefix": "db",
        }

    def run(self, *statements: str) -> list[tuple[Any, ...]]:
        """Each in its own transaction. Returns the rows of the last."""
        for statement in statements:
            cursor = self.connection.execute(statement.encode())
        return cursor.fetchall() if cursor.description else []

    def drop_slots(self) -> None:
        def are_dropped() -> bool:
            self.run("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE NOT active")
            return not self.run("SELECT 1 FROM pg_replication_slots")

        wait_until(are_dropped, "no slot is in use")


class _Topics(Destinations):
    def __init__(self, run: Run) -> None:
        self._run = run

    def has_records(self, topic: str) -> bool:
        return any(record.topic == topic for record in self._run.records)


class Run:
    """A connector and its topics. With `converter` settings, records are JsonConverter's bytes."""

    def __init__(
        self, database: Database, settings: Mapping[str, str] | None = None, converter: Mapping[str, str] | None = None
    ) -> None:
        self.database = database
        self.settings = {**database.settings, **(settings or {})}
        self.converter = converter
        self.positions = Positions()
        self.records: list[SourceRecord] = []
        self.is_direct = True  # whether the connector is offered the converters
        self.source: PostgresSource
        self._is_started = False

    def __enter__(self) -> Self:
        try:
            self.restart()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def stop(self) -> None:
        if self._is_started:
            self._is_started = False
            self.source.stop()

    def restart(self, settings: Mapping[str, str] | None = None, *, once: bool = False) -> None:
        """The connector does nothing at a stop, so this is also what follows a crash."""
        self.stop()
        self.settings |= settings or {}
        self.source = PostgresSource("test", self.settings)
        self._is_started = True
        self.source.destinations = _Topics(self)
        self.source.once = once
        if self.converter is not None:
            self._json = create_converter("JsonConverter", self.converter)
            self.source.converters = (self._json, self._json) if self.is_direct else None
        self.source.start(self.positions)

    @property
    def position(self) -> Mapping[str, Any]:
        return self.positions.get(self.source.partition) or {}

    def poll(self) -> bool:
        """Take and commit a batch. Returns whether there was one."""
        if (batch := self.source.poll(0.01)) is None:
            return False
        records = batch.records
        if self.converter is not None and not isinstance(records, EncodedRecords):
            encode = self._json.encode
            records = [
                SourceRecord(r.topic, encode(r.value, r.value_schema), encode(r.key, r.key_schema), None, r.headers)
                for r in records
            ]
        self.records += records
        self.positions.set(batch.partition, json.loads(json.dumps(batch.position)))
        self.source.committed(self.positions)
        return True

    def catch_up(self, settings: Mapping[str, str] | None = None) -> list[SourceRecord]:
        """Run the connector as `connect run --once` does. Returns the new records."""
        before = len(self.records)
        try:
            self.restart(settings, once=True)
            while self.poll():
                pass
        finally:
            self.stop()
        return self.records[before:]

    def until(self, condition: Callable[[], object]) -> None:
        def poll_while_busy() -> bool:
            while not condition():
                if not self.poll():
                    return False
            return True

        wait_until(poll_while_busy, state=lambda: f"{len(self.records)} records at {self.position}")

    def drain(self) -> list[SourceRecord]:
        """Read to the end of the log and of all snapshots. Returns the new records."""
        before = len(self.records)
        self.database.run("SELECT pg_logical_emit_message(true, 'drained', '')")
        marker = f"{self.source.prefix}.message"

        def is_marker(record: SourceRecord) -> bool:
            return record.topic == marker and "drained" in str(record.key)

        self.until(lambda: any(map(is_marker, self.records[before:])))
        self.until(lambda: not {"moldau_snapshot", "moldau_incremental"} & self.position.keys())
        self.records = [each for each in self.records if not is_marker(each)]
        return self.records[before:]


def summary(records: Iterable[SourceRecord]) -> list[tuple[Any, ...]]:
    """The operation and the new row's values, or the key's for a delete. A tombstone's operation is None."""
    found = []
    for each in records:
        op = each.value and each.value["op"]
        found.append((op, *((each.value and each.value["after"]) or each.key or {}).values()))
    return found
