"""Snapshots under concurrent changes and restarts: replaying the records gives the table, and no row comes twice."""

from __future__ import annotations

import json
import random
from collections import Counter
from collections.abc import Iterable
from typing import Any

import psycopg
import pytest

from moldau.client.config import Connection
from moldau.connect.cdc.postgresql.source import PostgresSource
from moldau.connect.records import Positions, SourceRecord
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.postgres_capture import Database, Run, summary
from tests.support.scale import seed_range
from tests.support.wire.topic_admin import make_topic

pytestmark = pytest.mark.external

PLACEHOLDER = "__debezium_unavailable_value"
SEEDS = seed_range("capture_snapshot_seeds", test=1, prove=15)
TABLES = ("numbered", "named", "keyless")
SIGNALS = {"signal.data.collection": "public.signals", "table.exclude.list": "public.signals"}
SIGNAL_TABLE = "CREATE TABLE signals (id serial PRIMARY KEY, type text, data text)"


def create_tables(database: Database, rows: int) -> None:
    """`large` is stored out of line in some rows. ICU sorts the names unlike their bytes."""
    large = "CASE WHEN n % 5 = 0 THEN repeat(md5(n::text), 90) END"
    database.run(
        "CREATE TABLE numbered (id int PRIMARY KEY, n int, large text)",
        'CREATE TABLE named (id text COLLATE "und-x-icu", n int, large text, p int DEFAULT 0, PRIMARY KEY (p, id))',
        "CREATE TABLE keyless (id int, n int, large text); ALTER TABLE keyless REPLICA IDENTITY FULL",
        *(f"ALTER TABLE {table} ALTER large SET STORAGE EXTERNAL" for table in TABLES),
        f"INSERT INTO numbered SELECT n * 1000, 0, {large} FROM generate_series(1, {rows}) n",
        f"INSERT INTO named SELECT chr(65 + n % 2 * 32 + n % 7) || n, 0, {large} FROM generate_series(1, {rows}) n",
        f"INSERT INTO keyless SELECT n % 20, 0, repeat('x', 99999 * (n < 5)::int) FROM generate_series(1, {rows}) n",
    )


def change_rows(database: Database, chance: random.Random, tables: Iterable[str]) -> None:
    for table in tables:
        for _ in range(3):
            row = f"ctid = (SELECT ctid FROM {table} ORDER BY md5(id::text || n || {chance.random()}) LIMIT 1)"
            new = f"'{chance.choice('aBcDeFg') if table == 'named' else ''}{chance.randrange(60_000)}'"
            choices = [f"UPDATE {table} SET n = n + 1 WHERE {row}"] * 2 + [f"DELETE FROM {table} WHERE {row}"]
            choices += [f"UPDATE {table} SET id = {new} WHERE {row}", f"INSERT INTO {table} VALUES ({new}, 0)"]
            try:
                database.run(chance.choice(choices))
            except psycopg.errors.UniqueViolation:
                continue


def replayed(records: Iterable[SourceRecord], table: str, *, strict: bool) -> Counter[tuple[Any, ...]]:
    """`strict`: a row arrives once, before its changes. Otherwise it is read once, and never goes back in time."""
    keyed: dict[Any, dict[str, Any]] = {}
    keyless: Counter[tuple[Any, ...]] = Counter()
    read = Counter[Any]()
    for record in records:
        if record.topic != f"db.public.{table}" or record.value is None:
            continue
        op, before, after = (record.value[name] for name in ("op", "before", "after"))
        if record.key is None:
            if before:
                assert keyless[tuple(before.values())] > 0
                keyless[tuple(before.values())] -= 1
            keyless.update([tuple(after.values())] if after else [])
            continue
        key = record.key["id"]
        old = keyed.pop(key, None)
        read[key] += op == "r"
        assert read[key] <= 1
        assert not strict or (old is None) == (op in "rc"), record
        if after:
            assert old is None or after["n"] - old["n"] == (op == "u"), record
            keyed[key] = after | {"large": old["large"]} if old and after["large"] == PLACEHOLDER else after
    return +keyless + Counter(tuple(each.values()) for each in keyed.values())


@pytest.mark.parametrize("seed", SEEDS)
def test_the_snapshot_resumes_after_any_batch(database: Database, seed: int) -> None:
    chance = random.Random(seed)
    create_tables(database, 40)
    restarts = Counter[str]()
    with Run(database, {"max.batch.size": "14"}) as run:

        def is_done() -> bool:
            return bool(run.position) and "moldau_snapshot" not in run.position

        def reads() -> list[str]:
            return [each.topic for each in run.records if each.value and each.value["op"] == "r"]

        while not is_done():
            before = len(reads())
            change_rows(database, chance, TABLES)
            if chance.random() < 0.3:  # perhaps while the stream catches up
                run.poll()
            else:
                run.until(lambda before=before: len(reads()) > before or is_done())
            restarts.update(reads()[-1:])
            run.restart()
        run.drain()
    assert len(restarts) == len(TABLES)
    for table in TABLES:
        assert replayed(run.records, table, strict=True) == Counter(database.run(f"SELECT * FROM {table}"))


@pytest.mark.parametrize("seed", SEEDS)
def test_tables_are_added_while_the_stream_goes_on(database: Database, seed: int) -> None:
    chance = random.Random(seed)
    create_tables(database, 40)
    database.run("CREATE TABLE first (id int PRIMARY KEY)")
    settings = {"table.include.list": "public.first", "incremental.snapshot.chunk.size": "6"}
    with Run(database, settings | {"publication.autocreate.mode": chance.choice(["all_tables", "filtered"])}) as run:
        run.drain()
        run.restart({"table.include.list": "public.(first|numbered|named|keyless)"})
        run.until(lambda: "moldau_incremental" in run.position)
        step = 0
        while "moldau_incremental" in run.position:
            step += 1
            database.run(f"INSERT INTO first VALUES ({step})")
            change_rows(database, chance, TABLES)
            run.poll()
            if step % 8 == 0:
                run.restart()
        run.drain()
    marks = [
        each.value["source"]["snapshot"] if each.topic != "db.public.first" else "live"
        for each in run.records
        if each.value
    ]
    assert "incremental" in marks[marks.index("live") :]
    assert marks.count("live") == step
    for table in TABLES:
        assert replayed(run.records, table, strict=False) == Counter(database.run(f"SELECT * FROM {table}"))


def test_a_new_table_waits_for_the_writers_that_began_before_it_was_published(database: Database) -> None:
    database.run("CREATE TABLE a (id int PRIMARY KEY)", "CREATE TABLE b (id int PRIMARY KEY)")
    settings = {"table.include.list": "public.a", "publication.autocreate.mode": "filtered"}
    with Run(database, settings) as run, psycopg.connect(database.server.address) as writer:
        run.drain()
        writer.execute("INSERT INTO b VALUES (1)")
        run.restart({"table.include.list": "public.a,public.b"})
        database.run("INSERT INTO a VALUES (7)")
        run.until(lambda: run.records)
        writer.commit()
        run.drain()
    assert summary(run.records) == [("c", 7), ("r", 1)]


def test_a_table_that_is_created_later_is_found(database: Database) -> None:
    with Run(database, {"publication.autocreate.mode": "filtered", "table.poll.interval.ms": "1"}) as run:
        database.run("CREATE TABLE later (id int PRIMARY KEY); INSERT INTO later VALUES (1)")
        run.until(lambda: run.records)
        database.run("INSERT INTO later VALUES (2)")
        run.drain()
    assert summary(run.records) == [("r", 1), ("c", 2)]


@pytest.mark.parametrize(("kind", "mark"), [("incremental", "incremental"), ("BLOCKING", "last")])
def test_a_signal_reads_a_table_again(database: Database, kind: str, mark: str) -> None:
    database.run(SIGNAL_TABLE, "CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t VALUES (1), (2), (3)")
    condition = {"data-collection": "public.t", "filter": "id % 2 = 1"}
    data = json.dumps({"data-collections": ["public.t"], "type": kind, "additional-conditions": [condition]})
    with Run(database, {**SIGNALS, "snapshot.mode": "no_data"}) as run:
        database.run(
            f"INSERT INTO signals (type, data) VALUES ('execute-snapshot', '{{'), ('execute-snapshot', '{data}')"
        )
        run.drain()
        assert run.source.counts["invalid_signals"] == 1
    assert summary(run.records) == [("r", 1), ("r", 3)]
    assert run.records[-1].value["source"]["snapshot"] == mark


def test_a_signal_from_a_topic_is_followed_once(database: Database, rig: ConnectRig, connection: Connection) -> None:
    del rig  # it deletes the topic
    database.run("CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    make_topic(connection.bootstrap, "db-signal", 1)
    producer = connection.producer({})
    for key in ("another connector", "db"):
        producer.produce("db-signal", '{"type": "execute-snapshot", "data": {"data-collections": ["public.t"]}}', key)
    assert producer.flush(60) == 0
    settings = {"signal.enabled.channels": "kafka", "signal.kafka.bootstrap.servers": connection.bootstrap}
    with Run(database, settings | {"snapshot.mode": "no_data", "signal.poll.interval.ms": "1"}) as run:
        run.until(lambda: run.records)
        run.restart()
        producer.produce("db-signal", '{"type": "log", "data": {"message": "the last"}}', "db")
        assert producer.flush(60) == 0
        run.until(lambda: run.position["moldau_signal_offset"] == 3)
        run.drain()
    assert summary(run.records) == [("r", 1)]


def test_a_preview_creates_nothing(database: Database) -> None:
    database.run("CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    source = PostgresSource("preview", database.settings)
    records = []
    source.previewing = source.once = True
    try:
        source.start(Positions())
        while batch := source.poll(0.01):
            records += batch.records
    finally:
        source.stop()
    assert summary(records) == [("r", 1)]
    assert database.run("SELECT slot_name FROM pg_replication_slots UNION SELECT pubname FROM pg_publication") == []


def test_a_table_that_is_rewritten_during_the_snapshot_is_not_read_as_empty(database: Database) -> None:
    database.run("CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    with Run(database) as run:
        database.run("ALTER TABLE t ALTER id TYPE bigint")
        assert summary(run.drain()) == [("r", 1)]


def test_initial_only_reads_the_selected_rows_and_creates_nothing(database: Database) -> None:
    database.run("CREATE TABLE t (id int PRIMARY KEY, v text)", "INSERT INTO t VALUES (1, 'a'), (2, 'b')")
    overrides = "snapshot.select.statement.overrides"
    settings = {overrides: "public.t", f"{overrides}.public.t": "SELECT id FROM t WHERE id % 2 = 0;"}
    with Run(database, settings | {"snapshot.mode": "initial_only"}) as run:
        run.until(lambda: run.records)
        run.restart()
        run.poll()
    assert summary(run.records) == [("r", 2, None)]
    assert database.run("SELECT slot_name FROM pg_replication_slots UNION SELECT pubname FROM pg_publication") == []


@pytest.mark.parametrize("is_included", [True, False])
def test_a_generated_column_is_in_the_snapshot_unless_turned_off(database: Database, is_included: bool) -> None:
    database.run("CREATE TABLE t (id int PRIMARY KEY, twice int GENERATED ALWAYS AS (id * 2) STORED)")
    database.run("INSERT INTO t VALUES (4)")
    with Run(database, {"snapshot.generated.columns": str(is_included)}) as run:
        [record] = run.drain()
    assert record.value["after"] == ({"id": 4, "twice": 8} if is_included else {"id": 4})


def test_a_table_that_is_renamed_into_the_list_is_read(database: Database) -> None:
    filled = "CREATE TABLE {0} (id int PRIMARY KEY); INSERT INTO {0} VALUES ({1})"
    database.run(filled.format("old", 1), filled.format("in_a", 2))
    run = Run(database, {"table.include.list": "public.in_.*"})
    with run:
        assert summary(run.drain()) == [("r", 2)]
    database.run("ALTER TABLE old RENAME TO in_b", f"{filled.format('draft', 3)}; ALTER TABLE draft RENAME TO in_c")
    database.run(filled.format("in_d", 4), "ALTER TABLE in_d ADD v int")
    with run:
        assert sorted(summary(run.drain())) == [("c", 4), ("r", 1), ("r", 3)]
