"""Starts a reader, sends it live payments, and measures it from outside its process.

A payment's delay ends when the subscription's handler gets it, or at the commit time that PostgreSQL records for its
row. The times are collected after each round, so that nothing polls during the measurement.
"""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from statistics import quantiles

import psycopg
from msgspec.json import encode

from bench.applications import running
from bench.change_sink import worker_command
from bench.live.case import RECORDS_PER_S
from bench.live.running import Sample, tree_cpu_seconds
from bench.live.workloads import ACCOUNTS
from bench.readers.program import SINK, SUBSCRIPTION
from bench.rows import PRODUCE_VERSION
from bench.sides import ClientFailed, Usage
from moldau.client.events.event_batches import encode_events
from moldau.core.protocol.event_records import partition_of_stream
from moldau.core.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from moldau.eventstore.logs.log import EncodedEvent, StreamWrite
from moldau.eventstore.logs.topic_log import CONDITIONS
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.wire.connection import Wire
from tests.support.wire.topic_admin import make_topic

DATABASE_SETTINGS = "fsync = on\ntrack_commit_timestamp = on\n"

_RECORDS_PER_WRITE = 6
_RESULT_TIMEOUT_S = 60.0

Arrivals = Sequence[tuple[int, float]]  # the number and the arrival time of each payment


@dataclass
class ReaderRun:
    """A running reader, with the connection that writes its topic."""

    topic: str
    partitions: int
    wire: Wire
    process: subprocess.Popen[bytes]
    log: Path
    arrivals: Callable[[], Arrivals]
    sent_s: list[float] = field(default_factory=list)  # by the payment's number

    def measure(self, seconds: float) -> Sample:
        """Send live input for this time. Raise ClientFailed unless each payment then arrives exactly once."""
        first = len(self.sent_s)
        cpu_s = tree_cpu_seconds(self.process.pid)
        begun_s = time.monotonic()
        for count in range(_RECORDS_PER_WRITE, int(seconds * RECORDS_PER_S) + 1, _RECORDS_PER_WRITE):
            self._send()
            time.sleep(max(0, begun_s + count / RECORDS_PER_S - time.monotonic()))
        elapsed_s = time.monotonic() - begun_s
        delays_s = [arrived_s - self.sent_s[number] for number, arrived_s in self._await_arrivals() if number >= first]
        usage = Usage(elapsed_s, tree_cpu_seconds(self.process.pid) - cpu_s)
        percentiles = quantiles(delays_s, n=100)
        return Sample(percentiles[49] * 1000, percentiles[98] * 1000, usage)

    def _send(self) -> None:
        """Produce the next payments with one request. The accounts take turns."""
        first = len(self.sent_s)
        writes: dict[int, list[StreamWrite]] = {}
        for number in range(first, first + _RECORDS_PER_WRITE):
            account = f"account-{number % ACCOUNTS}"
            event = EncodedEvent("paid", encode({"number": number, "account": account}))
            partition = partition_of_stream(account.encode(), self.partitions)
            writes.setdefault(partition, []).append(StreamWrite(account, number // ACCOUNTS, [event]))
        now_ms = time.time_ns() // 1_000_000
        batches = [PartitionProduceData(index, encode_events(writes[index], str(first), now_ms)) for index in writes]
        request = ProduceRequest(acks=-1, topic_data=[TopicProduceData(self.topic, partition_data=batches)])
        self.sent_s += [time.time()] * _RECORDS_PER_WRITE
        self.wire.call(request, ProduceResponse, PRODUCE_VERSION)

    def _await_arrivals(self) -> Arrivals:
        deadline_s = time.monotonic() + _RESULT_TIMEOUT_S
        while len(arrivals := self.arrivals()) < len(self.sent_s):
            if self.process.poll() is not None or time.monotonic() > deadline_s:
                break
            time.sleep(0.05)
        if sorted(number for number, _ in arrivals) != list(range(len(self.sent_s))):
            raise ClientFailed(
                f"{self.topic}: payments are missing or repeated; {len(arrivals)} of {len(self.sent_s)} have arrived. "
                f"Its log ends with:\n{self.log.read_text(errors='replace')[-4000:]}"
            )
        return arrivals


@contextmanager
def started_reader(broker: MoldauBroker, url: str, kind: str, partitions: int) -> Iterator[ReaderRun]:
    """Create a topic, start its reader, and wait until the first payments have arrived. `url` names the database."""
    topic = f"{kind}_{partitions}"
    directory = broker.directory / topic
    directory.mkdir()
    # The input is not synced, because the writer's syncs would be part of the reader's delay.
    make_topic(broker.bootstrap, topic, partitions, CONDITIONS | {"moldau.durability": "page-cache"})
    with ExitStack() as stack:
        if kind == SUBSCRIPTION:
            target = str(directory / "arrivals")
            arrivals = partial(_handled, Path(target))
        else:
            target = url
            arrivals = partial(_committed, stack.enter_context(psycopg.connect(url, autocommit=True)), topic)
        if kind == SINK:
            command = worker_command(directory, broker, _sink(topic, url))
        else:
            command = [sys.executable, "-m", "bench.readers.program", kind, broker.bootstrap, topic, target]
        log = directory / "reader.log"
        process = stack.enter_context(running(command, log))
        run = ReaderRun(topic, partitions, stack.enter_context(Wire(broker.host, broker.port)), process, log, arrivals)
        run.measure(0.2)
        yield run


def _sink(topic: str, url: str) -> dict[str, str]:
    return {
        "name": topic,
        "connector.class": "io.confluent.connect.jdbc.JdbcSinkConnector",
        "connection.url": f"jdbc:{url}",
        "topics": topic,
        "auto.create": "true",
        "key.converter": "StringConverter",
        "value.converter": "JsonConverter",
        "value.converter.schemas.enable": "false",
    }


def _handled(path: Path) -> Arrivals:
    whole_lines = path.read_text().split("\n")[:-1] if path.exists() else []
    return [(int(number), float(time_s)) for number, time_s in map(str.split, whole_lines)]


def _committed(database: psycopg.Connection, table: str) -> Arrivals:
    query = f"SELECT number, date_part('epoch', pg_xact_commit_timestamp(xmin)) FROM {table}"
    try:
        return database.execute(query).fetchall()
    except psycopg.errors.UndefinedTable:
        return []
