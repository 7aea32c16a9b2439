"""Runs each query in a child process, and ends the process at its limits.

The limits are enforced from outside, because DuckDB does not count all its memory and cannot interrupt every function.
A thread watches each process, so the limits also hold while a browser is not reading its response.
"""

from __future__ import annotations

import logging
import os
import pickle
import selectors
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Condition, Event, Thread

import msgspec

from moldau.console.errors import PageError
from moldau.console.sql.child_processes import ChildProcesses
from moldau.console.sql.messages import QueryEvent, QueryFailure, QueryJob, QueryProgress, SqlLimits
from moldau.core.base import macos

log = logging.getLogger("moldau.console")

_POLL_S = 0.02
_READ_BYTES = 1 << 20
_decode = msgspec.json.Decoder(QueryEvent).decode


class QuerySlots:
    """Limits the number of concurrent SQL queries. One user or tenant can take only half of the slots."""

    def __init__(self, queries_max: int, wait_s: float = 2.0) -> None:
        self._wait_s = wait_s  # how long to wait for a slot, since a cancelled query may be about to free one
        self._queries_max = queries_max
        self._running = Counter[str]()
        self._changed = Condition()

    @contextmanager
    def take(self, owner: str) -> Iterator[None]:
        """Hold a query slot for the block, or raise PageError if none becomes free.

        `owner` is empty on a cluster without logins.
        """
        with self._changed:
            if not self._changed.wait_for(lambda: self._is_free(owner), self._wait_s):
                raise PageError("Too many queries are running (--sql-max-queries). Try again in a moment.")
            self._running[owner] += 1
        try:
            yield
        finally:
            with self._changed:
                self._running -= Counter([owner])
                self._changed.notify_all()

    def _is_free(self, owner: str) -> bool:
        has_half = owner and 2 * self._running[owner] >= self._queries_max
        return not has_half and self._running.total() < self._queries_max


class QueryProcess:
    """Runs and supervises one SQL query.

    `latest` has the query's progress. Once the process has ended, it has the result or failure.
    """

    def __init__(self, job: QueryJob, children: ChildProcesses, is_logged_out: Callable[[], bool]) -> None:
        self.latest: QueryEvent = QueryProgress()
        self._job = job
        self._children = children
        self._is_logged_out = is_logged_out
        self._cancelled = Event()

    def start(self, slots: QuerySlots, owner: str) -> None:
        Thread(target=self.run, args=(slots, owner), name="sql query", daemon=True).start()

    def cancel(self) -> None:
        self._cancelled.set()

    def run(self, slots: QuerySlots, owner: str) -> None:
        """Run the query in a child process once a slot is free, and store its outcome in `latest`."""
        outcome: QueryEvent
        try:
            with slots.take(owner), self._children.take() as process:
                assert process.stdin is not None
                with suppress(BrokenPipeError), process.stdin:
                    pickle.dump(self._job, process.stdin)
                outcome = self._watch(process)
        except PageError as error:
            outcome = QueryFailure(str(error))
        except Exception:
            log.exception("the process of a SQL query failed")
            outcome = QueryFailure("The query's process failed: see the console's log.")
        self.latest = outcome

    def _watch(self, process: subprocess.Popen[bytes]) -> QueryEvent:
        """Read the child's events until it sends a result or failure. Raise PageError at the time or memory limit."""
        assert process.stdout is not None
        began_s, pending = time.monotonic(), bytearray()
        with selectors.DefaultSelector() as selector:
            selector.register(process.stdout, selectors.EVENT_READ)
            while not self._cancelled.is_set() and not self._is_logged_out():
                _require_within(self._job.limits, time.monotonic() - began_s, _resident_bytes(process.pid))
                if not selector.select(_POLL_S):
                    continue
                if not (data := os.read(process.stdout.fileno(), _READ_BYTES)):
                    raise ChildProcessError(f"the query process ended with status {process.wait(1)}")
                pending += data
                if b"\n" in data:
                    *lines, pending = pending.split(b"\n")
                    event: QueryEvent = _decode(lines[-1])
                    if not isinstance(event, QueryProgress):
                        return event
                    self.latest = event
        return QueryFailure("The query was cancelled.")


def _require_within(limits: SqlLimits, elapsed_s: float, resident_bytes: int) -> None:
    """Raise PageError if a query has exceeded its time or memory limit."""
    if elapsed_s > limits.timeout_s:
        raise PageError(
            f"The query was stopped after {limits.timeout_s:g} s (--sql-timeout). "
            "Add a condition on _timestamp, or run it with `moldau sql`."
        )
    if resident_bytes > limits.memory_bytes:
        raise PageError(limits.memory_message)


def _resident_bytes(pid: int) -> int:
    try:
        return int(Path(f"/proc/{pid}/statm").read_bytes().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    except OSError:
        return (macos.process_memory(pid) or (0, 0))[1]
