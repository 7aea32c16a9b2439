"""Main module of a record validation and recompression process, which the broker starts with `python -m`.

Reads jobs from stdin and writes their results to stdout in order, at low priority, until stdin closes. Ignores SIGINT,
because the broker may still have jobs while it shuts down.
"""

from __future__ import annotations

import contextlib
import os
import signal
import sys
from typing import BinaryIO

from moldau.core.log.validation.validation_jobs import encode_result, read_job, run_job

NICENESS = 5


def serve(jobs: BinaryIO, outcomes: BinaryIO) -> None:
    """Run jobs until the input ends. Raise CorruptData for a malformed job."""
    while (job := read_job(jobs.read)) is not None:
        outcomes.write(encode_result(run_job(job)))
        outcomes.flush()


def main() -> None:
    """Run the child process that recompresses record batches for the broker."""
    os.nice(NICENESS)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    with contextlib.suppress(BrokenPipeError):  # the broker is gone
        serve(sys.stdin.buffer, sys.stdout.buffer)
    os._exit(0)


if __name__ == "__main__":
    main()
