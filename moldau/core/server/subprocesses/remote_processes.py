"""Runs the jobs of tiered storage in two child processes, so that no download waits behind an upload."""

from __future__ import annotations

import asyncio
import sys
from collections import deque
from itertools import count

import msgspec

from moldau.core.base.decoding import prepared
from moldau.core.base.executors import DoneCallback
from moldau.core.log.remote.config import RemoteConfig
from moldau.core.log.remote.jobs import Job
from moldau.core.log.remote.object_store import RemoteError
from moldau.core.server.subprocesses.child_pipes import ChildPipes
from moldau.core.server.subprocesses.remote_messages import FAILURES, Reply, Request, line_of

COMMAND = (sys.executable, "-m", "moldau.core.server.subprocesses.remote_child")
IDLE_S = 300.0  # a process without a job is ended after this time, which frees its memory

_decode_reply = msgspec.json.Decoder(Reply).decode


class RemoteProcesses:
    """Runs tiered storage jobs in one child process for writes and another for reads.

    All methods run on the event loop. After `close`, no callback is called.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, config: RemoteConfig) -> None:
        self._children = {True: _Child(loop, "write", config), False: _Child(loop, "read", config)}

    def run(self, job: Job, done: DoneCallback) -> None:
        self._children[job.writes].run(job, done)

    def reconfigure(self, config: RemoteConfig) -> None:
        for child in self._children.values():
            child.reconfigure(config)

    def close(self) -> None:
        for child in self._children.values():
            child.close()


class _Child:
    """One child process for tiered storage, started on demand. Its jobs fail if it dies.

    A job is sent only when the child has a free thread and the pipe has room. This saves memory at startup, when every
    partition writes its manifest. If all jobs were sent at once, both processes would hold a copy of every manifest.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, role: str, config: RemoteConfig) -> None:
        self._loop = loop
        self._command = (*COMMAND, role)
        self._role = role
        self._config = config
        self._ids = count()
        self._jobs: dict[int, tuple[Job, DoneCallback]] = {}
        self._unsent: deque[int] = deque()
        self._process: ChildPipes | None = None
        self._starting: asyncio.Task[None] | None = None
        self._idle: asyncio.TimerHandle | None = None
        self._is_closed = False

    def run(self, job: Job, done: DoneCallback) -> None:
        """Queue a tiered storage job for the child process, and start the process if necessary."""
        if self._is_closed:
            return
        self._jobs[id := next(self._ids)] = job, done
        self._unsent.append(id)
        if self._process is not None:
            self._send_jobs()
        elif self._starting is None:
            self._starting = self._loop.create_task(self._start())

    def reconfigure(self, config: RemoteConfig) -> None:
        if config != self._config and self._process is not None:
            self._process.send(line_of(Request(config=config)))
        self._config = config
        self._send_jobs()

    def close(self) -> None:
        self._is_closed = True
        self._jobs.clear()
        self._unsent.clear()
        if self._starting is not None:
            self._starting.cancel()
        self._stop()

    async def _start(self) -> None:
        """Start the child process and send it the settings and queued jobs. Fail the jobs if it cannot start."""
        process = None
        try:
            process = ChildPipes(self._command, self._received, self._ended, self._drained)
            await process.connect(self._loop)
        except (OSError, asyncio.CancelledError) as error:
            self._starting = None
            if process is not None:
                process.end()
            self._fail_all(f"the process for remote storage cannot be started: {error}")
            return
        self._starting = None
        self._process = process
        process.send(line_of(Request(config=self._config)))
        self._send_jobs()
        self._stop_when_idle()

    def _send_jobs(self) -> None:
        """Send queued jobs while the child has a free thread and the pipe has room."""
        threads = self._config.copier_threads if self._role == "write" else self._config.reader_threads
        while self._process is not None and not self._process.is_full and self._unsent:
            if len(self._jobs) - len(self._unsent) >= threads:
                return
            id = self._unsent.popleft()
            self._process.send(line_of(Request(id, self._jobs[id][0])))  # type: ignore[arg-type]

    def _drained(self) -> None:
        self._loop.call_soon(self._send_jobs)

    def _received(self, process: ChildPipes, line: bytes) -> None:
        """Decode a reply from the child, and pass the result or error to the job's callback."""
        if process is not self._process:
            return
        reply = _decode_reply(line)
        job, done = self._jobs.pop(reply.id)
        if reply.failure:
            self._loop.call_soon(done, None, FAILURES[reply.failure](msgspec.json.decode(reply.result)))
        else:
            self._loop.call_soon(done, msgspec.json.decode(reply.result, type=prepared(job.result)), None)
        self._send_jobs()

    def _ended(self, process: ChildPipes) -> None:
        if process is self._process:
            self._stop()
            self._fail_all("the process for remote storage has exited")

    def _fail_all(self, why: str) -> None:
        jobs = self._jobs
        self._jobs = {}
        self._unsent.clear()
        for _, done in jobs.values():
            self._loop.call_soon(done, None, RemoteError(why))

    def _stop_when_idle(self, last_id: int = -1) -> None:
        """Stop the child if it has had no job since the last check, or else check again later.

        Checks and jobs take their ids from the same counter. So if this check's id directly follows `last_id`, no job
        came in between.
        """
        id = next(self._ids)
        if id == last_id + 1 and not self._jobs:
            self._stop()
        else:
            self._idle = self._loop.call_later(IDLE_S, self._stop_when_idle, id)

    def _stop(self) -> None:
        if self._idle is not None:
            self._idle.cancel()
        process = self._process
        self._process = None
        if process is not None:
            process.end()
