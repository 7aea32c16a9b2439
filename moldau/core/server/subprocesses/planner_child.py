"""Main module of the balancer's child process: reads one job from stdin, and writes its plan to stdout."""

from __future__ import annotations

import gc
import os
import signal
import sys

from moldau.core.base.orphans import signal_when_orphaned
from moldau.core.server.balancer.plan_job import run_job

NICE = 10


def main() -> None:
    """Run the planner's child process, which reads one job from stdin and writes the result to stdout."""
    parent = os.getppid()
    for number in (signal.SIGINT, signal.SIGTERM):
        # Ignore stop signals: the broker handles them, and then stops this process.
        signal.signal(number, signal.SIG_IGN)
    os.nice(NICE)
    signal_when_orphaned(parent, signal.SIGKILL)
    gc.disable()  # planning creates many objects but no cyclic garbage, so collecting would only waste time
    sys.stdout.buffer.write(run_job(sys.stdin.buffer.read()))


if __name__ == "__main__":
    main()
