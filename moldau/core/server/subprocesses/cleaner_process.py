"""Manages the log cleaner's child process: starts it for the first job and stops it when it is idle."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable

from moldau.core.base.errors import CorruptData
from moldau.core.log.cleaner.job import CleanerJob, CleanerReport, RoundDone, RoundFailed, decode_report, encode_job
from moldau.core.server.subprocesses.child_pipes import ChildPipes

IDLE_S = 30.0  # a process without a job is ended after this time, which frees its memory
EXIT_POLL_S = 0.005
EXIT_POLLS_MAX = 400  # the wait is limited, because a hung disk can keep a killed process alive
COMMAND = (sys.executable, "-m", "moldau.core.server.subprocesses.cleaner_child")

OnReport = Callable[[CleanerReport], None]


class CleanerProcess:
    """Runs cleaner jobs in one child process, restarted on demand. All methods run on the event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop, command: tuple[str, ...] = COMMAND) -> None:
        self._loop = loop
        self._command = command
        self._process: ChildPipes | None = None
        self._on_report: OnReport | None = None
        self._first_job: bytes | None = None  # the job to send once the process has started
        self._starting: asyncio.Task[None] | None = None
        self._ending: set[ChildPipes] = set()
        self._idle: asyncio.TimerHandle | None = None
        self.started = 0  # the number of processes started so far

    @property
    def pid(self) -> int | None:
        return self._process.popen.pid if self._process is not None else None

    def clean(self, job: CleanerJob, on_report: OnReport) -> None:
        """Send a compaction job to the child process, starting the process if necessary."""
        self._on_report = on_report
        if self._idle is not None:
            self._idle.cancel()
            self._idle = None
        if self._process is not None:
            self._process.send(encode_job(job))
            return
        self._first_job = encode_job(job)
        if self._starting is None:
            self._starting = self._loop.create_task(self._start())

    def stop(self) -> None:
        self._on_report = self._first_job = None
        self._kill()

    async def wait_ended(self) -> None:
        """Wait up to two seconds for the process to exit after `stop`."""
        for _ in range(EXIT_POLLS_MAX):
            if not self._ending and self._starting is None:
                return
            await asyncio.sleep(EXIT_POLL_S)

    async def _start(self) -> None:
        """Start the cleaner's child process and send it the waiting job."""
        try:
            process = ChildPipes(self._command, self._received, self._ended)
            await process.connect(self._loop)
        except OSError as error:
            self._report(RoundFailed(f"the cleaner process cannot be started: {error}", corrupt=False))
            return
        finally:
            self._starting = None
        self.started += 1
        self._process = process
        job = self._first_job
        self._first_job = None
        if job is None:
            self._kill()  # `stop` was called while the process was starting
        else:
            process.send(job)

    def _received(self, process: ChildPipes, line: bytes) -> None:
        if process is not self._process:
            return
        try:
            report = decode_report(line)
        except CorruptData as error:
            report = RoundFailed(f"the cleaner process sent a report that cannot be read: {error}", corrupt=False)
        self._report(report)

    def _ended(self, process: ChildPipes) -> None:
        """Poll for the exit of a child process that has closed its output. An unexpected exit fails the current job."""
        self._ending.add(process)
        code = process.popen.poll()
        if code is None:
            self._loop.call_later(EXIT_POLL_S, self._ended, process)
            return
        self._ending.discard(process)
        process.close()
        if process is self._process:
            self._process = None
            self._report(RoundFailed(f"the cleaner process exited with code {code}", corrupt=False))

    def _report(self, report: CleanerReport) -> None:
        """Pass a report to the job's callback, and start the idle timer if the job has ended."""
        on_report = self._on_report
        if isinstance(report, (RoundDone, RoundFailed)):
            self._on_report = None
            self._idle = self._loop.call_later(IDLE_S, self._kill)
        if on_report is not None:
            on_report(report)

    def _kill(self) -> None:
        if self._idle is not None:
            self._idle.cancel()
            self._idle = None
        process = self._process
        self._process = None
        if process is not None:
            self._ending.add(process)
            process.popen.kill()
