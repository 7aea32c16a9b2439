"""A process that runs one job after the other, so that it stays warm, and the CPU time of each job."""

from __future__ import annotations

import os
import select
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path

from bench import jit
from bench.applications import PATIENCE_S, ROOT, cpu_seconds
from bench.sides import ClientFailed, Usage


class JobProcess:
    """The command reads a job from each line of its input, and prints "started" and then "done" for it."""

    def __init__(self, command: Sequence[str], log: Path) -> None:
        self._log = log
        environment = {**os.environ, "XDG_STATE_HOME": str(log.parent)}
        with log.open("wb") as errors:
            self._process = subprocess.Popen(
                command,
                bufsize=0,
                cwd=ROOT,
                env=environment,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
            )
        self.compiler_share = 0.0  # a JVM's compiler time during the last job, as a fraction of the rest

    def run(self, job: str) -> Usage:
        """What the job used, without the time of a JVM's compilers. Raises ClientFailed."""
        assert self._process.stdin is not None
        self._process.stdin.write(f"{job}\n".encode())
        begun, cpu, compiler = self._await(b"started\n")
        ended, cpu_then, compiler_then = self._await(b"done\n")
        used = Usage(ended - begun, cpu_then - cpu - (compiler_then - compiler))
        self.compiler_share = (compiler_then - compiler) / used.cpu_seconds
        return used

    def peak_bytes(self) -> int:
        """Return the most memory that the process has had."""
        status = Path(f"/proc/{self._process.pid}/status").read_text()
        return int(status.partition("VmHWM:")[2].split()[0]) * 1024

    def close(self) -> None:
        self._process.kill()
        self._process.communicate()

    def _await(self, line: bytes) -> tuple[float, float, float]:
        """The time, the CPU time and the compilers' part of it, when the process prints this line."""
        output = self._process.stdout
        pid = self._process.pid
        assert output is not None
        while select.select([output], [], [], PATIENCE_S)[0] and (printed := output.readline()):
            if printed == line:
                return time.monotonic(), cpu_seconds(pid), jit.compiler_seconds([pid])
        errors = self._log.read_text(errors="replace")[-4000:]
        raise ClientFailed(f"{self._process.args!r} did not print {line.decode().strip()!r}:\n{errors}")
