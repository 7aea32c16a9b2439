"""Each change of a MariaDB table is in its topic once, while many write and worker, broker and database are killed.

TEST_BROKER=apache-kafka runs it on the oracle.
"""

from __future__ import annotations

import itertools
import json
import random
import subprocess
import sys
import threading
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import confluent_kafka
import pymysql
import pytest

from tests.conftest import Result
from tests.connect.cdc.mysql.mysql_capture import replayed, settings_for
from tests.support.apps.mariadb import MariaDB
from tests.support.brokers.broker_under_test import chosen
from tests.support.brokers.ports import free_port
from tests.support.scale import amount
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

pytestmark = pytest.mark.external

TOPIC = "db.shop.items"
WRITERS = 3


def write(server: MariaDB, rows: int, seed: int, stopping: threading.Event) -> None:
    """Transactions of several kinds of change, of which every eighth is rolled back."""
    chance = random.Random(seed)
    while not stopping.wait(0.05):
        with suppress(pymysql.MySQLError), server.connect(autocommit=False) as connection:
            while not stopping.wait(0.1):
                one = chance.randrange(rows)
                other = chance.randrange(rows)
                cursor = connection.cursor()
                cursor.execute(
                    f"UPDATE items SET n = n + 1 WHERE id >= {one} ORDER BY id LIMIT {chance.choice([1, 1, 1, 30])}"
                )
                cursor.execute(f"DELETE FROM items WHERE id = {other}")
                cursor.execute(f"UPDATE items SET id = {other} WHERE id = {one}")
                cursor.execute(f"INSERT IGNORE INTO items VALUES ({one}, 0, 'new')")
                (connection.rollback if chance.random() < 0.125 else connection.commit)()


class Topic:
    """The committed records, read as they come."""

    def __init__(self, bootstrap: str) -> None:
        self.consumer = confluent_kafka.Consumer(
            {"bootstrap.servers": bootstrap, "group.id": "reader", "reconnect.backoff.max.ms": 200, "log_level": 0}
        )
        self.consumer.assign([confluent_kafka.TopicPartition(TOPIC, 0, 0)])
        self.records: list[tuple[Any, Any]] = []
        self.has_snapshot = False

    def count(self) -> int:
        for message in self.consumer.consume(10_000, 0.02):
            if not message.error():
                value = json.loads(message.value() or "null")
                self.records.append((json.loads(message.key()), value))
                self.has_snapshot |= bool(value) and value["source"]["snapshot"] == "last"
        return len(self.records)


def worker_command(directory: Path, bootstrap: str, server: MariaDB) -> list[str]:
    config = {**settings_for(server), "connector.class": "MariaDbConnector", "max.batch.size": "20"}
    config |= {"transaction.boundary": "poll"}
    for side in ("key", "value"):
        config[f"{side}.converter"] = "org.apache.kafka.connect.json.JsonConverter"
        config[f"{side}.converter.schemas.enable"] = "false"
    (directory / "connector.json").write_text(json.dumps({"name": "capture", "config": config}))
    worker = f"listeners=http://127.0.0.1:{free_port()}\nexactly.once.source.support=enabled\n"
    (directory / "worker.properties").write_text(worker)
    files = [str(directory / "connector.json"), str(directory / "worker.properties")]
    return [sys.executable, "-m", "moldau", "connect", "run", *files, "-b", bootstrap]


@pytest.mark.timeout(7200)
def test_each_change_is_written_once_whatever_is_killed(tmp_path: Path, result: Result) -> None:
    kills = amount("mysql_capture_kills", test=2, prove=30)  # during the snapshot, and as many after it
    rows = 2000 * kills
    seed = random.randrange(1 << 32)
    victims = itertools.cycle(("worker", "database", "broker"))
    stopping = threading.Event()
    with ExitStack() as stack:
        server = MariaDB()
        stack.callback(server.stop)
        broker = stack.enter_context(chosen(tmp_path / "broker"))
        log = stack.enter_context((tmp_path / "worker.log").open("ab"))
        server.execute(
            "CREATE TABLE items (id INT PRIMARY KEY, n INT, note TEXT)",
            f"INSERT INTO items SELECT seq, 0, REPEAT('x', 200) FROM seq_0_to_{rows}",
        )
        make_topic(broker.bootstrap, TOPIC, 1)
        topic = Topic(broker.bootstrap)
        stack.callback(topic.consumer.close)
        command = worker_command(tmp_path, broker.bootstrap, server)
        workers = [subprocess.Popen(command, stdout=log, stderr=log)]
        stack.callback(lambda: (workers[-1].kill(), workers[-1].wait()))
        writers = [threading.Thread(target=write, args=(server, rows, seed + n, stopping)) for n in range(WRITERS)]
        for writer in writers:
            writer.start()
            stack.callback(writer.join)
        stack.callback(stopping.set)

        def kill(victim: str) -> None:
            before = topic.count()
            wait_until(lambda: topic.count() > before + 50, f"records before the {victim} is killed", timeout_s=300)
            if victim == "worker":
                workers[-1].kill()
                workers[-1].wait()
                workers.append(subprocess.Popen(command, stdout=log, stderr=log))
            else:
                process = server if victim == "database" else broker
                process.kill()
                process.start()

        for _ in range(kills):
            kill(next(victims))
        wait_until(lambda: topic.count() and topic.has_snapshot, "the snapshot's end", timeout_s=600)
        for _ in range(kills):
            kill(next(victims))
        stopping.set()
        for writer in writers:
            writer.join()
        server.execute("INSERT INTO items VALUES (-1, 0, 'the end')")
        wait_until(lambda: topic.count() and topic.records[-1][0] == {"id": -1}, "the last change", timeout_s=600)
        assert replayed(topic.records) == server.execute("SELECT * FROM items ORDER BY id"), f"seed {seed}"
    places = {value["source"]["pos"] for _, value in topic.records if value and value["op"] == "r"}
    assert len(places) > 1, "no kill interrupted the snapshot"
    result(kills=2 * kills, records=len(topic.records), snapshot_runs=len(places), lost=0, doubled=0)
