"""Main module of the balancer's child process: reads one job from stdin, and writes its plan to stdout."""

from __future__ import annotations

import gc
import os
import sys

from moldau.core.base.orphans import leave_stopping_to_parent
from moldau.core.services.balancer.plan_job import run_job

NICE = 10


def main() -> None:
    """Run the planner's child process, which reads one job from stdin and writes the result to stdout."""
    leave_stopping_to_parent()
    os.nice(NICE)
    gc.disable()  # planning creates many objects but no cyclic garbage, so collecting would only waste time
    sys.stdout.buffer.write(run_job(sys.stdin.buffer.read()))


if __name__ == "__main__":
    main()
