"""Workers as processes, and a client of any Connect REST API."""

from __future__ import annotations

import json
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Self

from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.client.model import EARLIEST, LATEST
from tests.support.brokers.ports import free_port
from tests.support.waiting import wait_until

ROOT = Path(__file__).parents[3]
CLUSTER = {
    "group.id": "team",
    "config.storage.topic": "team-configs",
    "status.storage.topic": "team-status",
    "offset.storage.topic": "team-offsets",
    "offset.storage.partitions": "2",
    "status.storage.partitions": "2",
    "offset.flush.interval.ms": "100",
}


class ConnectApi:
    def __init__(self, address: str) -> None:
        self.address = address

    def __call__(self, method: str, path: str, body: object = None) -> tuple[int, Any]:
        """The status and the JSON of the response; status 0 if nothing listens."""
        content = None if body is None else json.dumps(body).encode()
        headers = {"Content-Type": "application/json"}
        request = urllib.request.Request(f"http://{self.address}{path}", content, headers, method=method)
        try:
            with urllib.request.urlopen(request, timeout=60) as response:
                return response.status, json.loads(response.read() or "null")
        except urllib.error.HTTPError as error:
            with error:
                text = error.read()  # a Kafka Connect that is starting responds with HTML
                return error.code, json.loads(text) if text.startswith(b"{") else text
        except OSError:
            return 0, None

    def put(self, config: Mapping[str, str]) -> int:
        status, body = self("PUT", f"/connectors/{config['name']}/config", dict(config))
        assert status in (200, 201), body
        return status

    def states(self, name: str) -> list[str]:
        """Of the connector, then of its tasks."""
        status, body = self("GET", f"/connectors/{name}/status")
        return [each["state"] for each in (body["connector"], *body["tasks"])] if status == 200 else []

    def running_on(self) -> list[str]:
        """The worker of each running task, sorted."""
        status, body = self("GET", "/connectors?expand=status")
        tasks = [task for each in body.values() for task in each["status"]["tasks"]] if status == 200 else []
        return sorted(task["worker_id"] for task in tasks if task["state"] == "RUNNING")

    def await_states(self, name: str, *states: str) -> None:
        wait_until(lambda: self.states(name) == list(states), f"{name} is {states}")


class WorkerProcess(ConnectApi):
    """`moldau connect run`. As a context manager it is started, and killed at the end."""

    def __init__(
        self, directory: Path, bootstrap: str, settings: Mapping[str, str], connectors: Sequence[Mapping[str, str]] = ()
    ) -> None:
        port = free_port()
        super().__init__(f"127.0.0.1:{port}")
        self.file = directory / f"worker-{port}.json"
        self.log = directory / f"worker-{port}.log"
        self.file.write_text(json.dumps([{**settings, "listeners": f"http://{self.address}"}, *connectors]))
        self._command = [sys.executable, "-m", "moldau", "connect", "run", str(self.file), "-b", bootstrap]
        self.process: subprocess.Popen[bytes]

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def start(self) -> None:
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(self._command, cwd=ROOT, stderr=log)

    def await_ready(self) -> None:
        def is_ready() -> bool:
            assert self.process.poll() is None, self.log.read_text()
            return self("GET", "/health")[0] == 200

        wait_until(is_ready, "the worker is ready")

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def stop(self) -> None:
        self.process.terminate()
        assert self.process.wait(60) == 0, self.log.read_text()


def committed_records(connection: Connection, topic: str) -> list[tuple[bytes | None, bytes | None]]:
    """The keys and values that a read_committed consumer gets now."""
    with BulkReader(connection) as reader:
        places = [(topic, number) for number in range(reader.partitions(topic))]
        ends = reader.offsets(places, LATEST)
        reader.seek(reader.offsets(places, EARLIEST))
        found: list[tuple[bytes | None, bytes | None]] = []
        while reader.forget_finished(ends):
            found += [(record.key, record.value) for part in reader.read(1.0) for record in part.records()]
    return found


def committed_values(connection: Connection, topic: str) -> list[bytes]:
    return sorted(value or b"" for _, value in committed_records(connection, topic))
