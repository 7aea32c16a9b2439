"""Writes a job's input: straight to its topics, or to PostgreSQL tables that Moldau captures."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from msgspec.json import encode

from bench.applications import running
from bench.capture import Worker
from bench.live.case import JOIN, PATHWAY, Case
from bench.live.workloads import Change
from bench.rows import PRODUCE_VERSION
from moldau.core.protocol.batch import Record, build_batch
from moldau.core.protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from moldau.core.protocol.partitioner import partition_of
from tests.support.apps.postgres_capture import CONNECTOR_CLASS, SERVER_SETTINGS, Database
from tests.support.apps.postgresql import PostgreSQL
from tests.support.brokers.ports import free_port
from tests.support.wire.connection import Wire

Write = Callable[[Sequence[Change]], None]  # writes changes of one table, with distinct keys

_UPSERTS = {
    "customers": "INSERT INTO customers SELECT * FROM json_populate_recordset(NULL::customers, %s)",
    "orders": "INSERT INTO orders SELECT * FROM json_populate_recordset(NULL::orders, %s) "
    "ON CONFLICT (id) DO UPDATE SET amount = excluded.amount",
}


class TopicWriter:
    """Produces changes with one request. librdkafka's request per partition would take CPU time from the program."""

    def __init__(self, wire: Wire, case: Case) -> None:
        self._wire = wire
        self._case = case
        self._rows: dict[str, dict[str, Any]] = {}

    def __call__(self, changes: Sequence[Change]) -> None:
        """Send the records without acknowledgement. If one were lost, the check of the results would fail."""
        now_ms = time.time_ns() // 1_000_000
        batches: dict[int, list[Record]] = {}
        for change in changes:
            records = batches.setdefault(partition_of(change.key.encode(), self._case.partitions), [])
            records.append(Record(len(records), now_ms, *self._encode(change)))
        partitions = [PartitionProduceData(number, build_batch(records)) for number, records in batches.items()]
        topic = TopicProduceData(self._case.topic(changes[0].table), partition_data=partitions)
        self._wire.send(ProduceRequest(acks=0, topic_data=[topic]), PRODUCE_VERSION)

    def _encode(self, change: Change) -> tuple[bytes, bytes]:
        """Return a record's key and value. Pathway reads changing tables from events with the old and the new row."""
        if (self._case.job, self._case.engine) != (JOIN, PATHWAY):
            return change.key.encode(), encode(change.row)
        before = self._rows.get(change.key)
        after = self._rows[change.key] = {"pk": change.key, **change.row}
        event = {"op": "u" if before else "c", "before": before, "after": after}
        return encode({"payload": {"pk": change.key}}), encode({"payload": event})


@contextmanager
def database_writer(bootstrap: str, case: Case, directory: Path) -> Iterator[Write]:
    """Start PostgreSQL and its capture with default settings. Yield a function that commits one transaction."""
    with ExitStack() as stack:
        server = PostgreSQL(settings=SERVER_SETTINGS)
        stack.callback(server.stop)
        database = Database(server)
        stack.callback(database.connection.close)
        database.run(
            "CREATE TABLE customers (id text PRIMARY KEY, region text)",
            "CREATE TABLE orders (id text PRIMARY KEY, customer_id text, amount bigint)",
        )
        url = f"http://127.0.0.1:{free_port()}"
        path = directory / "capture.properties"
        path.write_text(f"bootstrap.servers={bootstrap}\nlisteners={url}\ngroup.id={case.name}-worker\n")
        command = [sys.executable, "-m", "moldau", "connect", "run", str(path)]
        worker = Worker(stack.enter_context(running(command, path.with_suffix(".log"))), url)
        worker.wait_ready()
        config = {**database.settings, "connector.class": CONNECTOR_CLASS, "topic.prefix": case.name}
        worker.request("POST", "/connectors", {"name": case.name, "config": config})

        def write(changes: Sequence[Change]) -> None:
            rows = [{"id": change.key, **change.row} for change in changes]
            database.connection.execute(_UPSERTS[changes[0].table], [encode(rows).decode()])

        yield write
