"""Computes each balancer plan in a child process, so that planning uses neither the broker's GIL nor its memory."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable

from moldau.core.base.executors import DoneCallback, Executor
from moldau.core.server.subprocesses.recompression_pool import child_environment

COMMAND = (sys.executable, "-m", "moldau.core.server.subprocesses.planner_child")
TIMEOUT_S = 600


class PlannerProcess:
    """Runs the balancer's planning jobs one at a time, each in a new child process.

    `make_worker` is called at the first job, to start the thread that waits for the processes.
    """

    def __init__(self, make_worker: Callable[[], Executor]) -> None:
        self._make_worker = make_worker
        self._worker: Executor | None = None
        self._process: subprocess.Popen[bytes] | None = None
        self._is_closed = False

    def run(self, job: bytes, done: DoneCallback) -> None:
        """Run a planning job, and call `done` with the encoded plan or the failure."""
        if not self._is_closed:
            self._worker = self._worker or self._make_worker()
            self._worker.submit(lambda: self._run(job), lambda *outcome: None if self._is_closed else done(*outcome))

    def close(self) -> None:
        self._is_closed = True
        if self._process is not None:
            self._process.kill()

    def _run(self, job: bytes) -> bytes:
        """Run one planning job in a new child process, and return its output. This blocks the calling thread."""
        pipe = subprocess.PIPE
        with subprocess.Popen(COMMAND, stdin=pipe, stdout=pipe, env=child_environment()) as process:
            self._process = process
            try:
                output = b"" if self._is_closed else process.communicate(job, TIMEOUT_S)[0]
            finally:
                process.kill()
        if process.returncode:
            raise OSError(f"the planner's process exited with code {process.returncode}")
        return output
