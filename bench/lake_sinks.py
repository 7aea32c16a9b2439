"""The rows of the Parquet sink and the Iceberg sink, beside a plain Python loop."""

from __future__ import annotations

import subprocess
import sys
import time
from contextlib import ExitStack, closing
from pathlib import Path

import msgspec
import pyarrow.compute as pc
import pyarrow.parquet as pq
from confluent_kafka import Consumer, Producer, TopicPartition

from bench.applications import PATIENCE_S, cpu_seconds, running
from bench.change_sink import worker_command
from bench.figures import Better, Figure
from bench.rows import Measured, Scale
from bench.sides import ClientFailed, Side, Usage
from tests.support.apps.s3_server import S3Server
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.wire.topic_admin import make_topic

PEER = "a loop with confluent-kafka, json and pyarrow"
_PARTITIONS = 12
_PARTITION_RECORDS = 20_000


class LogsToLake:
    """Stores 240,000 log records from 12 partitions, as Parquet files on MinIO or in a local Iceberg table.

    Each side keeps its process. A round produces the records in one transaction, and measures from that commit until
    the side has committed the last offset. The files must then hold each record once for each round.
    """

    own_brokers = True

    def __init__(self, kind: str) -> None:
        self.name = f"connect-{kind}"
        title = f"log records to {kind.title()}: rate per CPU second"
        self.figures = (Figure(title, "records/s", "page-cache", Better.HIGHER, PEER),)
        self._kind = kind
        self._stack = ExitStack()
        self._values: list[bytes] = []
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._rounds: dict[str, int] = {}

    def warm_up(self, side: Side, scale: Scale) -> None:
        if not self._values:
            count = max(_PARTITION_RECORDS * scale.bulk_bytes // Scale().bulk_bytes, 500) * _PARTITIONS
            self._prepare(side.broker.directory.parent / self.name, count)
        make_topic(self._broker.bootstrap, side.name, _PARTITIONS)
        if side.name == "peer":
            command = [sys.executable, "-m", "bench.peers.lake_loop", self._broker.bootstrap, side.name, self._kind]
            command += [self._store.url if self._store else str(self._place), str(len(self._values))]
        else:
            command = list(worker_command(self._place, self._broker, self._sink(side.name)))
        self._processes[side.name] = self._stack.enter_context(running(command, self._place / f"{side.name}.log"))
        self._copy(side.name)

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        used = self._copy(side.name)
        if self._store:
            files = self._store.download(f"topics/{side.name}", self._place)
        else:
            files = list((self._place / "lake" / side.name).rglob("*.parquet"))
        counts = pc.value_counts(pq.read_table(files, columns=["order"])["order"]).field("counts")
        if counts.to_pylist() != [self._rounds[side.name]] * len(self._values):
            raise ClientFailed(f"the files that {side.name} wrote differ from the topic")
        return Measured({self.figures[0]: len(self._values) / max(used.cpu_seconds, 0.01)}, used)

    def close(self) -> None:
        self._stack.close()

    def _prepare(self, place: Path, count: int) -> None:
        place.mkdir(parents=True)
        self._place = place
        self._values = list(map(_log_record, range(count)))
        self._store = self._stack.enter_context(S3Server(place / "s3")) if self._kind == "parquet" else None
        self._broker = self._stack.enter_context(MoldauBroker(place, {"moldau.durability": "page-cache"}))
        self._client = {"bootstrap.servers": self._broker.bootstrap}
        settings = {"transactional.id": "logs", "queue.buffering.max.messages": count, "linger.ms": 100}
        self._producer = self._stack.enter_context(Producer(self._client | settings))
        self._producer.init_transactions(PATIENCE_S)

    def _sink(self, name: str) -> dict[str, str]:
        """Return the settings of a sink that commits about once in a round, as the loop does."""
        common = {"name": name, "topics": name}
        if self._store:
            files = {"format.class": "ParquetFormat", "flush.size": str(len(self._values) // _PARTITIONS)}
            return common | {"connector.class": "S3Sink"} | self._store.settings | files
        return common | {
            "connector.class": "IcebergSink",
            "iceberg.tables": f"lake.{name}",
            "iceberg.tables.auto-create-enabled": "true",
            "iceberg.catalog.uri": f"sqlite:///{self._place}/catalog.db",
            "iceberg.catalog.warehouse": str(self._place),
            "iceberg.control.commit.interval-ms": "4000",
        }

    def _copy(self, name: str) -> Usage:
        """Produce the records, and return what a side's process has used to store them."""
        process = self._processes[name]
        self._rounds[name] = self._rounds.get(name, 0) + 1
        places = [TopicPartition(name, partition) for partition in range(_PARTITIONS)]
        with closing(Consumer(self._client | {"group.id": f"connect-{name}"})) as group:
            end = len(self._values) + sum(group.get_watermark_offsets(place, 30)[1] for place in places)
            self._producer.begin_transaction()
            for number, value in enumerate(self._values):
                self._producer.produce(name, value, partition=number % _PARTITIONS)
            self._producer.flush()
            begun_s = time.monotonic()
            cpu_s = cpu_seconds(process.pid)
            self._producer.commit_transaction(PATIENCE_S)
            while sum(place.offset for place in group.committed(places, 30)) < end:
                if process.poll() is not None or time.monotonic() > begun_s + PATIENCE_S:
                    raise ClientFailed(f"{name} did not store all records")
                time.sleep(0.05)
            return Usage(time.monotonic() - begun_s, cpu_seconds(process.pid) - cpu_s)


def _log_record(number: int) -> bytes:
    # The loop takes its columns from the first record that it reads, so each partition begins with an error.
    is_error = number // _PARTITIONS % 20 == 0
    record = {
        "timestamp": 1_773_478_800_000 + number,
        "severity": "error" if is_error else "info",
        "message": f"GET /orders/{number} was answered for customer {number % 9973}",
        "host": f"web-{number % 7}",
        "order": number,
        "status": 503 if is_error else 200,
        "duration_ms": number % 1000 / 8,
    }
    return msgspec.json.encode(record | {"error": "the upstream server timed out"} if is_error else record)
