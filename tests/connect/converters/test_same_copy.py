"""A table of every column type gives the same copy under every converter."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

import pytest

from moldau.connect.connector import BadRecords
from moldau.connect.records import SourceRecord
from tests.connect.cdc.mysql import every_type
from tests.connect.cdc.mysql.mysql_capture import MySqlCapture
from tests.connect.converters.captured import (
    CONFLUENT,
    CONVERTERS,
    DEBEZIUM,
    UNWRAP,
    Settings,
    converters,
    encoded,
    write,
)
from tests.support.apps import postgres_capture
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.mariadb import MariaDB
from tests.support.apps.postgres_capture import Database, Run, column_name
from tests.support.apps.postgresql import PostgreSQL

pytestmark = pytest.mark.external

# Capture itself leaves out or changes these, whatever the converter.
NOT_CAPTURED = ("int4multirange", "tsquery", "pg_lsn", "pair", "timetz", "timetz[]")
POSTGRESQL_COLUMNS = [column_name(name) for name in postgres_capture.TYPES if name not in NOT_CAPTURED]
POSTGRESQL_TABLE = (
    postgres_capture.create_types_table("every_type"),
    *postgres_capture.insert_all_types("every_type", 1),
    *(f"ALTER TABLE every_type DROP {column_name(name)}" for name in NOT_CAPTURED),
    "UPDATE every_type SET c_numeric_12_2_ = 1.20, c_numeric = 7 WHERE c_numeric_12_2_ = 'NaN' OR id IN (1, 5)",
    "UPDATE every_type SET c_numeric__ = '{1.5}', c_integer__ = '{NULL,4}', c_varbit = '0010' WHERE id IN (1, 3)",
    "UPDATE every_type SET c_varbit_20_ = '00' WHERE id = 3",
    "ALTER TABLE every_type ADD day date NOT NULL DEFAULT '2024-05-06', ADD price numeric(8,2) NOT NULL DEFAULT 1.50",
    "ALTER TABLE every_type ADD raw bytea NOT NULL DEFAULT '\\x00ff', ADD at time NOT NULL DEFAULT '00:01:00'",
    "ALTER TABLE every_type DROP CONSTRAINT every_type_pkey, ADD PRIMARY KEY (id, day, price, raw, at)",
    "ALTER TABLE every_type ALTER c_integer SET DEFAULT 5, ALTER c_text SET DEFAULT 'none'",
)


class Source(NamedTuple):
    """A captured table. Its copies are in the same database."""

    url: str
    sql: Callable[[str], list[tuple[Any, ...]]]
    records: Sequence[SourceRecord]
    like: str  # the statement that creates a table with the same columns
    columns: Sequence[str]  # expressions that compare them

    def rows(self, table: str) -> dict[tuple[Any, str], Any]:
        """The values by id and column."""
        rows = self.sql(f"SELECT {', '.join(self.columns)} FROM {table} ORDER BY id")
        return {(row[0], column): value for row in rows for column, value in zip(self.columns, row, strict=True)}

    def copy(self, table: str, capture: Settings, sink: Settings) -> dict[tuple[Any, str], Any]:
        write(encoded(self.records, capture), sink, self.url, table)
        return self.rows(table)

    def types(self, table: str) -> list[tuple[Any, ...]]:
        return self.sql(
            f"SELECT column_name, data_type FROM information_schema.columns WHERE table_name = '{table}' ORDER BY 1"
        )


@pytest.fixture(scope="module")
def database() -> Iterator[Database]:
    server = PostgreSQL(settings=postgres_capture.SERVER_SETTINGS)
    try:
        database = Database(server)
        with database.connection:
            yield database
    finally:
        server.stop()


@pytest.fixture(scope="module")
def postgresql(database: Database) -> Source:
    database.run(postgres_capture.TYPES_SETUP, *POSTGRESQL_TABLE)
    database.run(
        "CREATE TEMPORARY TABLE gone AS SELECT * FROM every_type WHERE id = 1",
        "UPDATE gone SET id = 99",
        "INSERT INTO every_type SELECT * FROM gone",
    )
    with Run(database, {"interval.handling.mode": "string"}) as capture:
        capture.drain()
        database.run("DELETE FROM every_type WHERE id = 99", "UPDATE every_type SET c_smallint = 1 WHERE id > 4")
        capture.drain()
    records = [record for record in capture.records if record.topic == "db.public.every_type"]
    columns = [f"{name}::text" for name in ("id", "day", "price", "raw", "at", *POSTGRESQL_COLUMNS)]
    url = f"postgresql://postgres@127.0.0.1:{database.server.port}/postgres"
    return Source(url, database.run, records, "CREATE TABLE {} (LIKE every_type INCLUDING ALL)", columns)


@pytest.fixture(scope="module")
def mariadb() -> Iterator[Source]:
    server = MariaDB()
    try:
        url = f"jdbc:{server.emptied()}?useSSL=false"
        binlog = MySqlCapture(server)
        binlog.sql(every_type.create(every_type.MARIADB), *every_type.inserts(every_type.MARIADB, 1))
        binlog.run()
        binlog.sql("DELETE FROM every_type WHERE id = 3", "UPDATE every_type SET c_tiny = 9")  # it has zero dates
        binlog.run()
        records = [
            record for record in binlog.records if record.topic.endswith(".every_type") and record.key != {"id": 3}
        ]
        yield Source(url, server.execute, records, "CREATE TABLE {} LIKE every_type", ["id", *every_type.MARIADB])
    finally:
        server.stop()


@pytest.fixture(params=["postgresql", "mariadb"])
def source(request: pytest.FixtureRequest) -> Source:
    captured: Source = request.getfixturevalue(request.param)
    return captured


def table_name(*parts: str) -> str:
    return "_".join(parts).lower().replace(" ", "_")


def same_as_with_schemas(source: Source, table: str, capture: Settings, sink: Settings, own: Settings) -> None:
    """Assert that the sink creates the same table as with JsonConverter and its schemas."""
    with_schemas = converters("JsonConverter")
    expected = source.copy(f"{table}_0", {**capture, **with_schemas}, {**sink, **with_schemas})
    assert source.copy(table, {**capture, **own}, {**sink, **own}) == expected
    assert source.types(table) == source.types(f"{table}_0")


@pytest.mark.parametrize("converter", CONVERTERS)
def test_every_converter_gives_the_same_copy(source: Source, converter: str, registry: str) -> None:
    own = converters(converter, registry)
    existing = table_name("existing", converter)
    source.sql(source.like.format(existing))
    assert source.copy(existing, own, CONFLUENT | own) == source.rows("every_type")
    same_as_with_schemas(source, table_name("created", converter), {}, DEBEZIUM, own)


RENAME = {"transforms.rename.type": "ReplaceField$Value", "transforms.rename.renames": "c_date:d"}
RENAME |= {"transforms.back.type": "ReplaceField$Value", "transforms.back.renames": "d:c_date"}


@pytest.mark.parametrize(
    "converter",
    [
        name if name in ("default", "ProtobufConverter") else pytest.param(name, marks=pytest.mark.prove)
        for name in CONVERTERS
    ],
)
@pytest.mark.parametrize("side", ["source", "sink"])
def test_transforms_on_either_side_keep_types_and_nulls(
    source: Source, converter: str, side: str, registry: str
) -> None:
    own = converters(converter, registry)
    table = table_name("flat", side, converter)
    rename = {name: value for name, value in RENAME.items() if ".rename." in name}
    back = {name: value for name, value in RENAME.items() if ".back." in name}
    if side == "source":
        capture = UNWRAP | rename | {"transforms": "unwrap,rename"}
        sink = back | {"transforms": "back"}
    else:
        capture = {}
        sink = UNWRAP | RENAME | {"transforms": "unwrap,rename,back"}
    source.sql(source.like.format(table))
    assert source.copy(table, capture | own, DEBEZIUM | sink | own) == source.rows("every_type")


def test_a_flattened_time_without_types_is_milliseconds_only_for_a_column_with_three_digits(
    postgresql: Source,
) -> None:
    kept = {"transforms": "unwrap,keep", "transforms.keep.type": "ReplaceField$Value"}
    for column, table in (("c_time_3_", "coarse"), ("c_time", "fine")):
        postgresql.sql(f"CREATE TABLE {table} AS SELECT id, {column} FROM every_type WHERE false")
    sink = CONFLUENT | {"pk.mode": "none", "insert.mode": "insert", "delete.enabled": "false"}
    first = [record for record in postgresql.records if record.key["id"] == 1]

    def copy(column: str, table: str) -> None:
        capture = UNWRAP | kept | {"transforms.keep.include": f"id,{column}", "moldau.types.header": "false"}
        write(encoded(first, capture), sink, postgresql.url, table)

    copy("c_time_3_", "coarse")
    assert postgresql.sql("SELECT c_time_3_::text FROM coarse") == [("12:34:56.789",)]
    with pytest.raises(BadRecords, match="c_time in fine: 45296789012 could be milliseconds or microseconds"):
        copy("c_time", "fine")


@pytest.mark.parametrize("converter", ["plain JSON", "JsonConverter"])
def test_the_fast_path_sends_the_same_headers(
    postgresql: Source, database: Database, rig: ConnectRig, converter: str
) -> None:
    own = converters(converter)
    table = table_name("fast", converter)
    capture = {"name": table, "connector.class": "PostgresConnector", **database.settings, **own, "slot.name": table}
    capture |= {"table.include.list": "public.every_type", "interval.handling.mode": "string"}
    database.run(postgresql.like.format(table))
    assert rig.once(capture).failure is None
    database.run("UPDATE every_type SET c_smallint = c_smallint WHERE id <> 2")
    assert rig.once(capture).failure is None
    sink = DEBEZIUM | own | {"topics.regex": "db.public.every_type", "table.name.format": table}
    assert rig.once(sink | {"name": f"{table}_sink", "connection.url": postgresql.url}).failure is None
    assert postgresql.rows(table) == postgresql.rows("every_type")
