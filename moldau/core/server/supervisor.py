"""Several brokers of one machine, each a process, under one that looks after them.

One that dies is started again, and the controller is told at once. A stop ends all of them. A broker that cannot even
start ends the others, as its error would end a single one. Never here: what the brokers' settings are
(`side_by_side.py`), how the controller is told (`ended.py`), and anything of a broker.
"""

from __future__ import annotations

import contextlib
import ctypes
import logging
import os
import signal
import sys
import time
from collections.abc import Callable, Sequence
from typing import NamedTuple

from moldau.core.server.notify import ALIVE, READY, STOPPING, notifier

log = logging.getLogger("moldau.supervisor")

LOOK_S = 0.05
AGAIN_FIRST_S, AGAIN_MOST_S = 0.2, 10.0
LAST_S = 10.0  # how long the first broker waits for the others to stop
STEADY_S = 60.0  # who ran for so long is started again at once
PR_SET_PDEATHSIG = 1  # Linux: prctl.h
STOPS = (signal.SIGTERM, signal.SIGINT)
READ_BYTES = 65536


class Supervised(NamedTuple):
    """One broker.

    `run` runs it until its end, and gives the exit status. It calls its argument once it serves, with a note of one
    line, and again for a newer note. When it dies, `died` gets the last one, unless that is empty, in a process of its
    own.
    """

    id: int
    run: Callable[[Callable[[str], None]], int]
    died: Callable[[str], None]


class _Child:
    """One broker's process: `pid` is 0 while there is none."""

    def __init__(self, broker: Supervised) -> None:
        self.broker = broker
        self.pid = 0
        self.ready = False
        self.was_ready = False  # in this process or one before it
        self.started = 0.0
        self.due = 0.0
        self._wait_s = 0.0
        self._reports = -1
        self._said = b""  # its last note, and the beginning of the next

    def fork(self) -> bool:
        """Begin its process; True in that process."""
        reading, writing = os.pipe()
        parent = os.getpid()
        self.pid = os.fork()
        if self.pid:
            os.close(writing)
            os.set_blocking(reading, False)
            self._reports, self._said, self.ready, self.started = reading, b"", False, time.monotonic()
            return False
        os.close(reading)
        self._reports = writing
        if sys.platform == "linux":  # a broker without its supervisor would be in the way of the next one
            ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGTERM)
            if os.getppid() != parent:
                os.kill(os.getpid(), signal.SIGTERM)
        return True

    def report(self, note: str) -> None:
        """In its process: it serves."""
        with contextlib.suppress(BrokenPipeError):  # the supervisor has gone: so does this process
            os.write(self._reports, f"{note}\n".encode())

    def look(self) -> None:
        """Whether it has said that it serves, and what else."""
        if self.pid:
            with contextlib.suppress(BlockingIOError):
                lines = (self._said + os.read(self._reports, READ_BYTES)).split(b"\n")
                self._said = b"\n".join(lines[-2:])
                self.ready = len(lines) > 1
                self.was_ready |= self.ready

    def mourn(self) -> None:
        """It has died: pass its last note on. The supervisor waits for no network."""
        note = self._said.rpartition(b"\n")[0].decode()
        if note and not os.fork():
            try:
                self.broker.died(note)
            except Exception:
                log.exception("the end of broker %d could not be told", self.broker.id)
            finally:
                os._exit(0)

    def ended(self) -> float:
        """Its process is gone; how long to wait for the next one."""
        self.look()
        os.close(self._reports)
        steady = time.monotonic() - self.started > STEADY_S
        self._wait_s = AGAIN_FIRST_S if steady else min(max(2 * self._wait_s, AGAIN_FIRST_S), AGAIN_MOST_S)
        self.pid, self.ready, self.due = 0, False, time.monotonic() + self._wait_s
        return self._wait_s


def supervise(brokers: Sequence[Supervised], say_ready: Callable[[], None]) -> int:
    """Run every broker until SIGTERM or SIGINT; the exit status. No thread may run yet.

    `say_ready` is called once all of them serve. The first one is stopped last: the others need its controller until
    then. A terminal that closes ends them, as it ends a single broker.
    """
    stops = {*STOPS, signal.SIGHUP} if os.isatty(0) else {*STOPS}
    watched = {*STOPS, signal.SIGHUP, signal.SIGCHLD}
    before = signal.pthread_sigmask(signal.SIG_BLOCK, watched)  # what comes from now on waits for `sigtimedwait`
    tell = notifier()
    children = [_Child(broker) for broker in brokers]
    stopping = last_told = said = False
    status, alive_due, last_due = 0, 0.0, 0.0
    while not stopping or any(child.pid for child in children):
        now = time.monotonic()
        for child in children:
            if not stopping and not child.pid and now >= child.due and child.fork():
                signal.pthread_sigmask(signal.SIG_SETMASK, before)
                tell.close()
                return child.broker.run(child.report)
            child.look()
        if not said and not stopping and all(child.ready for child in children):
            said = True
            say_ready()
            tell.send(READY, f"STATUS=serving with {len(children)} brokers")
        if said and tell.interval_s is not None and now >= alive_due:
            tell.send(ALIVE)
            alive_due = now + tell.interval_s
        if stopping and not last_told and (now >= last_due or not any(child.pid for child in children[1:])):
            last_told = True
            _pass_on(children[:1], signal.SIGTERM)
        heard = signal.sigtimedwait(watched, LOOK_S)
        if heard is not None and heard.si_signo in stops and not stopping:
            stopping, last_due = True, now + LAST_S
            _pass_on(children[1:], signal.SIGTERM)
            tell.send(STOPPING, "STATUS=stopping")
        elif heard is not None and heard.si_signo == signal.SIGHUP and not stopping:
            _pass_on(children, signal.SIGHUP)
        for child, code in _gone(children):
            wait_s = child.ended()
            if stopping:
                status = status or code
            elif not child.was_ready:  # its own words say why
                stopping, last_told, status = True, True, code or 1
                _pass_on(children, signal.SIGTERM)
            else:
                log.error("broker %d ended with %d: starting it again in %.1f s", child.broker.id, code, wait_s)
                child.mourn()
    signal.pthread_sigmask(signal.SIG_SETMASK, before)
    tell.close()
    return status


def _pass_on(children: Sequence[_Child], number: int) -> None:
    for child in children:
        if child.pid:
            with contextlib.suppress(ProcessLookupError):
                os.kill(child.pid, number)


def _gone(children: Sequence[_Child]) -> list[tuple[_Child, int]]:
    """The brokers whose processes have ended, with their exit status. Process 1 waits for orphans, too."""
    found: list[tuple[_Child, int]] = []
    while True:
        try:
            pid, status = os.waitpid(-1, os.WNOHANG)
        except ChildProcessError:
            return found
        if pid == 0:
            return found
        code = os.waitstatus_to_exitcode(status)
        found += [(child, code if code >= 0 else 128 - code) for child in children if child.pid == pid]
