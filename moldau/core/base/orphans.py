"""Ends a child process with its parent. Children that must start quickly import this, so it imports little."""

from __future__ import annotations

import ctypes
import os
import signal
import sys

_PR_SET_PDEATHSIG = 1  # Linux: prctl.h


def signal_when_orphaned(parent: int, number: int = signal.SIGTERM) -> bool:
    """On Linux, receive signal `number` when `parent` dies, or its thread that started this process.

    Returns False if it has died already: then no signal comes.
    """
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, number)
        return os.getppid() == parent
    return True
