"""The sink on MariaDB changes no value silently, and its transactions survive DDL and deadlocks."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from moldau.connect import BadRecords, TopicPartition
from moldau.connect.sql.mysql import writing
from moldau.connect.sql.sink.connector import SqlSink, UnusableTable
from tests.connect.sql.conftest import Target
from tests.connect.sql.sink.test_connector import MAKE, UPSERT, records, run
from tests.connect.sql.sink.test_statement_groups import TABLES, _check
from tests.support.scale import seed_range
from tests.support.waiting import wait_until

pytestmark = pytest.mark.external

# A type, a value that it keeps, and one that it would change.
VALUES: list[tuple[str, Any, Any]] = [
    ("decimal(6,2)", "1.25", "1.255"),
    ("float", 0.5, 16777217),
    ("double", 1e300, float("nan")),
    ("tinyint unsigned", 255, -1),
    ("varchar(2)", "é'", "ab "),
    ("varchar(2) CHARACTER SET latin1", "é", "😀"),
    ("binary(2)", b"ab", b"a"),
    ("datetime", "2026-03-01 12:00:00", "2026-03-01 12:00:00.5"),
    ("timestamp(3) NULL", "2026-03-01 12:00:00.5", "1960-01-01 00:00:00"),
    ("time", "-100:00:00", "12:00:00.5"),
    ("date", "0000-00-00", "infinity"),
    ("year", 2026, 26),
    ("enum('a','it''s')", "it's", "1"),
    ("set('a','b')", "a,b", "A"),
    ("bit(3)", 5, 8),
    ("json", '{"a": 1}', "{"),
]


def test_values_that_would_change_are_rejected(mariadb: Target) -> None:
    mariadb.sql(f"CREATE TABLE t ({', '.join(f'c{number} {each[0]}' for number, each in enumerate(VALUES))})")
    given = records(*((None, {f"c{number}": value}) for number, each in enumerate(VALUES) for value in each[1:]))
    assert [each.offset for each in run(mariadb, {}, given).refused] == list(range(1, len(given), 2))
    assert mariadb.sql("SELECT count(*) FROM t") == [(len(VALUES),)]


def test_keys_of_a_created_table_are_exact(mariadb: Target) -> None:
    keys = ["a", "A", "a ", "ä", "x" * 700]
    run(mariadb, UPSERT | MAKE, records(*((key, {"n": 1}) for key in keys), ("A", None)))
    assert sorted(key for (key,) in mariadb.sql("SELECT id FROM t")) == sorted(set(keys) - {"A"})


def test_keys_that_a_collation_takes_for_one_keep_their_order(mariadb: Target) -> None:
    mariadb.sql("CREATE TABLE t (id varchar(9) COLLATE utf8mb4_general_ci PRIMARY KEY, n int)")
    run(mariadb, UPSERT, records(("b", {"n": 1}), ("a", {"n": 1}), ("A", None), ("a ", {"n": 2}), ("B", {"n": 3})))
    assert mariadb.sql("SELECT * FROM t ORDER BY id") == [("a ", 2), ("B", 3)]


def test_an_upsert_never_overwrites_another_key(mariadb: Target) -> None:
    mariadb.sql(TABLES["unique"])
    assert len(run(mariadb, UPSERT, records((1, {"a": 1, "b": 1}), (2, {"a": 1, "b": 2}))).refused) == 1
    assert mariadb.sql("SELECT * FROM t") == [(1, 1, 1)]


@pytest.mark.parametrize("kind", TABLES)
def test_the_table_is_the_same_for_any_batching(mariadb: Target, kind: str) -> None:
    mariadb.sql(TABLES[kind].replace("REFERENCES t", "REFERENCES t (id)"))
    for seed in seed_range("sql_batchings", test=1, prove=200):
        _check(mariadb, kind, seed)


def test_ddl_commits_neither_rows_nor_offsets(mariadb: Target) -> None:
    mariadb.sql("CREATE TABLE t (id int PRIMARY KEY)")
    sink = SqlSink("c", {"connection.url": mariadb.url, **MAKE})
    sink.start()
    given = records((None, {"id": 1}), (None, {"id": 2, "added": 1}), (None, {"id": 1}), (None, {"id": 3, "x ": 1}))
    with pytest.raises(BadRecords) as caught:
        sink.put(given)
    sink.stop()
    assert list(caught.value.reasons) == [2, 3]
    assert mariadb.sql("SELECT * FROM t") == mariadb.sql("SELECT * FROM moldau_connect_offsets") == []


def test_a_table_without_transactions_is_rejected(mariadb: Target) -> None:
    mariadb.sql("CREATE TABLE t (id int) ENGINE=MyISAM")
    with pytest.raises(UnusableTable, match="ALTER TABLE `t` ENGINE=InnoDB"):
        run(mariadb, {}, records((None, {"id": 1})))


@pytest.mark.parametrize("is_during_batch", [False, True])
def test_a_table_that_loses_its_transactions_gets_no_row_twice(
    mariadb: Target, monkeypatch: pytest.MonkeyPatch, is_during_batch: bool
) -> None:
    mariadb.sql("CREATE TABLE t (id int)")
    given = records(*((None, {"id": number}) for number in range(3)))
    sink = SqlSink("c", {"connection.url": mariadb.url})
    sink.start()
    sink.put(given[:1])

    def alter_after_the_check(*_: object) -> bool:
        monkeypatch.undo()
        mariadb.sql("ALTER TABLE t ENGINE=MyISAM")
        return False

    if is_during_batch:
        monkeypatch.setattr(sink._db, "_is_altered", alter_after_the_check)
        sink.put(given[1:2])
    else:
        mariadb.sql("ALTER TABLE t ENGINE=MyISAM")
    with pytest.raises(UnusableTable, match="ENGINE=InnoDB"):
        sink.put(given[1 + is_during_batch :])
    sink.stop()
    mariadb.sql("ALTER TABLE t ENGINE=InnoDB")
    run(mariadb, {}, given)
    assert mariadb.sql("SELECT id FROM t ORDER BY id") == [(0,), (1,), (2,)]


def test_statements_stay_within_max_allowed_packet(mariadb: Target) -> None:
    mariadb.sql("SET GLOBAL max_allowed_packet = 65536")
    try:
        given = records(*((None, {"a": "é" * size}) for size in (20_000, 20_000, 40_000, 20_000)))
        assert [each.offset for each in run(mariadb, MAKE, given).refused] == [2]
    finally:
        mariadb.sql("SET GLOBAL max_allowed_packet = DEFAULT")
    assert mariadb.sql("SELECT count(*) FROM t") == [(3,)]


def test_a_deadlock_is_retried(mariadb: Target) -> None:
    mariadb.sql("CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t SELECT seq, 0 FROM seq_1_to_100")
    sink = SqlSink("c", {"connection.url": mariadb.url, **UPSERT, "retry.backoff.ms": "0"})
    sink.start()
    sink.open([TopicPartition("t", 0)])
    with ThreadPoolExecutor() as threads, mariadb.connect_mariadb() as other, other.cursor() as cursor:
        other.begin()
        cursor.execute("UPDATE t SET n = 1 WHERE id > 2")  # the server rolls back the smaller transaction
        put = threads.submit(sink.put, records((1, {"n": 7}), (100, {"n": 7})))
        wait_until(lambda: mariadb.sql("SHOW STATUS LIKE 'Innodb_row_lock_current_waits'")[0][1] != "0")
        cursor.execute("UPDATE t SET n = 1 WHERE id = 1")
        other.commit()
        put.result()
    sink.stop()
    assert sink.counts["retried_batches"] == 1
    assert mariadb.sql("SELECT id FROM t WHERE n = 7") == [(1,), (100,)]


def test_the_transaction_of_a_frozen_task_ends(mariadb: Target, monkeypatch: pytest.MonkeyPatch) -> None:
    mariadb.sql("CREATE TABLE t (n int)")
    frozen, successor = (SqlSink("c", {"connection.url": mariadb.url}) for _ in range(2))
    frozen.start()
    successor.start()
    given = records((None, {"n": 1}))
    write = frozen._write

    def freeze(batch: Any) -> None:
        write(batch)
        monkeypatch.undo()
        successor.put(given)  # it waits for the lock on the offset

    frozen._write = freeze  # type: ignore[method-assign]
    monkeypatch.setattr(writing, "_FROZEN_S", 1)
    with pytest.raises(ConnectionError, match="was lost"):
        frozen.put(given)
    frozen.stop()
    successor.stop()
    assert mariadb.sql("SELECT n FROM t") == [(1,)]
