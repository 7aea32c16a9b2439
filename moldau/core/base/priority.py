"""Lowers the CPU priority of a process that does background work."""

from __future__ import annotations

import ctypes
import os
import struct
import sys

SLICE_NS = 4_000_000  # just above Linux's default time slice, which is at most 3 ms

_SCHED_BATCH = 3
_SCHED_SETATTR = {"x86_64": 314, "aarch64": 274}  # system call numbers, because glibc has no wrapper before 2.41
_SCHED_ATTR = struct.Struct("IIQiIQQQ")  # size, policy, flags, nice, priority, runtime, deadline, period


def lower_priority(increment: int) -> None:
    """Add `increment` to the nice value of this thread and its future threads, and let other threads interrupt them.

    A nice value only lowers the share of CPU time. A thread that wakes up may still wait milliseconds for the end of
    this thread's time slice. Linux 6.12 and later interrupt a slice for a thread that has a shorter one, so a long
    slice is requested, and a failure is ignored. SCHED_IDLE is not used, because a busy machine would starve the work.
    """
    nice = os.nice(increment)
    number = _SCHED_SETATTR.get(os.uname().machine) if sys.platform == "linux" and sys.maxsize > 2**32 else None
    if number is not None:
        attributes = _SCHED_ATTR.pack(_SCHED_ATTR.size, _SCHED_BATCH, 0, nice, 0, SLICE_NS, 0, 0)
        ctypes.CDLL(None).syscall(ctypes.c_long(number), 0, attributes, 0)
