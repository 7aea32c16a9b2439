"""A captured table and its replica end equal, while many write and the worker, broker and databases are killed.

The first kills hit the snapshot. TEST_BROKER=apache-kafka runs it on the oracle.
"""

from __future__ import annotations

import json
import random
import subprocess
import sys
import threading
from collections import Counter
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import psycopg
import pytest

from tests.conftest import Result
from tests.support.apps.postgres_capture import CONNECTOR_CLASS, SERVER_SETTINGS
from tests.support.apps.postgresql import PostgreSQL
from tests.support.brokers.broker_under_test import chosen
from tests.support.brokers.ports import free_port
from tests.support.scale import amount
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

# `make test-all` kills the two halves apart: test_postgres_capture.py and test_sql_connectors.py.
pytestmark = pytest.mark.prove

WRITERS = 4
TOPIC = "db.public.things"
# Each column's type, and its value for the number n.
COLUMNS = {
    "flag": ("boolean", "n % 2 = 0"),
    "small": ("smallint", "n % 30000"),
    "ratio": ("double precision", "n / 7.0"),
    "price": ("numeric(12,2)", "n / 4.0"),
    "exact": ("numeric", "trim_scale(n * 1000000000000000000.125)"),
    "note": ("text", "nullif(n % 5, 0) || E' é\\\\''\\t'"),
    "raw": ("bytea", "int8send(n)"),
    "day": ("date", "date '1900-01-01' + (n % 90000)::int"),
    "clock": ("time", "time '00:00' + n * interval '1.000001 s'"),
    "local": ("timestamp", "timestamp '1969-12-01' + n * interval '7.000003 s'"),
    "at": ("timestamptz", "to_timestamp(n / 8.0)"),
    "lasts": ("interval", "make_interval(months => (n % 30)::int, secs => n % 50)"),
    "uid": ("uuid", "md5(n::text)::uuid"),
    "doc": ("jsonb", "jsonb_build_object('n', n)"),
    "bits": ("bit(12)", "n::bit(12)"),
    "numbers": ("bigint[]", "ARRAY[n, NULL]"),
    "place": ("point", "point(n, 0.5)"),
}
NAMES = ", ".join(COLUMNS)
VALUES = ", ".join(value for _, value in COLUMNS.values())
# Stored out of line, so that the log has no value for it unless it changes.
LARGE = "CASE WHEN n % 10 = 0 THEN repeat(md5(n::text), 100) END"
ROWS = f"SELECT id, md5(ROW({NAMES}, large)::text) FROM things"
# The last record of a partition may be a tombstone, which the sink for events drops.
LAGGING = """SELECT partition FROM moldau_connect_offsets WHERE NOT starts_with(topic, 'moldau:') GROUP BY partition
HAVING coalesce(max(next_offset) FILTER (WHERE connector = 'events'), 0) < max(next_offset) - 1"""


def query(server: PostgreSQL, statement: str) -> list[tuple[Any, ...]]:
    with psycopg.connect(server.address, autocommit=True) as connection:
        cursor = connection.execute(statement.encode())
        return cursor.fetchall() if cursor.description else []


def change(chance: random.Random, rows: int) -> str:
    key = chance.randrange(rows)
    number = chance.randrange(1 << 30)
    given = f"FROM (SELECT {number}::bigint AS n) AS given"
    return chance.choice(
        [
            f"INSERT INTO things SELECT {key}, {VALUES}, {LARGE} {given} ON CONFLICT DO NOTHING",
            f"UPDATE things SET ({NAMES}) = ({VALUES}) {given} WHERE id = {key - key % 10}",
            f"UPDATE things SET large = {LARGE} {given} WHERE id = {key}",
            f"UPDATE things SET id = {rows + number} WHERE id = {key}",
            f"DELETE FROM things WHERE id = {key}",
        ]
    )


def write(server: PostgreSQL, rows: int, seed: int, stopping: threading.Event) -> None:
    chance = random.Random(seed)
    while not stopping.wait(0.1):
        # The server may be down, and two writers may deadlock.
        with suppress(psycopg.OperationalError, psycopg.IntegrityError), psycopg.connect(server.address) as connection:
            while not stopping.wait(0.03):
                for _ in range(chance.randint(1, 4)):
                    connection.execute(change(chance, rows).encode())
                connection.rollback() if chance.random() < 0.125 else connection.commit()


class Worker:
    """`moldau connect run` with the capture connector, the replica's sink, and a sink that stores each event."""

    def __init__(self, directory: Path, bootstrap: str, source: PostgreSQL, replica: PostgreSQL) -> None:
        capture = {"connector.class": CONNECTOR_CLASS, "topic.prefix": "db", "table.include.list": "public.things"}
        capture |= {"database.hostname": "127.0.0.1", "database.port": str(source.port), "database.user": "postgres"}
        capture |= {"database.dbname": "postgres", "interval.handling.mode": "string", "max.batch.size": "100"}
        sink = {"topics": TOPIC, "connection.url": f"jdbc:{replica.address}"}
        sink["consumer.override.session.timeout.ms"] = "3000"  # so long the group waits for a killed member
        sink["consumer.override.heartbeat.interval.ms"] = "500"
        applying = {"connector.class": "DebeziumJdbcSink", "collection.name.format": "things", "insert.mode": "upsert"}
        applying |= {"primary.key.mode": "record_key", "delete.enabled": "true", "schema.evolution": "basic"}
        storing = {"connector.class": "JdbcSink", "table.name.format": "events", "fields.whitelist": "op,source"}
        storing |= {"transforms": "drop", "transforms.drop.type": "org.apache.kafka.connect.transforms.Filter"}
        storing |= {"transforms.drop.predicate": "tombstone", "predicates": "tombstone"}
        storing["predicates.tombstone.type"] = "org.apache.kafka.connect.transforms.predicates.RecordIsTombstone"
        configs = {"capture": capture, "replica": sink | applying, "events": sink | storing}
        files = [directory / "connectors.json", directory / "worker.properties"]
        files[0].write_text(json.dumps([{"name": name, "config": config} for name, config in configs.items()]))
        files[1].write_text(
            f"listeners=http://127.0.0.1:{free_port()}\nkey.converter=JsonConverter\nvalue.converter=JsonConverter\n"
            "offset.storage.partitions=1\nmoldau.restart.delay.ms=100\n"
        )
        self.log = directory / "worker.log"
        self._command = [sys.executable, "-m", "moldau", "connect", "run", *map(str, files), "-b", bootstrap]
        self.start()

    def start(self) -> None:
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(self._command, stdout=log, stderr=log)

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()


@pytest.mark.timeout(7200)
def test_the_replica_ends_equal_whatever_is_killed(tmp_path: Path, result: Result) -> None:
    rounds = amount("replica_rounds", test=1, prove=10)
    rows = amount("replica_rows", test=3000, prove=100_000)
    seed = random.randrange(1 << 32)
    stopping = threading.Event()
    with ExitStack() as stack:
        source = PostgreSQL(settings=SERVER_SETTINGS)
        stack.callback(source.stop)
        replica = PostgreSQL()
        stack.callback(replica.stop)
        broker = stack.enter_context(chosen(tmp_path / "broker", {"group.min.session.timeout.ms": "1000"}))
        make_topic(broker.bootstrap, TOPIC, 3)
        columns = ", ".join(f"{name} {type_}" for name, (type_, _) in COLUMNS.items())
        query(source, f"CREATE TABLE things (id bigint PRIMARY KEY, {columns}, large text)")
        query(source, "ALTER TABLE things ALTER large SET STORAGE EXTERNAL")
        query(
            source, f"INSERT INTO things SELECT n, {VALUES}, {LARGE} FROM generate_series(0::bigint, {rows - 1}) AS n"
        )
        query(replica, "CREATE TABLE events (op text, source jsonb)")
        worker = Worker(tmp_path, broker.bootstrap, source, replica)
        stack.callback(worker.kill)
        writers = [threading.Thread(target=write, args=(source, rows, seed + n, stopping)) for n in range(WRITERS)]
        for writer in writers:
            writer.start()
            stack.callback(writer.join)
        stack.callback(stopping.set)

        timeout_s = amount("replica_wait_s", test=180, prove=1800)

        def events(condition: str = "true") -> int:
            count: int = query(replica, f"SELECT count(*) FROM events WHERE {condition}")[0][0]
            return count

        def kill_each(victims: list[Any]) -> None:
            for victim in victims:
                before = events()
                wait_until(lambda before=before: events() > before, f"events arrive (seed {seed})", timeout_s=timeout_s)
                in_snapshot.append(not events("op <> 'r'"))
                victim.kill()
                victim.start()

        in_snapshot: list[bool] = []
        everything = [worker, broker, source, replica]
        chance = random.Random(seed)
        kill_each(chance.sample(everything, 4 if rounds > 1 else 1))
        wait_until(
            lambda: events("op <> 'r'") > 0, f"the stream follows the snapshot (seed {seed})", timeout_s=timeout_s
        )
        for _ in range(rounds):
            kill_each(chance.sample(everything, 4))
        stopping.set()
        for writer in writers:
            writer.join()
        expected = set(query(source, ROWS))
        wait_until(
            lambda: set(query(replica, ROWS)) == expected,
            f"the replica equals its source (seed {seed})",
            timeout_s=timeout_s,
        )
        wait_until(lambda: not query(replica, LAGGING), f"all events are stored (seed {seed})", timeout_s=timeout_s)
        repeated = "SELECT op, source->'lsn' FROM events WHERE op <> 'r' GROUP BY 1, 2 HAVING count(*) > 1"
        assert query(replica, repeated) == [], f"seed {seed}"
        kills = Counter(in_snapshot)
        result(kills_in_snapshot=kills[True], kills_after=kills[False], rows=len(expected), events=events())
