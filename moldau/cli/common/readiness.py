"""Tells whoever started a long-running command, `moldau up` or systemd, that it is ready. See sd_notify(3)."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from functools import cache

from moldau.core.server.process.systemd_notify import READY, SystemdNotifier, notifier

SOURCES_STOPPED = "STATUS=sources stopped"
INTERRUPTED = "STATUS=stopped by a signal"  # the exit code is 0, as at the end of the input

_POLL_S = 0.02


@cache
def service_manager() -> SystemdNotifier:
    """This process's connection to its service manager. Without one, notifications are dropped."""
    return notifier()


def notify_ready() -> None:
    service_manager().send(READY)


def notify_interrupted() -> None:
    service_manager().send(INTERRUPTED)


def notify_ready_when(is_ready: Callable[[], bool]) -> None:
    """For a command that blocks before it is ready: poll `is_ready` in the background."""

    def wait() -> None:
        while not is_ready():
            time.sleep(_POLL_S)
        notify_ready()

    if service_manager().is_connected:
        threading.Thread(target=wait, name="readiness", daemon=True).start()
