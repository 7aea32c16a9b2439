"""Polling loses no row, and waits only for the transactions that could add one."""

from __future__ import annotations

from collections.abc import Mapping

import psycopg
import pytest

from moldau.connect import Position
from moldau.connect.sql.postgresql import catalog
from moldau.connect.sql.source.connector import SqlSource
from moldau.connect.testing import MemoryTopics
from tests.connect.sql.conftest import Target, on_servers

BY_TIME = {"mode": "timestamp", "timestamp.column.name": "at"}
BY_NUMBER = {"mode": "incrementing", "incrementing.column.name": "n"}


def _read(url: str, settings: Mapping[str, str], topics: MemoryTopics | None = None) -> list[int]:
    topics = topics or MemoryTopics()
    before = len(topics.records)
    source = SqlSource("c", {"connection.url": url, "topic.prefix": "", "poll.interval.ms": "0", **settings})
    source.once = True
    topics.run(source, wait_s=5)
    return sorted(record.value["id"] for record in topics.records[before:])


def test_writers_of_partitions_and_of_tables_behind_views_count(postgresql: Target) -> None:
    postgresql.sql(
        """CREATE TABLE t (id serial) PARTITION BY RANGE (id); CREATE TABLE part PARTITION OF t DEFAULT;
        CREATE VIEW v AS SELECT * FROM t; CREATE TABLE other (id serial)"""
    )
    url = postgresql.url.removeprefix("jdbc:")
    with psycopg.connect(url) as writer, psycopg.connect(url, autocommit=True) as reader:
        writer.execute("INSERT INTO other DEFAULT VALUES")
        assert not catalog.writers(reader, "t", None)
        assert not catalog.writers(reader, "t", "id")
        writer.execute("INSERT INTO part VALUES (1)")
        assert catalog.writers(reader, "t", None)
        assert catalog.writers(reader, "v", None)


@on_servers
@pytest.mark.parametrize("more", [BY_NUMBER, BY_NUMBER | BY_TIME | {"mode": "timestamp+incrementing"}])
def test_rows_with_a_repeated_number_are_read_across_batches(target: Target, more: dict[str, str]) -> None:
    target.sql("CREATE TABLE t (id int, n int, at timestamp)")
    target.sql("CREATE INDEX by_n ON t (n)")
    rows = ", ".join(f"({number}, {number // 3}, '2026-01-01 00:00:00')" for number in range(30))
    target.sql(f"INSERT INTO t VALUES {rows}")
    for size in ("2", "4"):
        assert _read(target.url, more | {"batch.max.rows": size}) == list(range(30))


def test_a_number_repeated_in_a_child_table_loses_no_row(postgresql: Target) -> None:
    postgresql.sql(
        """CREATE TABLE t (id int, n int PRIMARY KEY); CREATE TABLE child () INHERITS (t);
        INSERT INTO t VALUES (1, 1); INSERT INTO child VALUES (2, 1)"""
    )
    assert _read(postgresql.url, BY_NUMBER | {"batch.max.rows": "1", "table.whitelist": "t"}) == [1, 2]


def test_a_later_row_with_the_last_number_is_read(target: Target) -> None:
    target.sql("CREATE TABLE t (id int, n int)")
    target.sql("INSERT INTO t VALUES (1, 1), (2, 2)")
    topics = MemoryTopics()
    assert _read(target.url, BY_NUMBER, topics) == [1, 2]
    assert _read(target.url, BY_NUMBER, topics) == []
    target.sql("INSERT INTO t VALUES (3, 2)")
    assert _read(target.url, BY_NUMBER, topics) == [2, 3]


@pytest.mark.parametrize("zone", ["America/New_York", "Asia/Tokyo"])
def test_times_in_utc_or_in_the_connection_zone_are_polled(postgresql: Target, zone: str) -> None:
    postgresql.sql(
        f"""CREATE TABLE in_utc AS SELECT 1 AS id, now() AT TIME ZONE 'UTC' AS at;
        CREATE TABLE in_zone AS SELECT 2 AS id, now() AT TIME ZONE '{zone}' AS at"""
    )
    assert _read(f"{postgresql.url}?options=-ctimezone%3D{zone}", BY_TIME) == [1, 2]


@pytest.mark.parametrize("writer", ["confluent", "moldau"])
def test_stored_offsets_are_continued(target: Target, writer: str) -> None:
    target.sql("CREATE TABLE t (id int PRIMARY KEY, at timestamp(6))")
    target.sql("INSERT INTO t VALUES (1, '2024-01-01 00:00:00.123456'), (2, '2024-01-01 00:00:00.125')")
    stored: Position = {"timestamp": 1704067200123, "timestamp_nanos": 123456000, "incrementing": 1}
    if writer == "moldau":
        stored = {"timestamp": f"2024-01-01{' ' if target.sqlite else 'T'}00:00:00.123456", "incrementing": 1}
    topics = MemoryTopics()
    if target.sqlite:
        table = "t"
    elif "postgresql" in target.url:
        table = "postgres.public.t"
    else:
        table = "shop.t"
    topics.positions.set({"protocol": "1", "table": table}, stored)
    assert _read(target.url, BY_TIME | {"mode": "timestamp+incrementing"}, topics) == [2]


def test_a_table_without_a_key_stops_no_other(target: Target, caplog: pytest.LogCaptureFixture) -> None:
    target.sql("CREATE TABLE a (id int)")
    target.sql("CREATE TABLE b (id int PRIMARY KEY)")
    target.sql("INSERT INTO b VALUES (1)")
    assert _read(target.url, {"mode": "incrementing"}) == [1]
    assert caplog.text.count("does not read the table a") == 1


def test_once_reads_a_whole_table_once(sqlite: Target) -> None:
    sqlite.sql("CREATE TABLE t AS SELECT 1 AS id")
    assert _read(sqlite.url, {"mode": "bulk"}) == [1]


def test_lost_microseconds_are_reported(postgresql: Target, caplog: pytest.LogCaptureFixture) -> None:
    postgresql.sql("CREATE TABLE t AS SELECT 1 AS id, timestamp '2026-01-01 00:00:00.000001' AS at")
    _read(postgresql.url, {"mode": "bulk"})
    assert "t.at has microseconds" in caplog.text


def test_text_is_read_from_a_database_without_an_encoding(postgresql: Target) -> None:
    url = postgresql.url.removeprefix("jdbc:")
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute("CREATE DATABASE ascii ENCODING 'SQL_ASCII' LOCALE 'C' TEMPLATE template0")
    ascii_url = url.removesuffix("postgres") + "ascii"
    Target(f"{ascii_url}?client_encoding=UTF8").sql("CREATE TABLE t AS SELECT 1 AS id, 'Žofín' AS name")
    topics = MemoryTopics()
    _read(ascii_url, {"mode": "bulk"}, topics)
    assert topics.records[0].value["name"] == "Žofín"
