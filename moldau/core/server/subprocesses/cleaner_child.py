"""Main module of the log cleaner's child process, which the broker starts with `python -m`.

Reads jobs from stdin and writes reports to stdout, one per line. Runs at low priority and exits when stdin closes or
the broker dies. It must start quickly, so keep its imports minimal.
"""

from __future__ import annotations

import contextlib
import os
import sys
import time
from typing import BinaryIO

from moldau.core.base.clock import SystemClock
from moldau.core.base.errors import CorruptData
from moldau.core.base.files import OsFiles
from moldau.core.base.orphans import leave_stopping_to_parent
from moldau.core.log.cleaner.job import RoundFailed, decode_job, encode_report
from moldau.core.log.cleaner.removal_round import round_for
from moldau.core.log.cleaner.throttler import CleanerThrottler
from moldau.core.log.segments.damage import DamagedSegment

NICE = 10


def main() -> None:
    """Run the log cleaner's child process, which reads jobs from stdin and reports to stdout."""
    # A killed broker must not leave a process behind that writes to its directories.
    parent = leave_stopping_to_parent()
    os.nice(NICE)
    with contextlib.suppress(BrokenPipeError):
        serve(sys.stdin.buffer, sys.stdout.buffer, parent)
    os._exit(0)  # exit at once, without spending time on freeing the offset map


def serve(jobs: BinaryIO, reports: BinaryIO, parent: int) -> None:
    """Run the cleaner jobs in order and write their reports. Raise BrokenPipeError if the broker is gone."""
    files = OsFiles()
    clock = SystemClock()
    for line in jobs:
        try:
            job = decode_job(line)
            throttle = CleanerThrottler(job.io_bytes_per_second, clock, time.sleep)

            def spent(size: int, throttle: CleanerThrottler = throttle) -> None:
                """Throttle the log cleaner for `size` bytes of I/O. Raise BrokenPipeError if the broker has exited."""
                if os.getppid() != parent:
                    raise BrokenPipeError
                throttle.spent(size)

            for report in round_for(files, job, spent).run():
                reports.write(encode_report(report))
                reports.flush()
        except BrokenPipeError:
            raise
        except CorruptData as error:
            reports.write(
                encode_report(RoundFailed(str(error), corrupt=True, damaged=isinstance(error, DamagedSegment)))
            )
        except (OSError, MemoryError) as error:
            reports.write(encode_report(RoundFailed(f"{type(error).__name__}: {error}", corrupt=False)))
        reports.flush()


if __name__ == "__main__":
    main()
