"""Rows of one table reach another through a topic, each once, while many write and the worker is killed.

TEST_BROKER=apache-kafka runs it on the oracle.
"""

from __future__ import annotations

import json
import random
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psycopg
import pytest

from tests.conftest import Result
from tests.support.apps.postgresql import PostgreSQL
from tests.support.brokers.broker_under_test import chosen
from tests.support.brokers.ports import free_port
from tests.support.scale import amount
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

pytestmark = pytest.mark.external

WRITERS = amount("sql_connector_writers", test=3, prove=8)


@contextmanager
def database() -> Iterator[str]:
    server = PostgreSQL()
    try:
        yield server.emptied()
    finally:
        server.stop()


def write(address: str, seed: int, stopping: threading.Event, committed: list[int]) -> None:
    """Transactions of different lengths, of which every eighth is rolled back."""
    chance = random.Random(seed)
    with psycopg.connect(address) as connection:
        while not stopping.is_set():
            row = connection.execute(
                "INSERT INTO orders (note) VALUES (%s) RETURNING id", [f"writer {seed}"]
            ).fetchone()
            assert row is not None
            stopping.wait(chance.choice([0, 0.001, 0.05]))
            if chance.random() < 0.125:
                connection.rollback()
            else:
                connection.commit()
                committed.append(row[0])


class Worker:
    """`moldau connect run` with both connectors."""

    def __init__(self, directory: Path, bootstrap: str, address: str) -> None:
        url = {"connection.url": f"jdbc:{address}"}
        source = {"connector.class": "io.confluent.connect.jdbc.JdbcSourceConnector", "mode": "incrementing", **url}
        sink = {"connector.class": "io.confluent.connect.jdbc.JdbcSinkConnector", "topics": "db.orders", **url}
        # So long the group waits for a consumer that was killed.
        sink["consumer.override.session.timeout.ms"] = "6000"
        connectors = [
            {"name": "source", "config": source | {"topic.prefix": "db.", "table.whitelist": "orders"}},
            {"name": "sink", "config": sink | {"table.name.format": "copies"}},
        ]
        connectors[0]["config"]["poll.interval.ms"] = "10"
        (directory / "connectors.json").write_text(json.dumps(connectors))
        (directory / "worker.properties").write_text(f"listeners=http://127.0.0.1:{free_port()}\n")
        self._log = directory / "worker.log"
        files = [str(directory / "connectors.json"), str(directory / "worker.properties")]
        self._command = [sys.executable, "-m", "moldau", "connect", "run", *files, "-b", bootstrap]
        self._process: subprocess.Popen[bytes] | None = None

    def start(self, *more: str) -> subprocess.Popen[bytes]:
        with self._log.open("ab") as log:
            self._process = subprocess.Popen([*self._command, *more], stdout=log, stderr=log)
        return self._process

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def finish(self) -> None:
        """Work through what is there."""
        assert self.start("--once").wait(600) == 0, self._log.read_text()


@pytest.mark.timeout(7200)
def test_each_row_is_copied_once_whenever_the_worker_is_killed(tmp_path: Path, result: Result) -> None:
    kills = amount("sql_connector_kills", test=1, prove=100)
    seed = random.randrange(1 << 32)
    moments = random.Random(seed)
    committed: list[int] = []
    stopping = threading.Event()
    with (
        database() as address,
        chosen(tmp_path / "broker") as broker,
        psycopg.connect(address, autocommit=True) as ours,
    ):
        ours.execute("CREATE TABLE orders (id serial PRIMARY KEY, note text)")
        ours.execute("CREATE TABLE copies (id int, note text)")  # without a key, so that it takes a row twice
        make_topic(broker.bootstrap, "db.orders", 3)
        worker = Worker(tmp_path, broker.bootstrap, address)
        writers = [
            threading.Thread(target=write, args=(address, seed + number, stopping, committed))
            for number in range(WRITERS)
        ]
        for writer in writers:
            writer.start()
        try:
            for _ in range(kills):
                worker.start()
                before = _count(ours)
                wait_until(lambda before=before: _count(ours) > before, "the worker copies rows", timeout_s=180)
                time.sleep(moments.uniform(0, 1))
                worker.kill()
        finally:
            stopping.set()
            worker.kill()
            for writer in writers:
                writer.join()
        worker.finish()  # the source may end after the sink
        worker.finish()
        copies = sorted(row[0] for row in ours.execute("SELECT id FROM copies"))
    assert copies == sorted(committed), f"seed {seed}"
    result(kills=kills, rows=len(copies), lost=0, doubled=0)


def _count(connection: psycopg.Connection[tuple[int]]) -> int:
    row = connection.execute("SELECT count(*) FROM copies").fetchone()
    assert row is not None
    return row[0]
