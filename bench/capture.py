"""The rows of change data capture: PostgreSQL's changes into a topic, beside a live Debezium.

Both write JSON without schemas to a Moldau broker. The rate is that of draining a backlog of inserts, 100 to a
transaction; Moldau commits in Kafka transactions and Debezium does not. Debezium has producer batches of 128 KiB,
and its JVM stays up between the rounds. Latency is measured without transactions, one commit at a time, and with
Debezium's poll.interval.ms at 10 instead of 500.
"""

from __future__ import annotations

import json
import re
import statistics
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import confluent_kafka
from confluent_kafka import TopicPartition

from bench.applications import PATIENCE_S, running, steady
from bench.figures import Better, Figure
from bench.rows import Measured, Row, Scale
from bench.sides import ClientFailed, Side, Usage
from tests.support.apps.debezium import Debezium
from tests.support.apps.postgres_capture import CONNECTOR_CLASS, SERVER_SETTINGS, Database
from tests.support.apps.postgresql import PostgreSQL
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.ports import free_port
from tests.support.wire.topic_admin import make_topic

PEER = "Debezium 3.7"
COMMITS_PER_S = 200
_JVM = ("-Xms256M", "-Xmx2G", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35")
_JSON = {
    f"{side}.converter{name}": value
    for side in ("key", "value")
    for name, value in (("", "org.apache.kafka.connect.json.JsonConverter"), (".schemas.enable", "false"))
}
_BACKLOG = """
DO $$ BEGIN FOR n IN 0..{transactions} - 1 LOOP
    INSERT INTO orders
    SELECT id, 'customer-' || id % 100000, id % 100000 / 100.0, clock_timestamp(), repeat('n', 28) || md5(id::text)
    FROM generate_series(n * 100, n * 100 + 99) id;
    COMMIT;
END LOOP; END $$
"""


class Worker(NamedTuple):
    process: subprocess.Popen[bytes]
    url: str

    def request(self, method: str, path: str, body: object = None) -> None:
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.url + path, data, {"Content-Type": "application/json"}, method=method)
        urllib.request.urlopen(request, timeout=PATIENCE_S).close()

    def wait_ready(self) -> None:
        """Wait until the worker's REST API responds."""

        def responds() -> bool:
            with suppress(OSError):
                self.request("GET", "/connectors")
                return True
            return False

        _wait(responds, self)

    def peak_bytes(self) -> int:
        found = re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{self.process.pid}/status").read_text())
        assert found is not None
        return int(found[1]) * 1024


class PostgresCapture:
    """The database, the broker and the workers are started once, and stopped after the last round."""

    name = "capture-postgresql"
    own_brokers = True
    transactions = "enabled"

    def __init__(self) -> None:
        self.rate = Figure("PostgreSQL capture: rate", "changes/s", "page-cache", Better.HIGHER, PEER)
        self.cpu = Figure("PostgreSQL capture: worker CPU per million", "s", "page-cache", against=PEER)
        self.memory = Figure("PostgreSQL capture: peak memory", "MB", "page-cache", against=PEER)
        self._stack = ExitStack()
        self._workers: dict[str, Worker] = {}  # by side
        self._runs = 0

    @property
    def figures(self) -> tuple[Figure, ...]:
        return (self.rate, self.cpu, self.memory)

    def warm_up(self, side: Side, scale: Scale) -> None:
        place = side.broker.directory.parent / "capture"
        if not self._workers:
            self._prepare(place, scale)
        self._workers[side.name] = self._start_debezium(place) if side.name == "peer" else self._start_moldau(place)

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        worker = self._workers[side.name]
        changes, used = self._drain(worker)
        values = {
            self.rate: changes / used.seconds,
            self.cpu: used.cpu_seconds / changes * 1e6,
            self.memory: worker.peak_bytes() / 1e6,
        }
        return Measured(values, used)

    def jvm_pids(self, side: Side) -> list[int]:
        return [self._workers[side.name].process.pid] if side.name == "peer" else []

    def close(self) -> None:
        self._stack.close()

    def _prepare(self, place: Path, scale: Scale) -> None:
        place.mkdir(parents=True, exist_ok=True)
        server = PostgreSQL(settings=SERVER_SETTINGS)
        self._stack.callback(server.stop)
        self._database = Database(server)
        self._stack.callback(self._database.connection.close)
        self._broker = self._stack.enter_context(MoldauBroker(place, {"moldau.durability": "page-cache"}))
        transactions = max(1000, scale.bulk_bytes // 333_333)
        self._changes = transactions * 100
        self._database.run(
            "CREATE TABLE orders (id int8 PRIMARY KEY, customer text, amount numeric(12,2), at timestamptz, note text)",
            "CREATE TABLE ticks (id bigint PRIMARY KEY)",
            "CREATE PUBLICATION orders FOR TABLE orders; CREATE PUBLICATION ticks FOR TABLE ticks",
            "SELECT pg_create_logical_replication_slot('backlog', 'pgoutput')",
            _BACKLOG.format(transactions=transactions),
            "CHECKPOINT",
        )

    def _start_debezium(self, place: Path) -> Worker:
        settings = {**_JSON, "producer.batch.size": "131072"}
        debezium = Debezium(place, self._broker.bootstrap, ["postgres"], settings, jvm=_JVM)
        self._stack.enter_context(debezium)
        return Worker(debezium.process, debezium.url)

    def _start_moldau(self, place: Path) -> Worker:
        url = f"http://127.0.0.1:{free_port()}"
        settings = {
            **_JSON,
            "bootstrap.servers": self._broker.bootstrap,
            "listeners": url,
            "group.id": "capture",
            "exactly.once.source.support": self.transactions,
        }
        path = place / "moldau-worker.properties"
        path.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        command = [sys.executable, "-m", "moldau", "connect", "run", str(path)]
        worker = Worker(self._stack.enter_context(running(command, path.with_suffix(".log"))), url)
        worker.wait_ready()
        return worker

    @contextmanager
    def _capturing(self, worker: Worker, table: str, slot: str) -> Iterator[tuple[confluent_kafka.Consumer, str]]:
        """`slot` is the SQL that creates the slot `{}`. Gives a consumer and the topic."""
        self._runs += 1
        name = f"run{self._runs}"
        topic = f"{name}.public.{table}"
        make_topic(self._broker.bootstrap, topic)
        self._database.run(slot.format(name))
        config = {
            **self._database.settings,
            "connector.class": CONNECTOR_CLASS,
            "plugin.name": "pgoutput",
            "topic.prefix": name,
            "slot.name": name,
            "publication.name": table,
            "table.include.list": f"public.{table}",
            "snapshot.mode": "no_data",
            "poll.interval.ms": "10",
        }
        worker.request("POST", "/connectors", {"name": name, "config": config})
        settings = {"bootstrap.servers": self._broker.bootstrap, "group.id": name}
        with closing(confluent_kafka.Consumer(settings)) as consumer:
            yield consumer, topic
        worker.request("DELETE", f"/connectors/{name}")
        drop = f"SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = '{name}'"
        _wait(lambda: self._database.run(f"{drop} AND NOT active"), worker)

    def _drain(self, worker: Worker) -> tuple[int, Usage]:
        with self._capturing(worker, "orders", "SELECT pg_copy_logical_replication_slot('backlog', '{}')") as found:
            consumer, topic = found
            end = TopicPartition(topic, 0)
            return steady(worker.process, lambda: consumer.get_watermark_offsets(end, 30)[1], self._changes, 0.1)


class CaptureLatency(PostgresCapture):
    """Measures how long a single change takes to reach a consumer."""

    name = "capture-latency"
    transactions = "disabled"
    latency = Figure("PostgreSQL capture: commit to topic, p50", "ms", "page-cache", against=PEER)

    @property
    def figures(self) -> tuple[Figure, ...]:
        return (self.latency,)

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        worker = self._workers[side.name]
        _, used = self._drain(worker)  # single commits alone would not warm up a JVM
        return Measured({self.latency: self._latency_ms(worker, scale.seconds)}, used)

    def _latency_ms(self, worker: Worker, seconds: float) -> float:
        """From just before the commit until a consumer has the record. The first tenth is dropped."""
        with self._capturing(worker, "ticks", "SELECT pg_create_logical_replication_slot('{}', 'pgoutput')") as found:
            consumer, topic = found
            consumer.assign([TopicPartition(topic, 0, 0)])
            delays = []
            for number in range(int(seconds * COMMITS_PER_S)):
                begun = time.monotonic()
                self._database.run(f"INSERT INTO ticks VALUES ({self._runs * 1_000_000 + number})")
                message = consumer.poll(PATIENCE_S)
                if message is None or message.error():
                    raise ClientFailed(f"a change did not reach {topic}")
                delays.append(time.monotonic() - begun)
                time.sleep(max(0.0, 1 / COMMITS_PER_S - delays[-1]))
                if number > 20 and sum(delays[1:]) > seconds:
                    break
        return statistics.median(delays[len(delays) // 10 :]) * 1000


def capture_rows() -> list[Row]:
    return [PostgresCapture(), CaptureLatency()]


def _wait(condition: Callable[[], object], worker: Worker) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while not condition():
        if worker.process.poll() is not None or time.monotonic() > deadline:
            raise ClientFailed(f"{worker.process.args!r} does not respond")
        time.sleep(0.05)
