"""Main module of tiered storage's child processes. The argument is `write` or `read`.

Jobs arrive on stdin and run in threads. Each reply is written to stdout as soon as its job has finished.
"""

from __future__ import annotations

import os
import sys
import threading
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import cache, partial

import msgspec

from moldau.core.base.errors import MoldauError
from moldau.core.base.files import OsFiles
from moldau.core.base.memory import keep_freed_memory
from moldau.core.base.orphans import leave_stopping_to_parent
from moldau.core.log.remote.bucket import Bucket
from moldau.core.log.remote.config import RemoteConfig
from moldau.core.log.remote.jobs import Job
from moldau.core.server.subprocesses.remote_messages import FAILURES, Reply, Request, line_of
from moldau.core.services.tiering.open_bucket import open_bucket

NICE = 10
BURST_S = 1.0


class RateLimit:
    """Limits the combined bytes per second of all threads. `spend` sleeps until the bytes fit the rate."""

    def __init__(self) -> None:
        self.bytes_per_second = 1
        self._lock = threading.Lock()
        self._paid_until_s = 0.0

    def spend(self, size: int) -> None:
        with self._lock:
            now_s = time.monotonic()
            self._paid_until_s = max(self._paid_until_s, now_s - BURST_S) + size / self.bytes_per_second
            wait_s = self._paid_until_s - now_s
        if wait_s > 0:
            time.sleep(wait_s)


class Worker:
    """Runs tiered storage jobs in threads, and writes their replies to stdout."""

    def __init__(self, *, writes: bool) -> None:
        self._writes = writes
        self._files = OsFiles()
        self._limit = RateLimit()
        self._output = threading.Lock()

    def configure(self, config: RemoteConfig) -> None:
        """Apply new settings with a new thread pool. Running jobs finish on their old threads."""
        self._limit.bytes_per_second = config.copy_bytes_per_second if self._writes else config.fetch_bytes_per_second
        self._pool = ThreadPoolExecutor(config.copier_threads if self._writes else config.reader_threads)
        self._bucket: Callable[[], Bucket] = cache(partial(open_bucket, config, self._limit.spend))

    def submit(self, id: int, job: Job) -> None:
        self._pool.submit(self._run, id, job)

    def _run(self, id: int, job: Job) -> None:
        """Run one job, and write its result or failure to stdout."""
        failure = ""
        try:
            result = job.run(self._bucket(), self._files)
        except BaseException as error:  # noqa: BLE001 - always reply, even after a Rust panic in obstore
            if not isinstance(error, MoldauError | OSError):
                traceback.print_exc()
            failure = next((name for name, kind in FAILURES.items() if isinstance(error, kind)), "RemoteError")
            result = str(error) or type(error).__name__
        line = line_of(Reply(id, failure, msgspec.Raw(msgspec.json.encode(result))))
        with self._output:
            sys.stdout.buffer.write(line)
            sys.stdout.buffer.flush()


def main() -> None:
    """Run the child process for tiered storage, which reads its settings and jobs from stdin."""
    leave_stopping_to_parent()
    writes = sys.argv[1] == "write"
    if writes:
        os.nice(NICE)
    keep_freed_memory()
    worker = Worker(writes=writes)
    decoder = msgspec.json.Decoder(Request)
    for line in sys.stdin.buffer:
        request = decoder.decode(line)
        if request.config is not None:
            worker.configure(request.config)
        if request.job is not None:
            worker.submit(request.id, request.job)
    os._exit(0)  # exit without waiting for the threads


if __name__ == "__main__":
    main()
