"""The source on MariaDB: URLs, column types, and rows that commit late."""

from __future__ import annotations

import random
import threading
import time
import tracemalloc
from datetime import UTC, date, datetime
from datetime import time as time_of_day
from decimal import Decimal

import pytest

from moldau.connect import Positions
from moldau.connect.sql.address import parse_address
from moldau.connect.sql.mysql.address import MySQLAddress
from moldau.connect.sql.mysql.transactions import ServerWriters
from moldau.connect.testing import MemoryTopics
from tests.connect.sql.conftest import Target
from tests.connect.sql.source.test_settings import read, source
from tests.support.apps.mysql import MySQL


@pytest.mark.parametrize(
    ("url", "mode"),
    [
        ("jdbc:mysql://db/shop?serverTimezone=UTC&characterEncoding=UTF-8&rewriteBatchedStatements=true", "preferred"),
        ("jdbc:mysql://db/shop?useSSL=false&allowPublicKeyRetrieval=true", "disabled"),
        ("jdbc:mysql://db/shop?useSSL=true", "required"),
        ("jdbc:mariadb://db/shop?useSSL=true", "verify_identity"),
        ("jdbc:mysql://db/shop?useSSL=false&sslMode=VERIFY_CA", "verify_ca"),
        ("mysql://db/shop?ssl_ca=/ca.pem", "verify_identity"),
    ],
)
def test_urls_are_parsed_with_their_ssl_mode(url: str, mode: str) -> None:
    address = parse_address(url, "ann")
    assert isinstance(address, MySQLAddress)
    assert address.ssl_mode == mode
    assert address.parameters == {"host": "db", "port": 3306, "database": "shop", "user": "ann"}


@pytest.mark.parametrize("rest", ["db/shop?characterEncoding=latin1", "db/shop?trustCertificateKeyStoreUrl=x", "a,b/c"])
def test_unsupported_url_options_are_rejected(rest: str) -> None:
    with pytest.raises(ValueError, match="not supported"):
        parse_address(f"jdbc:mysql://{rest}")


def test_a_statement_is_a_writer_until_its_transaction_ends() -> None:
    writers = ServerWriters(lambda _: (), mariadb=True)
    first = writers.named({7: "insert"}, {})
    assert first & writers.named({7: "insert"}, {})
    assert first & writers.named({}, {100: 7})
    assert first & writers.named({7: "update"}, {100: 7})
    assert not first & writers.named({7: "insert"}, {101: 7})


COLUMNS = [
    ("tinyint(1)", "2", "int8", 2),
    ("tinyint unsigned", "255", "int16", 255),
    ("int unsigned", "4294967295", "int64", 2**32 - 1),
    ("bigint unsigned", "18446744073709551615", "decimal", Decimal(2**64 - 1)),
    ("decimal(30,10)", "12345678901234567890.5", "decimal", Decimal("12345678901234567890.5")),
    ("float", "16777215", "float", 16777215.0),
    ("float", "0.1", "float", 0.1),
    ("double", "0.30000000000000004", "double", 0.1 + 0.2),
    ("bit(1)", "1", "int8", 1),
    ("bit(12)", "2049", "int64", 2049),
    ("year", "2026", "date", date(2026, 1, 1)),
    ("date", "'0000-00-00'", "string", "0000-00-00"),
    ("time(3)", "'12:30:00.5'", "time", time_of_day(12, 30, 0, 500000)),
    ("time(1)", "'-100:00:01.5'", "string", "-100:00:01.500000"),
    ("datetime(3)", "'2026-03-01 12:00:00.123'", "timestamp", datetime(2026, 3, 1, 12, 0, 0, 123000, UTC)),
    ("timestamp", "'2026-03-01 14:00:00'", "timestamp", datetime(2026, 3, 1, 12, tzinfo=UTC)),
    ("varchar(9)", "'ü🙂'", "string", "ü🙂"),
    ("text CHARACTER SET latin1", "'é'", "string", "é"),
    ("enum('a','b')", "'b'", "string", "b"),
    ("set('a','b')", "'a,b'", "string", "a,b"),
    ("json", "'[1]'", "string", "[1]"),
    ("inet6", "'::1'", "string", "::1"),
    ("binary(2)", "x'00ff'", "bytes", b"\x00\xff"),
    ("longblob", "x'80'", "bytes", b"\x80"),
    ("point", "POINT(0, 0)", "bytes", bytes(4) + b"\x01\x01" + bytes(19)),
]


@pytest.mark.slow
@pytest.mark.parametrize("more", [{}, {"query": "SELECT * FROM t", "topic.prefix": "t"}])
def test_every_column_type_is_read_with_its_value_or_null(mariadb: Target, more: dict[str, str]) -> None:
    mariadb.sql(f"CREATE TABLE t ({', '.join(f'c{n} {each[0]} NULL' for n, each in enumerate(COLUMNS))})")
    mariadb.sql(f"SET time_zone = '+02:00'; INSERT INTO t VALUES ({', '.join(each[1] for each in COLUMNS)})")
    mariadb.sql("INSERT INTO t () VALUES ()")
    full, empty = read(mariadb, {"mode": "bulk", **more})
    found = [(schema.type, full.value[name]) for name, schema in full.value_schema.fields.items()]
    assert found == [each[2:] for each in COLUMNS]
    assert set(empty.value.values()) == {None}
    full, _ = read(mariadb, {"mode": "bulk", "connection.zeroDateTimeBehavior": "CONVERT_TO_NULL", **more})
    assert full.value["c11"] is None


def _write(target: Target, writer: int, committed: list[int]) -> None:
    chance = random.Random(writer)
    with target.connect_mariadb() as connection, connection.cursor() as cursor:
        for _ in range(80):
            connection.begin()
            cursor.execute("INSERT INTO t (slept) VALUES (SLEEP(%s))", [chance.choice([0, 0, 0.02])])
            number = cursor.lastrowid
            time.sleep(chance.choice([0, 0, 0.001, 0.05]))
            if chance.random() < 0.125:
                connection.rollback()
            else:
                connection.commit()
                committed.append(number)


@pytest.mark.external
def test_the_source_reads_from_a_real_mysql_server() -> None:
    server = MySQL()
    try:
        for mode in ("incrementing", "timestamp+incrementing"):
            target = Target(f"jdbc:{server.emptied()}", server)
            test_rows_of_concurrent_writers_come_once_through_restarts(target, mode)
        target.sql("CREATE TABLE j (doc json, at timestamp); INSERT INTO j VALUES ('[1]', '2026-03-01 12:00:00')")
        for more in ({"table.whitelist": "j"}, {"query": "SELECT * FROM j", "topic.prefix": "j"}):
            [record] = read(target, {"mode": "bulk", "connection.sslMode": "REQUIRED", **more})
            assert record.value == {"doc": "[1]", "at": datetime(2026, 3, 1, 12, tzinfo=UTC)}
        with pytest.raises(ConnectionError, match="certificate verify failed"):
            read(target, {"connection.sslMode": "VERIFY_CA"})
    finally:
        server.stop()


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["incrementing", "timestamp", "timestamp+incrementing"])
def test_rows_of_concurrent_writers_come_once_through_restarts(mariadb: Target, mode: str) -> None:
    mariadb.sql("CREATE TABLE t (id serial PRIMARY KEY, slept int, at timestamp(6) DEFAULT now(6), KEY (at, id))")
    settings = {"mode": mode, "timestamp.column.name": "at"}
    committed: list[int] = []
    writers = [threading.Thread(target=_write, args=(mariadb, number, committed)) for number in range(8)]
    topics = MemoryTopics()
    for writer in writers:
        writer.start()
    while any(writer.is_alive() for writer in writers):
        running = source(mariadb, settings)
        running.start(topics.positions)
        for _ in range(20):
            if batch := running.poll(0.01):
                topics.records += batch.records
                topics.positions.set(batch.partition, batch.position)
        running.stop()
    assert topics.records
    while topics.run(source(mariadb, settings)):
        pass
    assert committed != sorted(committed)
    assert sorted(record.value["id"] for record in topics.records) == sorted(committed)


@pytest.mark.slow
def test_a_user_who_cannot_see_transactions_is_told(mariadb: Target, caplog: pytest.LogCaptureFixture) -> None:
    mariadb.sql(
        "CREATE OR REPLACE USER reader@localhost IDENTIFIED BY 'hešlo'; GRANT SELECT ON shop.* TO reader@localhost"
    )
    mariadb.sql("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (2)")
    settings = {"connection.url": mariadb.url.replace("root@", "reader@"), "connection.password": "hešlo"}
    topics = MemoryTopics()
    topics.run(source(mariadb, settings))
    mariadb.sql("INSERT INTO t VALUES (1)")
    topics.run(source(mariadb, settings))
    assert [record.value["id"] for record in topics.records] == [2, 1]
    assert "GRANT PROCESS ON *.* TO 'reader'@'localhost'" in caplog.text


@pytest.mark.slow
def test_a_huge_result_is_streamed_and_can_be_abandoned(mariadb: Target) -> None:
    query = "SELECT seq, REPEAT('x', 1000) AS filler FROM seq_1_to_1000000000"
    running = source(mariadb, {"mode": "bulk", "query": query, "topic.prefix": "t"})
    running.start(Positions())
    tracemalloc.start()
    try:
        assert running.poll(0) is not None
        assert tracemalloc.get_traced_memory()[1] < 20 << 20
    finally:
        tracemalloc.stop()
        running.stop()


@pytest.mark.slow
def test_required_tls_does_not_fall_back(mariadb: Target) -> None:
    with pytest.raises(ConnectionError, match="SSL is required"):
        read(mariadb, {"connection.sslMode": "REQUIRED"})
