"""The process that cleans logs: `python -m moldau.core.server.cleaner_child`, started by the broker.

Jobs come in on standard input, reports go out on standard output, a line each (`core.log.cleaning.job`). It yields
to everything else on the machine and ends with its input, or when its broker is gone. Lives here: the process only;
what it does is `core.log.cleaning.round`. It must be there in a moment, so nothing is imported that it can do without.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import signal
import sys
import time
from typing import BinaryIO

from moldau.core.base.clock import SystemClock
from moldau.core.base.errors import CorruptData
from moldau.core.base.files import OsFiles
from moldau.core.log.cleaning.job import Failed, decode_job, encode_report
from moldau.core.log.cleaning.round import Round
from moldau.core.log.cleaning.throttle import Throttle
from moldau.core.log.damage import DamagedSegment

NICE = 10
PR_SET_PDEATHSIG = 1  # Linux: prctl.h


def main() -> None:
    """Until the input ends."""
    parent = os.getppid()
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)  # Ctrl-C and service managers mean the broker, which then ends us
    os.nice(NICE)
    if sys.platform == "linux":
        # A broker that was killed must not leave somebody behind who writes into its directories.
        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    with contextlib.suppress(BrokenPipeError):
        serve(sys.stdin.buffer, sys.stdout.buffer, parent)
    os._exit(0)  # the table of keys need not be taken apart


def serve(jobs: BinaryIO, reports: BinaryIO, parent: int) -> None:
    """Do the jobs, one after the other. Raises BrokenPipeError when nobody listens any more."""
    files, clock = OsFiles(), SystemClock()
    for line in jobs:
        try:
            job = decode_job(line)
            throttle = Throttle(job.io_bytes_per_second, clock, time.sleep)

            def spent(size: int, throttle: Throttle = throttle) -> None:
                if os.getppid() != parent:
                    raise BrokenPipeError
                throttle.spent(size)

            for report in Round(files, job, spent).run():
                reports.write(encode_report(report))
                reports.flush()
        except BrokenPipeError:
            raise
        except CorruptData as error:
            reports.write(encode_report(Failed(str(error), corrupt=True, damaged=isinstance(error, DamagedSegment))))
        except (OSError, MemoryError) as error:
            reports.write(encode_report(Failed(f"{type(error).__name__}: {error}", corrupt=False)))
        reports.flush()


if __name__ == "__main__":
    main()
