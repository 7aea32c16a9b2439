"""Runs the additional worker processes of `--processes`. Each is an ordinary member of the group.

The first process is both a worker and the parent. It starts the children, and restarts a child that is killed. If any
process fails or stops, the parent stops them all. It also stops them if a child is killed five times in a row, each
time soon after its start.

Each child is connected to the parent by a socket that carries pickles. The parent sends one `ChildSpec`, and the child
sends a `ChildReport` several times a second. A child stops when its socket closes, so it does not outlive a killed
parent.
"""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import socket
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from multiprocessing.connection import Connection as Channel

from moldau.client.config import Connection, follow_inherited_settings
from moldau.client.pipeline.model import NodeState, PipelineError
from moldau.client.pipeline.reports import ProgramReport
from moldau.core.base.supervision import ChildProcess, ProcessSupervisor, RestartBackoff
from moldau.streams.errors import ProcessFailed
from moldau.streams.runtime.readiness import ProcessProgress
from moldau.streams.runtime.session import ONCE_IDLE_S, WorkerActivity
from moldau.worker.failures import caused_by, reported_error
from moldau.worker.listener import ListenerSecurity
from moldau.worker.shutdown import ShutdownFlag

logger = logging.getLogger("moldau.streams")

_REPORT_S = 0.2
_STOP_S = 30  # how long a stopping child may take for its last commit and snapshots
_RESTART_WAIT_S = 1.0
_STABLE_S = 60.0  # a child that ran this long has started successfully
_QUICK_DEATHS_MAX = 5
# With --once, how long to wait for partitions that are not assigned to this pool. After that, other instances of the
# program are assumed to own them.
_OTHER_INSTANCES_S = 10.0


@dataclass(frozen=True, slots=True)
class ChildSpec:
    """The settings of a child process. They include passwords, so they are not passed on the command line."""

    connection: Connection
    http: str
    security: ListenerSecurity
    once: bool
    pem_files: Mapping[str, str]  # the files from which PEM texts are reloaded, by setting name


@dataclass(frozen=True, slots=True)
class ChildReport:
    """The status that a child process sends to its parent.

    `activity` is None until the child has a session. `failure` is the error that has stopped it.
    """

    report: ProgramReport
    activity: WorkerActivity | None = None
    failure: PipelineError | None = None
    progress: ProcessProgress = field(default_factory=ProcessProgress)


class _WorkerProcess(ChildProcess):
    """One child. `latest` is its last report."""

    def __init__(self, command: Sequence[str], spec: ChildSpec) -> None:
        """Start a worker process of a stream program, with a socket for its reports."""
        self.latest = ChildReport(ProgramReport())
        self._spec = spec
        self._socket, theirs = socket.socketpair()
        with theirs:
            super().__init__([*command, str(theirs.fileno())], pass_fds=[theirs.fileno()])

    def _wait(self) -> int:
        """Send the child its settings, and receive reports until the child exits. Return the exit code."""
        with Channel(self._socket.detach()) as channel:
            with suppress(EOFError, OSError):
                channel.send(self._spec)
                while True:
                    self.latest = channel.recv()
            return super()._wait()


class _WorkerSupervisor(ProcessSupervisor):
    """Restarts a child that was killed, and stops the program if the child ends in any other way.

    The child's error, if any, is appended to `failures`.
    """

    process: _WorkerProcess | None

    def __init__(
        self, spawn: Callable[[], _WorkerProcess], stopping: ShutdownFlag, failures: list[PipelineError]
    ) -> None:
        """Set up the supervision of one worker process. A killed process is restarted."""
        super().__init__(RestartBackoff(_RESTART_WAIT_S, _RESTART_WAIT_S, _STABLE_S))
        self.ended: list[ProgramReport] = []  # the counters of killed children, which still count in the totals
        self._spawn = spawn
        self._stopping = stopping
        self._failures = failures

    @property
    def latest(self) -> ChildReport:
        process = self.process
        return ChildReport(ProgramReport()) if process is None else process.latest

    async def finish(self) -> None:
        await self.stop(None)  # no timeout here, because `ProcessPool.close` enforces one
        self._record_failure()

    def _record_failure(self) -> int:
        """Fail the program if the child has ended with an error. Return the child's exit code."""
        code = 0 if self.process is None else self.process.exit_code or 0
        if self.latest.failure is not None or code > 0:
            self._fail(self.latest.failure or reported_error(f"a worker process exited with code {code}"))
        return code

    def _fail(self, failure: PipelineError) -> None:
        self._failures.append(failure)
        self._stopping.request()

    async def _run_process(self) -> None:
        if self._stopping.is_requested:
            return
        try:
            self.process = self._spawn()
        except OSError as error:
            self._fail(reported_error(f"cannot start a worker process: {error}"))
        else:
            await self.process.until()

    def _should_restart(self, delay_s: float) -> bool:
        """Return whether to restart the child that has ended. Otherwise the whole program stops."""
        del delay_s
        code = self._record_failure()
        if code == 0:  # a clean exit means that the child was asked to stop
            self._stopping.interrupt()
        elif not self._stopping.is_requested and (deaths := self._backoff.tries) == _QUICK_DEATHS_MAX:
            self._fail(reported_error(f"a worker process was killed {deaths} times in a row, by signal {-code}"))
        if self._stopping.is_requested:
            return False
        logger.warning("a worker process was killed by signal %d; restarting it", -code)
        counters = {name: getattr(self.latest.report, name) for name in ("records_in", "records_out", "dropped")}
        self.process = None
        self.ended.append(ProgramReport(state=NodeState.RUNNING, **counters))
        return True


class ProcessPool:
    """Starts and supervises a program's child processes.

    `command` starts one child. The file descriptor of the child's socket is appended as an argument.
    """

    def __init__(self, command: Sequence[str], processes: int) -> None:
        self.processes = processes
        self._command = command
        self._workers: list[_WorkerSupervisor] = []
        self._failures: list[PipelineError] = []

    @property
    def is_ready(self) -> bool:
        return sum(worker.latest.activity is not None for worker in self._workers) == self.processes - 1

    def progress(self) -> list[ProcessProgress]:
        """Return how far each child has come with its start, including children that have not been started yet."""
        return [worker.latest.progress for worker in self._workers] or [ProcessProgress()] * (self.processes - 1)

    def reports(self) -> list[ProgramReport]:
        latest = [worker.latest.report for worker in self._workers] or [ProgramReport()] * (self.processes - 1)
        return [*latest, *(report for worker in self._workers for report in worker.ended)]

    def start(self, spec: ChildSpec, stopping: ShutdownFlag, is_done: Callable[[], bool]) -> None:
        """Start the children, and a thread that supervises them and requests a stop once `is_done` is true."""
        self._stopping = stopping
        spawn = partial(_WorkerProcess, self._command, spec)
        self._workers = [_WorkerSupervisor(spawn, stopping, self._failures) for _ in range(self.processes - 1)]
        self._thread = threading.Thread(target=asyncio.run, args=(self._supervise(is_done),), name="pool", daemon=True)
        self._thread.start()

    def has_finished(self, own: WorkerActivity, partitions: int) -> bool:
        """Return whether all processes have passed the end of the input, or were idle together for long enough.

        They must stop together, because a process that stopped alone could leave records unread.
        """
        activities = [own, *filter(None, (worker.latest.activity for worker in self._workers))]
        if len(activities) < self.processes:
            return False
        if all(entry.is_past_end for entry in activities):
            return True
        idle_s = min(entry.checked_s for entry in activities) - max(entry.busy_s for entry in activities)
        return idle_s > (ONCE_IDLE_S if sum(entry.tasks for entry in activities) >= partitions else _OTHER_INSTANCES_S)

    def close(self) -> None:
        """Stop the children and wait for them."""
        if not self._workers:  # the pool was never started
            return
        self._stopping.request()
        try:
            self._thread.join(_STOP_S)
        finally:  # kill the children even if a second Ctrl-C interrupts the wait
            for process in filter(None, (worker.process for worker in self._workers)):
                process.send_signal(signal.SIGKILL)

    def check(self) -> None:
        """Raise ProcessFailed if a child has failed."""
        if self._failures:
            failure = self._failures[0]
            raise caused_by(ProcessFailed(failure.message), failure.record, failure.origin)

    async def _supervise(self, is_done: Callable[[], bool]) -> None:
        for worker in self._workers:
            worker.start()
        while not await asyncio.to_thread(self._stopping.wait, _REPORT_S):
            if is_done():
                self._stopping.request()
        # Stop all children at once. Otherwise the remaining children would start to take over the tasks of the stopped
        # ones.
        await asyncio.gather(*(worker.finish() for worker in self._workers))


class ParentLink:
    """A child process's connection to its parent. The constructor raises EOFError if the parent is gone."""

    def __init__(self, descriptor: int) -> None:
        """Connect a worker process to its parent through an inherited socket, and receive its settings."""
        os.set_inheritable(descriptor, False)
        self._channel = Channel(descriptor)
        self._lock = threading.Lock()
        self._has_failed = False
        self._report: Callable[[], ChildReport] = lambda: ChildReport(ProgramReport())
        self.spec: ChildSpec = self._channel.recv()
        follow_inherited_settings(self.spec.connection.settings, self.spec.pem_files)

    def start(self, report: Callable[[], ChildReport], stopping: ShutdownFlag) -> None:
        self._report = report
        threading.Thread(target=self._run, args=(stopping,), name="parent", daemon=True).start()

    def finish(self) -> None:
        """Report the counters of the last commit."""
        with self._lock, suppress(OSError):
            self._channel.send(self._report())

    def fail(self, failure: PipelineError) -> None:
        with self._lock, suppress(OSError):
            self._has_failed = True
            self._channel.send(ChildReport(self._report().report, None, failure))

    def _run(self, stopping: ShutdownFlag) -> None:
        """Send reports until the parent closes the socket, and then stop this process."""
        try:
            while not self._channel.poll(_REPORT_S):  # the socket becomes readable only when the parent closes it
                with self._lock, suppress(RuntimeError):  # skip a report if its counters change while being copied
                    if not self._has_failed:
                        self._channel.send(self._report())
        except OSError as error:
            logger.debug("the parent process is gone: %s", error)
        stopping.request()
        signal.alarm(_STOP_S)  # kills the process after the timeout, even if a user's function hangs
