"""Each change of PostgreSQL is in the topic once, while many write and the worker, broker and database are killed.

TEST_BROKER=apache-kafka runs it on the oracle.
"""

from __future__ import annotations

import json
import random
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, closing, suppress
from itertools import cycle, islice
from pathlib import Path

import confluent_kafka
import psycopg
import pytest

from tests.conftest import Result
from tests.support.apps.postgres_capture import CONNECTOR_CLASS, SERVER_SETTINGS, Database
from tests.support.apps.postgresql import PostgreSQL
from tests.support.brokers.broker_under_test import chosen
from tests.support.brokers.ports import free_port
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

pytestmark = pytest.mark.external

WRITERS = 3
TOPIC = "db.public.accounts"
PARTITIONS = 2
PATIENCE_S = 300


def write(address: str, seed: int, rows: int, stopping: threading.Event) -> None:
    """Each update raises `version` by one. Some transactions span many batches, and some are rolled back."""
    chance = random.Random(seed)
    while not stopping.wait(0.05):
        with suppress(psycopg.OperationalError), closing(psycopg.connect(address)) as connection:
            while not stopping.wait(0.02):
                key = chance.randrange(rows)
                other = chance.randrange(2 * rows)
                statements = [
                    f"UPDATE accounts SET version = version + 1 WHERE id BETWEEN {key} AND {key + other % 8}",
                    f"DELETE FROM accounts WHERE id = {key}",
                    f"INSERT INTO accounts VALUES ({other}, 0) ON CONFLICT DO NOTHING",
                    f"UPDATE accounts SET id = {other} WHERE id = {key}",
                    f"UPDATE accounts SET version = version + 1 WHERE id BETWEEN {key} AND {key + 60}",
                ]
                with suppress(psycopg.IntegrityError), connection.transaction(force_rollback=chance.random() < 0.1):
                    for statement in chance.choices(statements, [9, 9, 9, 9, 1], k=2):
                        connection.execute(statement)


class Replica:
    """Applies the topic's committed records. Fails on one that is repeated, or that follows a missing one."""

    def __init__(self, bootstrap: str) -> None:
        settings = {"bootstrap.servers": bootstrap, "group.id": "replica", "enable.auto.commit": False, "log_level": 0}
        self.consumer = confluent_kafka.Consumer(settings | {"reconnect.backoff.max.ms": 200})
        self.consumer.assign([confluent_kafka.TopicPartition(TOPIC, each, 0) for each in range(PARTITIONS)])
        self.rows: dict[int, int] = {}
        self.reads = self.changes = 0
        self.has_snapshot = False
        self._seen: set[tuple[int, int, str]] = set()

    def follow(self) -> Replica:
        for message in self.consumer.consume(5000, 0.02):
            if message.error() or message.value() is None:
                continue
            change = json.loads(message.value())
            key = json.loads(message.key())["id"]
            op = change["op"]
            version = self.rows.pop(key, None)
            assert (version is None) == (op in "rc"), change
            assert op != "u" or change["after"]["version"] == version + 1, change
            identity = (key, 0 if op == "r" else change["source"]["lsn"], op)
            assert identity not in self._seen, change
            self._seen.add(identity)
            if op != "d":
                self.rows[key] = change["after"]["version"]
            self.reads += op == "r"
            self.changes += op != "r"
            self.has_snapshot |= change["source"]["snapshot"] == "last"
        return self


class Worker:
    """`moldau connect run`. Each small batch is a Kafka transaction, so that the snapshot takes a while."""

    def __init__(self, directory: Path, bootstrap: str, database: Database) -> None:
        self._config = {
            **database.settings,
            "connector.class": CONNECTOR_CLASS,
            "key.converter": "JsonConverter",
            "key.converter.schemas.enable": "false",
            "value.converter": "JsonConverter",
            "value.converter.schemas.enable": "false",
        }
        self._connector = directory / "connector.json"
        worker = directory / "worker.properties"
        worker.write_text(
            f"listeners=http://127.0.0.1:{free_port()}\nmoldau.restart.delay.max.ms=500\nmoldau.restart.delay.ms=100\n"
        )
        self.log = directory / "worker.log"
        self._command = [sys.executable, "-m", "moldau", "connect", "run", str(self._connector), str(worker)]
        self._command += ["-b", bootstrap]

    def start(self, batch_size: int, *more: str) -> None:
        config = self._config | {"max.batch.size": str(batch_size), "transaction.boundary": "poll"}
        self._connector.write_text(json.dumps({"name": "capture", "config": config}))
        with self.log.open("ab") as log:
            self.process = subprocess.Popen([*self._command, *more], stdout=log, stderr=log)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


@pytest.mark.timeout(7200)
@pytest.mark.parametrize("kills", [2, pytest.param(9, marks=pytest.mark.prove)])
def test_each_change_is_in_the_topic_once(tmp_path: Path, result: Result, kills: int) -> None:
    rows = 5000 * kills
    seed = random.randrange(1 << 32)
    print(f"seed {seed}")
    moments = random.Random(seed)
    stopping = threading.Event()
    with ExitStack() as stack:
        server = PostgreSQL(settings=f"{SERVER_SETTINGS}deadlock_timeout = 50ms\n")
        stack.callback(server.stop)
        broker = stack.enter_context(chosen(tmp_path / "broker"))
        database = Database(server)
        with closing(database.connection):
            database.run(
                "CREATE TABLE accounts (id int PRIMARY KEY, version int)",
                f"INSERT INTO accounts SELECT generate_series(0, {rows}), 0",
            )
        make_topic(broker.bootstrap, TOPIC, PARTITIONS)
        replica = Replica(broker.bootstrap)
        worker = Worker(tmp_path, broker.bootstrap, database)
        stack.callback(replica.consumer.close)
        writers = [
            threading.Thread(target=write, args=(server.address, seed + n, rows, stopping)) for n in range(WRITERS)
        ]
        for writer in writers:
            writer.start()
            stack.callback(writer.join)
        stack.callback(stopping.set)
        worker.start(10)
        stack.callback(worker.kill)

        def kill(victim: str) -> None:
            time.sleep(moments.uniform(0, 0.1))
            if victim == "worker":
                worker.kill()
                worker.start(10)
            else:
                process = server if victim == "database" else broker
                process.kill()
                process.start()

        victims = cycle(["worker", "database", "broker"])
        for victim in islice(victims, kills):
            before = replica.follow().reads
            wait_until(lambda n=before: replica.follow().reads > n + 100, "the snapshot goes on", timeout_s=PATIENCE_S)
            assert not replica.has_snapshot
            kill(victim)
        worker.kill()
        worker.start(2000)
        wait_until(lambda: replica.follow().has_snapshot, "the snapshot ends", timeout_s=PATIENCE_S)
        for victim in islice(victims, kills):
            before = replica.follow().changes
            wait_until(lambda n=before: replica.follow().changes > n + 200, "changes arrive", timeout_s=PATIENCE_S)
            kill(victim)
        stopping.set()
        for writer in writers:
            writer.join()
        worker.kill()
        worker.start(2000, "--once")
        assert worker.process.wait(PATIENCE_S) == 0, worker.log.read_text()
        with psycopg.connect(server.address) as connection:
            table = dict(connection.execute("SELECT id, version FROM accounts").fetchall())
        wait_until(lambda: replica.follow().rows == table, "the replica equals the table")
    result(kills=2 * kills, rows=replica.reads, changes=replica.changes, lost=0, doubled=0)
