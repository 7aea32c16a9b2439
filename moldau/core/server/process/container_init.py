"""A minimal init, for a broker that runs as PID 1 in a container.

PID 1 must reap all orphaned processes, and has no default signal handlers. The broker cannot reap the orphans itself,
because that would interfere with waiting for its own children. So the process forks. The child runs the broker, and the
parent forwards signals, reaps orphans, and exits with the broker's status.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable

FORWARDED_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2)


def is_pid_1() -> bool:
    return os.getpid() == 1


def with_init(run: Callable[[], int]) -> int:
    """Call `run` in a child process, and act as its init until it exits. Return its exit status.

    This forks, so no other thread may be running.
    """
    watched = {*FORWARDED_SIGNALS, signal.SIGCHLD}
    before = signal.pthread_sigmask(signal.SIG_BLOCK, watched)  # signals now stay pending until `sigwait`
    sys.stdout.flush()
    sys.stderr.flush()
    child = os.fork()
    if child == 0:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
        return run()
    while True:
        number = signal.sigwait(watched)
        if number != signal.SIGCHLD:
            os.kill(child, number)
            continue
        status = reap().get(child)
        if status is not None:
            signal.pthread_sigmask(signal.SIG_SETMASK, before)
            return status


def reap() -> dict[int, int]:
    """Reap all exited children and orphans, and return their exit statuses by pid (128 + N for signal N)."""
    statuses: dict[int, int] = {}
    while True:
        try:
            pid, status = os.waitpid(-1, os.WNOHANG)
        except ChildProcessError:
            return statuses
        if pid == 0:
            return statuses
        code = os.waitstatus_to_exitcode(status)
        statuses[pid] = code if code >= 0 else 128 - code
