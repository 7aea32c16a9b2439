"""Tells whoever started a long-running command, `moldau up` or systemd, that it is ready. See sd_notify(3)."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from typing import Any, NamedTuple

from moldau.core.server.process.systemd_notify import READY, SystemdNotifier, notifier

SOURCES_STOPPED = "STATUS=sources stopped"
INTERRUPTED = "STATUS=stopped by a signal"  # the exit code is 0, as at the end of the input
WAITING = "X_MOLDAU_WAITING"  # why a part that has started does not answer yet; empty once it does
PROBLEM = "X_MOLDAU_PROBLEM"  # why a part that answers cannot work yet
STARTING = "it is starting"

_POLL_S = 0.02
_WAITING_POLL_S = 0.1
_REASON_MAX = 500  # characters, so that a notification fits into a datagram


class StartProgress(NamedTuple):
    """Only `waiting` delays `ready`: a script may create a missing topic or start a database after that line."""

    waiting: str = ""  # work that the part finishes by itself
    problem: str = ""


@cache
def service_manager() -> SystemdNotifier:
    """This process's connection to its service manager. Without one, notifications are dropped."""
    return notifier()


def notify_ready() -> None:
    service_manager().send(READY)


def notify_interrupted() -> None:
    service_manager().send(INTERRUPTED)


def notify_problem(problem: str) -> None:
    _notify_reason(PROBLEM, problem)


def _notify_reason(name: str, text: str) -> None:
    line = " ".join(text.split())[:_REASON_MAX].encode(errors="replace").decode()
    service_manager().send(f"{name}={line}")


def notify_waiting(progress: Callable[[], StartProgress]) -> None:
    """Report each change of `progress` in the background, until it is empty. Call this before `notify_ready`.

    READY ends the time limit of a start, which a long restore must not exceed. `moldau up` prints `ready` only when no
    part waits any more. systemd ignores these notifications.
    """

    def follow() -> None:
        reported = StartProgress(STARTING)
        while any(reported):
            time.sleep(_WAITING_POLL_S)
            with suppress(RuntimeError):  # another thread has changed a collection that `progress` was reading
                if reported != (reported := progress()):
                    notify_problem(reported.problem)
                    _notify_reason(WAITING, reported.waiting)

    if service_manager().is_connected:
        service_manager().send(f"{WAITING}={STARTING}")
        threading.Thread(target=follow, name="waiting", daemon=True).start()


def notify_until_running(report: Callable[[], Any]) -> None:
    """`notify_waiting` for the report of a stream program, a projection or a subscription."""

    def progress() -> StartProgress:
        current = report()
        if current.state == "running":
            return StartProgress()
        if getattr(current, "restore", None):
            return StartProgress("it is restoring its state")
        return StartProgress(problem=current.errors[0].message) if current.errors else StartProgress(STARTING)

    notify_waiting(progress)


def notify_ready_when(is_ready: Callable[[], bool]) -> None:
    """For a command that blocks before it is ready: poll `is_ready` in the background."""

    def wait() -> None:
        while not is_ready():
            time.sleep(_POLL_S)
        notify_ready()

    if service_manager().is_connected:
        threading.Thread(target=wait, name="readiness", daemon=True).start()
