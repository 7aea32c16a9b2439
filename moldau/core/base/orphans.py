"""Ends a child process when its parent dies.

This module has few imports, because it is used by child processes that must start quickly.
"""

from __future__ import annotations

import ctypes
import os
import signal
import threading
import time

_PR_SET_PDEATHSIG = 1  # Linux: prctl.h
_POLL_S = 0.05


def signal_when_orphaned(parent: int, number: int = signal.SIGTERM) -> bool:
    """Arrange for this process to receive the signal `number` when `parent` dies.

    Return False if the parent is already dead, in which case no signal arrives. Linux also sends the signal when the
    thread that started this process ends. On other systems, a thread polls for the parent.
    """
    libc = ctypes.CDLL(None)
    if hasattr(libc, "prctl"):
        libc.prctl(_PR_SET_PDEATHSIG, number)
        return os.getppid() == parent
    if os.getppid() != parent:
        return False
    threading.Thread(target=_watch_parent, args=(parent, number), name="parent watch", daemon=True).start()
    return True


def leave_stopping_to_parent() -> int:
    """Ignore stop signals, and arrange for this process to be killed when its parent dies. Return the parent's id.

    The parent handles the stop signals, and then stops this process.
    """
    parent = os.getppid()
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)
    signal_when_orphaned(parent, signal.SIGKILL)
    return parent


def _watch_parent(parent: int, number: int) -> None:
    # Block the signal in this thread, so that it interrupts the main thread.
    signal.pthread_sigmask(signal.SIG_BLOCK, [number])
    while os.getppid() == parent:
        time.sleep(_POLL_S)
    os.kill(os.getpid(), number)
