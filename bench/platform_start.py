"""The row of `moldau up`: how long a whole platform takes to start, beside Apache Kafka's broker alone."""

from __future__ import annotations

import subprocess
import sys
import time
from dataclasses import dataclass

from bench.figures import Figure
from bench.rows import Measured, Scale
from bench.sides import ClientFailed, Side, Usage
from tests.support.apps.platform_project import FILE_SOURCE, PROGRAM, Project

_SERVERS = "".join(f"[{name}]\nlistener = 0\n" for name in ("broker", "registry", "connect", "console"))
_FILE = f'{_SERVERS}[topics.logs]\npartitions = 3\n[streams.errors]\napp = "jobs:app"\n{FILE_SOURCE}'


@dataclass(slots=True)
class PlatformStart:
    """From process start to `ready`: broker, registry, worker with a file source, stream program and console."""

    name: str = "platform-start"
    own_brokers: bool = True
    figures: tuple[Figure, ...] = (Figure("moldau up until ready (the peer is one broker)", "s", "synced"),)

    def warm_up(self, side: Side, scale: Scale) -> None:
        self.measure(side, scale, -1)

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        elapsed = self._platform(side, round_number) if side.name == "moldau" else self._broker(side)
        return Measured({self.figures[0]: elapsed}, Usage(elapsed, 0.0))

    def _platform(self, side: Side, round_number: int) -> float:
        project = Project(side.broker.directory / f"project{round_number}", _FILE, jobs=PROGRAM)
        project.append(100)
        begun = time.monotonic()
        command = [sys.executable, "-m", "moldau", "up", str(project.directory)]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
            assert process.stdout is not None
            is_ready = any(line.startswith(b"ready") for line in process.stdout)
            elapsed = time.monotonic() - begun
            process.terminate()
            process.communicate()
        if not is_ready:
            raise ClientFailed(f"moldau up exited with {process.returncode}")
        return elapsed

    def _broker(self, side: Side) -> float:
        begun = time.monotonic()
        side.broker.start()
        elapsed = time.monotonic() - begun
        side.broker.stop()
        return elapsed
