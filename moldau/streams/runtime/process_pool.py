"""The further worker processes of `--processes`. Each is an ordinary member of the program's group.

The first process works too. It starts the others, restarts one that is killed, and stops all when one fails or stops.
Each child has a socket to it, which carries pickles: a `ChildSpec` down, and a `ChildReport` up several times a second.
A child stops when its socket is closed, so none outlives a parent that was killed.
"""

from __future__ import annotations

import logging
import os
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from multiprocessing.connection import Connection as Channel

from moldau.client.config import Connection, follow_inherited_settings
from moldau.client.pipeline.model import NodeState, PipelineError
from moldau.client.pipeline.reports import ProgramReport
from moldau.streams.errors import ProcessFailed
from moldau.streams.runtime.session import ONCE_IDLE_S, WorkerActivity
from moldau.worker.failures import caused_by, reported_error
from moldau.worker.listener import ListenerSecurity
from moldau.worker.shutdown import ShutdownFlag

logger = logging.getLogger("moldau.streams")

_REPORT_S = 0.2
_STOP_S = 30  # for the last commit and snapshots
_RESTART_WAIT_S = 1.0
_STABLE_S = 60.0  # a child that ran this long did not die of its start
_QUICK_DEATHS_MAX = 5
_OTHER_INSTANCES_S = 10.0  # partitions that nobody here has for this long belong to other instances


@dataclass(frozen=True, slots=True)
class ChildSpec:
    """It holds passwords, which is why it is not on the command line."""

    connection: Connection
    http: str
    security: ListenerSecurity
    once: bool
    pem_files: Mapping[str, str]  # by setting: where the connection's inline certificates are renewed


@dataclass(frozen=True, slots=True)
class ChildReport:
    """`activity` is None until it has a session. `failure`: the error with which it ends."""

    report: ProgramReport
    activity: WorkerActivity | None = None
    failure: PipelineError | None = None


class ProcessPool:
    """`command` starts a child, and gets the number of its socket as a further argument."""

    def __init__(self, command: Sequence[str], processes: int) -> None:
        self.processes = processes
        self._command = command
        self._latest = [ChildReport(ProgramReport()) for _ in range(processes - 1)]
        self._ended: list[ProgramReport] = []  # so that counters do not go back with a restart
        self._children: dict[int, subprocess.Popen[bytes]] = {}
        self._lock = threading.Lock()
        self._threads: list[threading.Thread] = []
        self._stopping = ShutdownFlag()
        self._failure: PipelineError | None = None

    @property
    def is_ready(self) -> bool:
        return all(each.activity is not None for each in self._latest)

    def reports(self) -> list[ProgramReport]:
        return [*(each.report for each in self._latest), *self._ended]

    def start(self, spec: ChildSpec, stopping: ShutdownFlag, is_done: Callable[[], bool]) -> None:
        """`is_done` is polled, and requests the stop."""
        self._stopping = stopping
        self._threads = [
            threading.Thread(target=self._supervise, args=(at, spec), name=f"child-{at}", daemon=True)
            for at in range(self.processes - 1)
        ]
        for thread in [*self._threads, threading.Thread(target=self._watch, args=(is_done,), daemon=True)]:
            thread.start()

    def has_finished(self, own: WorkerActivity, partitions: int) -> bool:
        """Whether all processes have been idle at the same time. One that ended alone could leave records unread."""
        activities = [own, *(each.activity for each in self._latest if each.activity is not None)]
        if len(activities) < self.processes:
            return False
        idle_s = min(each.checked_s for each in activities) - max(each.busy_s for each in activities)
        return idle_s > (ONCE_IDLE_S if sum(each.tasks for each in activities) >= partitions else _OTHER_INSTANCES_S)

    def close(self) -> None:
        """Stop the children and wait for them."""
        self._stopping.request()
        self._signal(signal.SIGTERM)
        deadline = time.monotonic() + _STOP_S
        try:
            for thread in self._threads:
                thread.join(max(0.0, deadline - time.monotonic()))
        finally:
            self._signal(signal.SIGKILL)

    def check(self) -> None:
        """Raises ProcessFailed if a child has failed."""
        if (failure := self._failure) is not None:
            raise caused_by(ProcessFailed(failure.message), failure.record, failure.origin)

    def _watch(self, is_done: Callable[[], bool]) -> None:
        while not self._stopping.wait(_REPORT_S):
            if is_done():
                self._stopping.request()
        self._signal(signal.SIGTERM)  # all at once, or the last ones would restore the state of the first

    def _signal(self, number: int) -> None:
        with self._lock:
            for child in self._children.values():
                child.send_signal(number)

    def _supervise(self, at: int, spec: ChildSpec) -> None:
        deaths = 0
        while True:
            began_s = time.monotonic()
            try:
                code = self._run_child(at, spec)
            except OSError as error:
                self._fail(reported_error(f"cannot start a worker process: {error}"))
                return
            last = self._latest[at]
            if last.failure is not None or code > 0:
                self._fail(last.failure or reported_error(f"a worker process exited with code {code}"))
            elif code == 0:  # it was told to stop
                self._stopping.request()
            if self._stopping.is_requested:
                return
            deaths = deaths + 1 if time.monotonic() - began_s < _STABLE_S else 1
            if deaths == _QUICK_DEATHS_MAX:
                self._fail(reported_error(f"a worker process was killed {deaths} times in a row, by signal {-code}"))
                return
            logger.warning("a worker process was killed by signal %d; restarting it", -code)
            counters = {name: getattr(last.report, name) for name in ("records_in", "records_out", "dropped")}
            self._latest[at] = ChildReport(ProgramReport())
            self._ended.append(ProgramReport(state=NodeState.RUNNING, **counters))
            if self._stopping.wait(_RESTART_WAIT_S):
                return

    def _run_child(self, at: int, spec: ChildSpec) -> int:
        ours, theirs = socket.socketpair()
        with Channel(ours.detach()) as channel:
            with theirs, self._lock:
                if self._stopping.is_requested:
                    return 0
                command = [*self._command, str(theirs.fileno())]
                child = subprocess.Popen(command, stdin=subprocess.DEVNULL, pass_fds=[theirs.fileno()])
                self._children[at] = child
            with suppress(EOFError, OSError):
                channel.send(spec)
                while True:
                    self._latest[at] = channel.recv()
            return child.wait()

    def _fail(self, failure: PipelineError) -> None:
        self._failure = self._failure or failure
        self._stopping.request()


class ParentLink:
    """A child's end of the socket. Raises EOFError if the parent is gone."""

    def __init__(self, descriptor: int) -> None:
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

    def fail(self, failure: PipelineError) -> None:
        with self._lock, suppress(OSError):
            self._has_failed = True
            self._channel.send(ChildReport(self._report().report, None, failure))

    def _run(self, stopping: ShutdownFlag) -> None:
        try:
            while not self._channel.poll(_REPORT_S):  # the parent sends nothing more, so this is the end of the file
                with self._lock, suppress(RuntimeError):  # the worker has changed a counter meanwhile
                    if not self._has_failed:
                        self._channel.send(self._report())
        except OSError as error:
            logger.debug("the parent process is gone: %s", error)
        stopping.request()
        signal.alarm(_STOP_S)  # ends the process, even in a function that hangs
