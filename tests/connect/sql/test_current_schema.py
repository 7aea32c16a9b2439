"""Stored offsets decide whether `currentSchema` applies if `options` follows it, which release 0.4 ignored."""

from __future__ import annotations

import pytest

from moldau.connect import SinkRecord
from moldau.connect.sql.sink.connector import SqlSink
from moldau.connect.sql.sink.debezium import DebeziumSqlSink
from moldau.connect.sql.source.connector import SqlSource
from moldau.connect.testing import MemoryGroup, MemoryTopics
from tests.connect.sql.conftest import Target

SCHEMA_FIRST = "?currentSchema=shop&options=-c jit=off"
AS_IN_0_4 = "?options=-c jit=off"
APPLY = {"moldau.current.schema": "apply"}
IGNORE = {"moldau.current.schema": "ignore"}
QUERY = {"query": "SELECT * FROM t"}


@pytest.fixture
def database(postgresql: Target) -> Target:
    postgresql.sql("CREATE SCHEMA shop; CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE shop.t (id int PRIMARY KEY)")
    return postgresql


def write(database, parameters, number, settings=None, kind=SqlSink) -> str:
    """Write one record, and return the table that has received it."""
    sink = kind("c", {"connection.url": database.url + parameters, **(settings or {})})
    MemoryGroup([SinkRecord("t", 0, number, None, {"id": number})]).run(sink)
    [table] = [table for table in ("public.t", "shop.t") if (number,) in database.sql(f"TABLE {table}")]
    return table


def source(url, settings=None) -> SqlSource:
    polling = {"mode": "incrementing", "incrementing.column.name": "id", "topic.prefix": "p", "poll.interval.ms": "0"}
    return SqlSource("c", {"connection.url": url, **polling, **(settings or {})})


def read(database, topics, parameters, settings=None) -> list[int]:
    topics.records.clear()
    topics.run(source(database.url + parameters, settings))
    return [record.value["id"] for record in topics.records]


@pytest.mark.parametrize("kind", [SqlSink, DebeziumSqlSink])
def test_a_sink_stays_with_its_offsets_until_the_setting_moves_it(database, kind, caplog):
    write(database, AS_IN_0_4, 0, kind=kind)
    assert write(database, SCHEMA_FIRST, 1, kind=kind) == "public.t"
    assert "set moldau.current.schema=ignore" in caplog.text
    assert write(database, SCHEMA_FIRST, 2, APPLY, kind) == "shop.t"
    assert write(database, SCHEMA_FIRST, 3, kind=kind) == "shop.t"
    assert write(database, SCHEMA_FIRST, 4, IGNORE, kind) == "public.t"


def test_a_reset_of_its_offsets_does_not_move_a_sink(database):
    write(database, AS_IN_0_4, 0)
    sink = SqlSink("c", {"connection.url": database.url + SCHEMA_FIRST})
    sink.start()
    sink.change_offsets(None)
    sink.stop()
    assert write(database, SCHEMA_FIRST, 1) == "public.t"


def test_the_offsets_of_another_sink_do_not_count(database):
    write(database, AS_IN_0_4, 0)
    database.sql("UPDATE moldau_connect_offsets SET connector = 'other'")
    assert write(database, SCHEMA_FIRST, 1) == "shop.t"


@pytest.mark.parametrize("tables", [{}, {"table.whitelist": "t"}, {"table.include.list": "t"}])
def test_a_source_stays_with_its_offsets_until_the_setting_moves_it(database, tables):
    topics = MemoryTopics()
    database.sql("INSERT INTO t VALUES (1); INSERT INTO shop.t VALUES (11)")
    assert read(database, MemoryTopics(), SCHEMA_FIRST, tables) == [11]
    read(database, topics, AS_IN_0_4, tables)
    database.sql("INSERT INTO t VALUES (2)")
    assert read(database, topics, SCHEMA_FIRST, tables) == [2]
    assert read(database, topics, SCHEMA_FIRST, tables | APPLY) == [11]
    database.sql("INSERT INTO t VALUES (3); INSERT INTO shop.t VALUES (12)")
    assert read(database, topics, SCHEMA_FIRST, tables) == [12]


def test_the_offset_of_a_qualified_table_decides_nothing(database):
    topics = MemoryTopics()
    topics.positions.set({"protocol": "1", "table": "postgres.public.u"}, {"incrementing": 1})
    database.sql("CREATE TABLE u (id int PRIMARY KEY); INSERT INTO shop.t VALUES (11)")
    assert read(database, topics, SCHEMA_FIRST, {"table.whitelist": "public.u,t"}) == [11]


def test_a_query_that_ran_only_in_the_default_schema_stays_there(database):
    topics = MemoryTopics()
    topics.positions.set({"query": "query"}, {"incrementing": 1})
    database.sql("INSERT INTO t VALUES (1), (2); DROP TABLE shop.t")
    assert read(database, topics, SCHEMA_FIRST, QUERY) == [2]
    assert topics.positions.get({"query": "query"})["moldau_current_schema"] is False
    database.sql("INSERT INTO t VALUES (3); CREATE TABLE shop.t AS SELECT 11 AS id")
    assert read(database, topics, SCHEMA_FIRST, QUERY) == [3]


def test_a_query_that_runs_in_both_schemas_gets_a_warning(database, caplog):
    topics = MemoryTopics()
    topics.positions.set({"query": "query"}, {"incrementing": 1})
    database.sql("INSERT INTO shop.t VALUES (11)")
    assert read(database, topics, SCHEMA_FIRST, QUERY) == [11]
    assert "applies currentSchema to its query" in caplog.text


def test_offsets_decide_only_if_options_come_later_and_nothing_is_set():
    url = "jdbc:postgresql:shop"
    assert source(f"{url}?currentSchema=shop", {"connection.options": "-c jit=off"}).offsets_decide_schema
    assert not source(f"{url}{AS_IN_0_4}&currentSchema=shop").offsets_decide_schema
    assert not source(url + SCHEMA_FIRST, APPLY).offsets_decide_schema


def test_a_source_has_one_task_while_its_offsets_decide(database):
    assert source(database.url + SCHEMA_FIRST).divide(4) == [{}]
