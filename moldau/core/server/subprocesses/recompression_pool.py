"""A pool of child processes that validate and recompress record batches, started on demand and stopped when idle.

If a process dies or hangs, its jobs move to another process. A job that was running during two such failures may be
their cause, so it is rejected. All methods run on the event loop.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import sys
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import cast

import moldau
from moldau.core.base.errors import CorruptData, ErrorCode, Refusal
from moldau.core.log.validation.validation_jobs import (
    ValidationJob,
    ValidationResult,
    ValidationResultReader,
    encode_job,
)

log = logging.getLogger("moldau.server")

COMMAND = (sys.executable, "-m", "moldau.core.server.subprocesses.recompression_child")
IDLE_S = 60.0
HUNG_S = 30.0
TRIES = 2
REAP_S = 0.01  # poll interval while waiting for a killed process
REAP_TRIES = 500

JobCallback = Callable[[ValidationResult], None]


@dataclass(slots=True)
class _QueuedJob:
    frame: bytes
    done: JobCallback
    tries: int = 0


class RecompressionPool:
    """Validates and recompresses batches in at most `processes_max` child processes, each with a queue."""

    def __init__(self, loop: asyncio.AbstractEventLoop, processes_max: int, command: tuple[str, ...] = COMMAND) -> None:
        self.loop = loop
        self.command = command
        self._processes_max = processes_max
        self._processes: list[_PoolProcess] = []
        self._ending: list[_PoolProcess] = []
        self._closed = False
        self.started = 0  # the number of processes started so far

    @property
    def pids(self) -> list[int]:
        return [process.pid for process in self._processes if process.pid is not None]

    def submit(self, job: ValidationJob, done: JobCallback) -> None:
        self._assign_job(_QueuedJob(encode_job(job), done))

    def close(self) -> None:
        """Kill all processes and drop unfinished jobs."""
        self._closed = True
        for process in self._processes:
            process.end()
        self._ending += self._processes
        self._processes.clear()

    async def ended(self) -> None:
        """Wait briefly for the processes to exit after `close`, so that the loop closes without warnings."""
        for _ in range(REAP_TRIES):
            if all(process.has_exited for process in self._ending):
                return
            await asyncio.sleep(REAP_S)

    def _assign_job(self, work: _QueuedJob) -> None:
        """Give a job to the least busy process, or start another process if all are busy and there is room."""
        if self._closed:
            return
        least = min(self._processes, key=len, default=None)
        if least is None or (len(least) and len(self._processes) < self._processes_max):
            least = _PoolProcess(self)
            self._processes.append(least)
            self.started += 1
        least.give(work)

    def on_process_exit(self, process: _PoolProcess, why: str) -> None:
        """Reassign the jobs of a process that exited or was killed."""
        if process not in self._processes:
            return
        self._processes.remove(process)
        self._ending = [other for other in (*self._ending, process) if not other.has_exited]
        left = list(process.works)
        process.works.clear()
        if left:
            log.warning("a record validation process %s; %d batches were unfinished", why, len(left))
            left[0].tries += 1
        for work in left:
            if work.tries < TRIES:
                self._assign_job(work)
            else:
                text = "The records could not be validated: the validation process failed twice"
                work.done(Refusal(ErrorCode.UNKNOWN_SERVER_ERROR, text))


class _PoolProcess(asyncio.SubprocessProtocol):
    """One child process of the pool. `works` holds its jobs, with the running job first."""

    def __init__(self, owner: RecompressionPool) -> None:
        self._owner = owner
        self._outcomes = ValidationResultReader()
        self._transport: asyncio.SubprocessTransport | None = None
        self._ended = False
        self._timer: asyncio.TimerHandle | None = None
        self.works: deque[_QueuedJob] = deque()
        self._starting = owner.loop.create_task(self._start())

    def __len__(self) -> int:
        return len(self.works)

    @property
    def pid(self) -> int | None:
        return None if self._transport is None else self._transport.get_pid()

    @property
    def has_exited(self) -> bool:
        return self._starting.done() and (self._transport is None or self._transport.get_returncode() is not None)

    def give(self, work: _QueuedJob) -> None:
        """Queue a job for this process, and send it at once if the process has started."""
        self.works.append(work)
        if self._transport is not None:
            self._write(work.frame)
        if len(self.works) == 1:
            self._watch()

    def end(self) -> None:
        """Kill the process and ignore its further output."""
        self._ended = True
        if self._timer is not None:
            self._timer.cancel()
        if self._transport is not None:
            with contextlib.suppress(ProcessLookupError):
                self._transport.kill()
            self._transport.close()

    async def _start(self) -> None:
        """Start the child process and send it the jobs that were queued meanwhile."""
        owner = self._owner
        try:
            transport, _ = await owner.loop.subprocess_exec(
                lambda: self, *owner.command, stderr=None, env=child_environment()
            )
        except OSError as error:
            self._terminate(f"cannot be started: {error}")
            return
        self._transport = transport
        if self._ended:
            self.end()
            return
        if transport.get_returncode() is not None:
            self.process_exited()
            return
        for work in self.works:
            self._write(work.frame)

    def _write(self, frame: bytes) -> None:
        assert self._transport is not None
        stdin = cast("asyncio.WriteTransport", self._transport.get_pipe_transport(0))
        if not stdin.is_closing():  # if it is closing, the process is exiting, and the job will be reassigned
            stdin.write(frame)

    def _watch(self) -> None:
        """Restart the child process's timer. The timer ends the process if a job hangs or the process stays idle."""
        if self._timer is not None:
            self._timer.cancel()
        if self.works:
            self._timer = self._owner.loop.call_later(HUNG_S, self._terminate, "hangs")
        else:
            self._timer = self._owner.loop.call_later(IDLE_S, self._terminate, "is idle")

    def _terminate(self, why: str) -> None:
        if not self._ended:
            self.end()
            self._owner.on_process_exit(self, why)

    # -- asyncio callbacks

    def pipe_data_received(self, _fd: int, data: bytes) -> None:
        """Decode the child's results, and pass each to the callback of the oldest job."""
        if self._ended:
            return
        try:
            outcomes = self._outcomes.feed(data)
        except CorruptData as error:
            self._terminate(f"sent an invalid result ({error})")
            return
        for outcome in outcomes:
            if not self.works:
                self._terminate("sent more results than it had jobs")
                return
            self.works.popleft().done(outcome)
        if outcomes and not self._ended:
            self._watch()

    def process_exited(self) -> None:
        if self._transport is not None:  # if the process is still starting, `_start` notices the exit
            self._terminate(f"exited with code {self._transport.get_returncode()}")


def child_environment() -> dict[str, str]:
    """Return the environment for a child process, with a PYTHONPATH that finds this copy of Moldau."""
    home = str(Path(moldau.__file__).parent.parent)
    path = os.environ.get("PYTHONPATH")
    # Keep the child's output buffered, because a signal could cut an unbuffered write short.
    return {**os.environ, "PYTHONUNBUFFERED": "", "PYTHONPATH": f"{home}{os.pathsep}{path}" if path else home}
