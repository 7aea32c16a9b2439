"""Writes a job's input: straight to its topics, or to PostgreSQL tables that Moldau captures."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from confluent_kafka import Producer
from msgspec.json import encode

from bench.applications import running
from bench.capture import Worker
from bench.live.case import JOIN, PATHWAY, Case
from bench.live.workloads import Change
from tests.support.apps.postgres_capture import CONNECTOR_CLASS, SERVER_SETTINGS, Database
from tests.support.apps.postgresql import PostgreSQL
from tests.support.brokers.ports import free_port

Write = Callable[[Change], None]

_UPSERTS = {
    "customers": "INSERT INTO customers VALUES (%s, %s)",
    "orders": "INSERT INTO orders VALUES (%s, %s, %s) ON CONFLICT (id) DO UPDATE SET amount = excluded.amount",
}


def topic_writer(bootstrap: str, case: Case) -> Write:
    """Return a function that produces a record without waiting for the broker."""
    producer = Producer({"bootstrap.servers": bootstrap, "partitioner": "murmur2_random", "log_level": 0})
    rows: dict[str, dict[str, Any]] = {}

    def write_row(change: Change) -> None:
        producer.produce(case.topic(change.table), encode(change.row), change.key)
        producer.poll(0)

    def write_change_event(change: Change) -> None:
        """Write the old and the new row, as Pathway's reader of changing tables expects."""
        before = rows.get(change.key)
        after = rows[change.key] = {"pk": change.key, **change.row}
        event = {"op": "u" if before else "c", "before": before, "after": after}
        producer.produce(case.topic(change.table), encode({"payload": event}), encode({"payload": {"pk": change.key}}))
        producer.poll(0)

    return write_change_event if (case.job, case.engine) == (JOIN, PATHWAY) else write_row


@contextmanager
def database_writer(bootstrap: str, case: Case, directory: Path) -> Iterator[Write]:
    """Start PostgreSQL and its capture with default settings. Yield a function that commits one change."""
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

        def write(change: Change) -> None:
            database.connection.execute(_UPSERTS[change.table], (change.key, *change.row.values()))

        yield write
