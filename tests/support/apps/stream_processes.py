"""The processes of a stream program that a test kills, and a reader of their output."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any

from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from tests.support.waiting import wait_until

ROOT = Path(__file__).parents[3]
PARTITIONS = 3
STOP_S = 60.0
# Who was killed is given up soon, and its transaction too.
BROKER = {"group.min.session.timeout.ms": "1000"}
CLIENT = {"session.timeout.ms": "4000", "heartbeat.interval.ms": "500", "transaction.timeout.ms": "5000"}


class Outputs:
    """What readers of committed records see."""

    def __init__(self, connection: Connection, topics: Iterable[str]) -> None:
        self.programs: list[Program] = []
        self.rows: dict[str, list[dict[str, Any]]] = defaultdict(list)
        self._reader = BulkReader(connection)
        self._reader.seek({(topic, partition): 0 for topic in topics for partition in range(PARTITIONS)})

    def read(self) -> None:
        for part in self._reader.read(0.1):
            rows = (json.loads(record.value) for record in part.records() if record.value is not None)
            self.rows[part.topic] += [row for row in rows if "last" not in (row.get("user"), row.get("key"))]

    def until(self, done: Callable[[], bool]) -> None:
        def read_and_check() -> bool:
            for program in self.programs:
                program.check()
            self.read()
            return done()

        def state() -> str:
            counts = {topic: len(rows) for topic, rows in self.rows.items()}
            return f"{counts} and no more:\n{''.join(program.where() for program in self.programs)}"

        wait_until(read_and_check, state=state)

    def drain(self, ends: Iterable[tuple[str, int]]) -> None:
        """Read everything there is."""
        left = self._reader.offsets(ends, -1)
        while any(self._reader.positions[key] < end for key, end in left.items()):
            self.read()

    def close(self) -> None:
        self._reader.close()


class Program:
    """One process of a program, which a kill only interrupts. It imports from `paths` before the checkout."""

    def __init__(
        self, app: str, address: str, log: Path, *, paths: Sequence[Path] = (), flags: Sequence[str] = ()
    ) -> None:
        self._command = [sys.executable, "-m", "moldau", "streams", "run", app, *flags]
        self._command += ["-b", address, *(part for pair in CLIENT.items() for part in ("-X", "=".join(pair)))]
        self._log = log
        self._paths = paths
        self.start()

    def start(self) -> None:
        with self._log.open("ab") as log:
            environment = {**os.environ, "PYTHONFAULTHANDLER": "1"}
            if self._paths:
                environment["PYTHONPATH"] = os.pathsep.join(map(str, (*self._paths, ROOT)))
            directory = self._paths[0] if self._paths else ROOT
            self._process = subprocess.Popen(self._command, cwd=directory, env=environment, stdout=log, stderr=log)

    def kill(self) -> None:
        self.check()
        self.end()

    def signal(self, number: int) -> None:
        self._process.send_signal(number)

    @property
    def log(self) -> str:
        return self._log.read_text()

    def end(self) -> None:
        self._process.kill()
        self._process.wait()

    def check(self) -> None:
        assert self._process.poll() is None, self._log.read_text()

    def stop(self) -> int:
        self._process.terminate()
        try:
            return self._process.wait(STOP_S)
        except subprocess.TimeoutExpired:
            raise AssertionError(f"it did not stop:\n{self.where()}") from None

    def where(self) -> str:
        """End it; its log, which says where each thread was."""
        self._process.send_signal(signal.SIGABRT)
        self._process.wait()
        return self._log.read_text()
