"""A worker for connectors on a cluster, with a file that a source reads and one that a sink writes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.connect.runtime.tasks import WorkerTask
from moldau.connect.runtime.worker import ConnectWorker
from moldau.connect.runtime.worker_settings import WorkerSettings
from tests.support.clients.producing import ProducerRecord, produce
from tests.support.waiting import wait_until

QUICK = {"offset.storage.partitions": "1", "offset.flush.interval.ms": "50", "moldau.restart.delay.ms": "10"}


class ConnectRig:
    """A cluster, a file to read and one to write."""

    def __init__(self, directory: Path, connection: Connection) -> None:
        self.connection = connection
        self.input = directory / "in"
        self.output = directory / "out"
        self.lines = 0
        self.grow(0)

    def grow(self, number: int) -> None:
        with self.input.open("a") as file:
            file.writelines(f"{line}\n" for line in range(self.lines, self.lines + number))
        self.lines += number

    def source(self, kind: str = "Lines", **more: str) -> dict[str, str]:
        own = {
            "name": "lines",
            "connector.class": f"tests.support.apps.connectors:{kind}",
            "file": str(self.input),
            "topic": "lines",
        }
        return {**own, **more}

    def sink(self, kind: str = "JsonLines", **more: str) -> dict[str, str]:
        own = {
            "name": "out",
            "connector.class": f"tests.support.apps.connectors:{kind}",
            "file": str(self.output),
            "topics": "lines",
        }
        return {**own, **more}

    @contextmanager
    def worker(self, *, once: bool = False, **settings: str) -> Iterator[ConnectWorker]:
        given = {**QUICK, **{name.replace("_", "."): value for name, value in settings.items()}}
        worker = ConnectWorker(WorkerSettings(given), self.connection, once=once)
        try:
            yield worker
        finally:
            assert worker.close() == []

    def once(self, config: dict[str, str], **settings: str) -> WorkerTask:
        """Run a connector as --once does, and return its task."""
        with self.worker(once=True, **settings) as worker:
            (task,) = worker.create(config).tasks
            wait_until(lambda: not task.alive)
        return task

    def produce(self, value: bytes, headers: Any = None) -> None:
        produce(self.connection, "lines", [ProducerRecord(value, headers=headers)])

    def values(self, topic: str = "lines") -> list[bytes | None]:
        with BulkReader(self.connection) as reader:
            (end,) = reader.offsets([(topic, 0)], -1).values()
            reader.seek(reader.offsets([(topic, 0)], -2))
            found: list[bytes | None] = []
            while reader.positions[topic, 0] < end:
                found += [record.value for part in reader.read(1.0) for record in part.records()]
            return found

    def expected(self) -> list[bytes]:
        return [b'"%d"' % line for line in range(self.lines)]
