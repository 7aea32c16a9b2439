"""The records of the stream, and the place from which it resumes."""

from __future__ import annotations

import json
from decimal import Decimal

import psycopg
import pytest

from moldau.core.base.errors import ConfigError
from tests.support.apps.postgres_capture import Database, Run, summary

pytestmark = pytest.mark.external

TABLE = "CREATE TABLE t (id int PRIMARY KEY, v text)"
LARGE = "(SELECT string_agg(md5(n::text), '') FROM generate_series(1, 500) n)"


def test_inserts_updates_deletes_key_changes_and_truncates_are_captured(database: Database) -> None:
    database.run(TABLE, "INSERT INTO t VALUES (1, 'a')")
    with Run(database, {"skipped.operations": "none"}) as run:
        run.drain()
        database.run(
            "INSERT INTO t VALUES (2, 'b')",
            "UPDATE t SET v = 'c' WHERE id = 1",
            "UPDATE t SET id = 3 WHERE id = 2",
            "DELETE FROM t WHERE id = 1",
            "TRUNCATE t",
        )
        run.drain()
    records = run.records
    assert summary(records) == [
        ("r", 1, "a"),
        ("c", 2, "b"),
        ("u", 1, "c"),
        ("d", 2),
        (None, 2),
        ("c", 3, "b"),
        ("d", 1),
        (None, 1),
        ("t",),
    ]
    assert {each.topic for each in records} == {"db.public.t"}
    assert records[3].headers[0] == ("__debezium.newkey", b'{"id":3}')
    assert records[5].headers[0] == ("__debezium.oldkey", b'{"id":2}')


def test_each_change_has_the_columns_of_its_time(database: Database) -> None:
    database.run(TABLE)
    with Run(database) as run:
        database.run(
            "INSERT INTO t VALUES (1, NULL); DELETE FROM t",
            "ALTER TABLE t ALTER v SET NOT NULL, ADD n numeric(4,1); INSERT INTO t VALUES (2, 'b', 1.5)",
            "ALTER TABLE t DROP n; INSERT INTO t VALUES (3, 'c')",
            "CREATE TABLE gone (id int PRIMARY KEY); INSERT INTO gone VALUES (4); DROP TABLE gone",
        )
        records = [each for each in run.drain() if each.value and each.value["op"] == "c"]
    assert summary(records) == [("c", 1, None), ("c", 2, "b", Decimal("1.5")), ("c", 3, "c"), ("c", 4)]
    assert records[-1].key == {"id": 4}


def test_an_unchanged_large_value_is_a_placeholder_unless_the_key_changes(database: Database) -> None:
    database.run("CREATE TABLE t (id int PRIMARY KEY, n int, v text)", f"INSERT INTO t VALUES (1, 1, {LARGE})")
    [(large,)] = database.run("SELECT v FROM t")
    with Run(database, {"snapshot.mode": "no_data", "tombstones.on.delete": "false"}) as run:
        database.run("UPDATE t SET n = 2", "UPDATE t SET id = 2")
        database.run("ALTER TABLE t REPLICA IDENTITY FULL", "UPDATE t SET n = 3")
        found = summary(run.drain())
    assert found == [("u", 1, 2, "__debezium_unavailable_value"), ("d", 1), ("c", 2, 2, large), ("u", 2, 3, large)]


@pytest.mark.parametrize("metadata", ["false", "true"])
def test_it_resumes_inside_a_transaction(database: Database, metadata: str) -> None:
    database.run(TABLE)
    with Run(database, {"max.batch.size": "7", "provide.transaction.metadata": metadata}) as run:
        run.drain()
        with database.connection.cursor().copy("COPY t FROM STDIN") as copy:  # its rows share one LSN
            copy.write("".join(f"{number}\tx\n" for number in range(30)))
        for count in (1, 12, 23):  # the last batch of 7 must end before the 30th row, or it may include the commit
            run.until(lambda count=count: run.position.get("moldau_changes", 0) >= count)
            run.restart()
        run.drain()
    changes = [each for each in run.records if each.topic == "db.public.t"]
    assert summary(changes) == [("c", number, "x") for number in range(30)]
    if metadata == "true":
        assert [each.value["transaction"]["total_order"] for each in changes] == list(range(1, 31))
        xid = str(changes[0].value["source"]["txId"])
        marks = [each.value for each in run.records if each.topic == "db.transaction" and xid in each.key["id"][:5]]
        assert [(each["status"], each["event_count"]) for each in marks] == [("BEGIN", None), ("END", 30)]


def test_transactions_come_in_commit_order_across_a_restart(database: Database) -> None:
    database.run(TABLE)
    with Run(database) as run, psycopg.connect(database.server.address) as slow:
        slow.execute("INSERT INTO t VALUES (1, 'began first')")
        database.run("INSERT INTO t VALUES (2, 'committed first')")
        run.drain()
        run.restart()
        slow.commit()
        run.drain()
    assert [each.key["id"] for each in run.records] == [2, 1]


def test_it_continues_inside_the_transaction_of_a_debezium_offset(database: Database) -> None:
    database.run(TABLE, "CREATE PUBLICATION dbz_publication FOR ALL TABLES")
    database.run("SELECT pg_create_logical_replication_slot('debezium', 'pgoutput')")
    database.run("SELECT pg_copy_logical_replication_slot('debezium', 'same')")
    database.run("INSERT INTO t VALUES (1)", "INSERT INTO t VALUES (2), (3), (4)", "INSERT INTO t VALUES (5)")
    with Run(database, {"slot.name": "same", "snapshot.mode": "no_data"}) as first:
        source = first.drain()[2].value["source"]
    offset = {"lsn": source["lsn"], "lsn_proc": source["lsn"], "txId": source["txId"], "messageType": "INSERT"}
    run = Run(database)
    run.positions.set({"server": "db"}, offset | {"lsn_commit": int(json.loads(source["sequence"])[0])})
    with run:
        assert [each.key["id"] for each in run.drain()] == [4, 5]


@pytest.mark.parametrize(("via_root", "topics"), [("false", ["low", "high"]), ("true", ["t", "t"])])
def test_changes_of_a_partitioned_table_go_to_the_root_or_partition_topics(
    database: Database, via_root: str, topics: list[str]
) -> None:
    database.run(
        "CREATE TABLE t (id int PRIMARY KEY) PARTITION BY RANGE (id)",
        "CREATE TABLE low PARTITION OF t FOR VALUES FROM (0) TO (10); CREATE TABLE high PARTITION OF t DEFAULT",
        "INSERT INTO t VALUES (1)",
    )
    with Run(database, {"publish.via.partition.root": via_root, "publication.autocreate.mode": "filtered"}) as run:
        database.run("INSERT INTO t VALUES (11)")
        records = run.drain()
    assert summary(records) == [("r", 1), ("c", 11)]
    assert [each.topic for each in records] == [f"db.public.{each}" for each in topics]


def test_a_delete_without_its_key_stops_the_connector(database: Database) -> None:
    database.run(TABLE, "INSERT INTO t VALUES (1, 'a')")
    with Run(database, {"message.key.columns": "public.t:v"}) as run:
        run.drain()
        database.run("DELETE FROM t")
        with pytest.raises(ConfigError, match="REPLICA IDENTITY FULL"):
            run.drain()
        run.restart({"event.processing.failure.handling.mode": "warn"})
        assert run.drain() == []
        assert run.source.counts["skipped_changes"] == 1


def test_a_value_without_a_form_is_counted_or_stops_the_connector(database: Database) -> None:
    database.run("CREATE TABLE t (id int PRIMARY KEY, n numeric(4,1) NOT NULL)", "INSERT INTO t VALUES (1, 'NaN')")
    with Run(database, {"event.converting.failure.handling.mode": "fail"}) as run:
        with pytest.raises(ConfigError, match=r"public\.t\.n cannot be converted"):
            run.drain()
        run.restart({"event.converting.failure.handling.mode": "warn"})
        assert summary(run.drain()) == [("r", 1, None)]
        assert run.source.counts["unconverted_values"] == 1


def test_heartbeats_run_their_query(database: Database) -> None:
    database.run(TABLE)
    with Run(
        database, {"heartbeat.interval.ms": "3600000", "heartbeat.action.query": "INSERT INTO t VALUES (1)"}
    ) as run:
        run.until(lambda: len(run.records) == 2)
    assert [each.topic for each in run.records] == ["__debezium-heartbeat.db", "db.public.t"]


def test_an_identity_without_the_key_is_warned_of(database: Database, caplog: pytest.LogCaptureFixture) -> None:
    database.run("CREATE TABLE t (id int PRIMARY KEY, u int NOT NULL UNIQUE)")
    database.run("ALTER TABLE t REPLICA IDENTITY USING INDEX t_u_key")
    with Run(database) as run:
        database.run("INSERT INTO t VALUES (1, 1)")
        run.drain()
    assert "its replica identity lacks the key column id" in caplog.text
