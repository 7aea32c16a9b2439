"""Supervises several broker processes on one machine.

A broker that dies is restarted, and the controller is notified at once. A stop signal stops all brokers. If a broker
fails before it was ever ready, all are stopped, just as a single broker would exit.

The brokers are started with `fork`, which is unsafe once threads or an event loop exist. This module therefore uses
neither, and cannot use `ProcessSupervisor`.
"""

from __future__ import annotations

import contextlib
import logging
import os
import signal
import time
from collections.abc import Callable, Sequence
from typing import NamedTuple

from moldau.core.base.orphans import signal_when_orphaned
from moldau.core.base.supervision import RestartBackoff
from moldau.core.server.process.container_init import reap
from moldau.core.server.process.systemd_notify import ALIVE, READY, STOPPING, notifier

log = logging.getLogger("moldau.supervisor")

POLL_S = 0.05
STOP_OTHERS_TIMEOUT_S = 10.0  # how long the first broker waits for the others to stop
STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)
READ_BYTES = 65536


class SupervisedBroker(NamedTuple):
    """One broker to supervise.

    `run(report)` runs the broker and returns its exit status. Once it is ready, the broker calls `report` with a
    *note*: one line of text to pass to `died` if it crashes. It calls `report` again whenever the note changes.

    After a crash, `died` runs in a new process. It is not called if the last note is empty.
    """

    id: int
    run: Callable[[Callable[[str], None]], int]
    died: Callable[[str], None]


class _BrokerProcess:
    """The process of one supervised broker. `pid` is 0 while the broker is not running."""

    def __init__(self, broker: SupervisedBroker) -> None:
        self.broker = broker
        self.pid = 0
        self.ready = False
        self.was_ready = False  # whether it has ever been ready, even before a restart
        self.started = 0.0
        self.due = 0.0
        self._backoff = RestartBackoff(0.2, 10.0, stable_s=60.0)
        self._reports = -1
        self._received = b""  # the broker's last complete note, followed by any incomplete next note

    def fork(self) -> bool:
        """Fork the broker's process. Return True in the child and False in the supervisor."""
        reading, writing = os.pipe()
        parent = os.getpid()
        self.pid = os.fork()
        if self.pid:
            os.close(writing)
            os.set_blocking(reading, False)
            self._reports, self._received, self.ready, self.started = reading, b"", False, time.monotonic()
            return False
        os.close(reading)
        self._reports = writing
        # Stop when the supervisor dies, because an orphaned broker would block the next start.
        if not signal_when_orphaned(parent):
            os.kill(os.getpid(), signal.SIGTERM)
        return True

    def report(self, note: str) -> None:
        """Tell the supervisor that this broker is ready. This runs in the child.

        If the broker crashes, the supervisor passes `note` to the broker's `died` callback.
        """
        with contextlib.suppress(BrokenPipeError):  # the supervisor is gone, and this process is about to exit
            os.write(self._reports, f"{note}\n".encode())

    def read_reports(self) -> None:
        """Read from the broker's pipe whether it is ready, and the latest argument for its `died` callback."""
        if self.pid:
            with contextlib.suppress(BlockingIOError):
                lines = (self._received + os.read(self._reports, READ_BYTES)).split(b"\n")
                self._received = b"\n".join(lines[-2:])
                self.ready = len(lines) > 1
                self.was_ready |= self.ready

    def report_crash(self) -> None:
        """Call the broker's `died` callback in a new process, so that the supervisor never blocks on it."""
        note = self._received.rpartition(b"\n")[0].decode()
        if note and not os.fork():
            try:
                self.broker.died(note)
            except Exception:
                log.exception("could not notify the controller that broker %d has exited", self.broker.id)
            finally:
                os._exit(0)

    def ended(self) -> float:
        """Record the broker's exit, and return the seconds to wait before restarting it."""
        self.read_reports()
        os.close(self._reports)
        wait_s = self._backoff.ended(time.monotonic() - self.started)
        self.pid, self.ready, self.due = 0, False, time.monotonic() + wait_s
        return wait_s


def supervise(brokers: Sequence[SupervisedBroker], say_ready: Callable[[], None]) -> int:
    """Run all brokers until SIGTERM or SIGINT and return the exit status. No thread may be running.

    `say_ready` is called once all are ready. The first broker is stopped last, because the others need its controller.
    Closing the terminal also stops all brokers.
    """
    stops = {*STOP_SIGNALS, signal.SIGHUP} if os.isatty(0) else {*STOP_SIGNALS}
    watched = {*STOP_SIGNALS, signal.SIGHUP, signal.SIGCHLD}
    before = signal.pthread_sigmask(signal.SIG_BLOCK, watched)  # signals now stay pending until `_next_signal`
    systemd = notifier()
    children = [_BrokerProcess(broker) for broker in brokers]
    stopping = first_signalled = announced = False
    status = 0
    alive_due = 0.0
    last_due = 0.0
    while not stopping or any(child.pid for child in children):
        now = time.monotonic()
        for child in children:
            if not stopping and not child.pid and now >= child.due and child.fork():
                signal.pthread_sigmask(signal.SIG_SETMASK, before)
                systemd.close()
                return child.broker.run(child.report)
            child.read_reports()
        if not announced and not stopping and all(child.ready for child in children):
            announced = True
            say_ready()
            systemd.send(READY, f"STATUS=serving with {len(children)} brokers")
        if announced and systemd.interval_s is not None and now >= alive_due:
            systemd.send(ALIVE)
            alive_due = now + systemd.interval_s
        if stopping and not first_signalled and (now >= last_due or not any(child.pid for child in children[1:])):
            first_signalled = True
            _send_signal(children[:1], signal.SIGTERM)
        received = _next_signal(watched)
        if received in stops and not stopping:
            stopping = True
            last_due = now + STOP_OTHERS_TIMEOUT_S
            _send_signal(children[1:], signal.SIGTERM)
            systemd.send(STOPPING, "STATUS=stopping")
        elif received == signal.SIGHUP and not stopping:
            _send_signal(children, signal.SIGHUP)
        exited = reap()
        for child, code in [(child, exited[child.pid]) for child in children if child.pid in exited]:
            wait_s = child.ended()
            if stopping:
                status = status or code
            elif not child.was_ready:  # the broker could not start, and has already printed why
                stopping = True
                first_signalled = True
                status = code or 1
                _send_signal(children, signal.SIGTERM)
            else:
                log.error("broker %d exited with code %d: restarting it in %.1f s", child.broker.id, code, wait_s)
                child.report_crash()
    signal.pthread_sigmask(signal.SIG_SETMASK, before)
    systemd.close()
    return status


def _next_signal(blocked: set[signal.Signals]) -> int | None:
    """Take one of the blocked signals, or return None if none arrives within POLL_S."""
    if hasattr(signal, "sigtimedwait"):
        info = signal.sigtimedwait(blocked, POLL_S)
        return None if info is None else int(info.si_signo)
    time.sleep(POLL_S)
    pending = blocked & signal.sigpending()
    return signal.sigwait(pending) if pending else None


def _send_signal(children: Sequence[_BrokerProcess], number: int) -> None:
    for child in children:
        if child.pid:
            with contextlib.suppress(ProcessLookupError):
                os.kill(child.pid, number)
                if number == signal.SIGTERM:
                    os.kill(child.pid, signal.SIGCONT)  # wake a suspended process, so that it handles SIGTERM
