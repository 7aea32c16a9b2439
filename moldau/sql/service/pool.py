"""Shares a bounded number of query processes between logins.

A process serves only one login in its life, and keeps that login's connections and cached views. Starting a process
takes longer than most queries, so the pool also keeps one spare process that has no login yet.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import accumulate
from threading import Condition, Event, Thread

from moldau.sql.service.logins import ProcessLogin
from moldau.sql.service.process import WATCH_S, QueryProcess

IDLE_S = 300.0
PROCESS_BYTES_MIN = 64 << 20  # assumed for a process whose memory cannot be measured
# If all processes of a login are busy, a new query waits this long for one of them, to benefit from its caches. After
# that, the query may take a fresh process.
WARM_WAIT_S = 1.0


@dataclass(eq=False)
class _Ticket:
    """A query's claim to a process."""

    login: ProcessLogin
    since_s: float
    keeps_process: bool = True


class ProcessPool:
    """Runs at most `size` queries at a time, and keeps idle processes within `idle_bytes_max`. It is thread-safe."""

    def __init__(
        self,
        command: Sequence[str],
        size: int,
        idle_bytes_max: int,
        is_confined: bool,
        now_s: Callable[[], float] = time.monotonic,
    ) -> None:
        self._command = command
        self._size = size
        self._idle_bytes_max = idle_bytes_max
        self._is_confined = is_confined
        self._now_s = now_s
        self._waiting: list[_Ticket] = []
        self._running: list[_Ticket] = []
        self._idle: dict[QueryProcess, float] = {}  # the time of each process's last use, oldest first
        self._changed = Condition()
        self.closed = Event()
        # One long-lived thread starts all children, because on Linux a child is killed when its parent thread exits.
        self._starter = ThreadPoolExecutor(1, "sql starter", Thread(target=self._expire, daemon=True).start)

    @contextmanager
    def take(self, login: ProcessLogin, check: Callable[[], None]) -> Iterator[QueryProcess]:
        """Wait for a free slot, and yield a process that has this login or no login yet.

        `check` is called repeatedly during the wait, and raises an exception to give up.
        """
        ticket = _Ticket(login, self._now_s())
        with self._changed:
            self._waiting.append(ticket)
            try:
                while self._next() is not ticket:
                    check()
                    self._changed.wait(WATCH_S)
                process = self._process_for(login)
                self._running.append(ticket)
            finally:
                self._waiting.remove(ticket)
                self._changed.notify_all()
        is_fresh = process.login is None
        try:
            yield process
        finally:
            with self._changed:
                self._running.remove(ticket)
                self._changed.notify_all()
                if process.is_reusable and ticket.keeps_process and not self.closed.is_set():
                    self._idle[process] = self._now_s()
                    self._evict()
                else:
                    process.close()
                if is_fresh and all(idle.login for idle in self._idle):
                    with suppress(OSError, RuntimeError):  # if the cause persists, the next query reports it
                        self._idle[self._start(login)] = self._now_s()

    def forget(self, settings: dict[str, str]) -> None:
        """End the processes that log in with these client settings. A busy process ends after its job."""
        with self._changed:
            for ticket in (*self._running, *self._waiting):
                ticket.keeps_process &= ticket.login.settings != settings
            self._end_idle(lambda process: process.login is not None and process.login.settings == settings)

    def close(self) -> None:
        """End the idle processes, and wait until the callers of `take` have ended their jobs."""
        self.closed.set()
        with self._changed:
            self._changed.wait_for(lambda: not self._running)
            self._starter.shutdown()
            self._end_idle(lambda _: True)

    def _next(self) -> _Ticket | None:
        """Return the waiting query that may start now, if any.

        The user or tenant with the fewest running queries goes first. In a tie, the query that has waited longest goes
        first. One user or tenant can take only half of the slots.
        """
        if len(self._running) >= self._size:
            return None
        counts = Counter(ticket.login.owner for ticket in self._running)
        busy = [ticket.login for ticket in self._running]
        warm = [process.login for process in self._idle]
        for ticket in sorted(self._waiting, key=lambda ticket: counts[ticket.login.owner]):
            has_half = ticket.login.owner and 2 * counts[ticket.login.owner] >= self._size
            is_patient = self._now_s() - ticket.since_s < WARM_WAIT_S
            if not has_half and not (is_patient and ticket.login in busy and ticket.login not in warm):
                return ticket
        return None

    def _process_for(self, login: ProcessLogin) -> QueryProcess:
        """Take the login's most recently used process, or else a fresh one."""
        self._end_idle(lambda process: process.child.poll() is not None)
        usable = [process for process in self._idle if process.login == login]
        if not usable:
            usable = [spare for spare in self._idle if not spare.login and spare.access in (None, login.access)]
            self._end_idle(lambda process: not process.login and process not in usable)
        process = usable[-1] if usable else self._start(login)
        self._idle.pop(process, None)
        return process

    def _evict(self) -> None:
        """End the least recently used idle processes, until the rest fit into `idle_bytes_max`.

        The most recently used process is always kept.
        """
        used = [process for process in reversed(self._idle) if process.login]
        totals = accumulate(max(process.idle_bytes, PROCESS_BYTES_MIN) for process in used)
        kept = max(1, sum(total <= self._idle_bytes_max for total in totals))
        self._end_idle(lambda process: process in used[kept:])

    def _start(self, login: ProcessLogin) -> QueryProcess:
        return self._starter.submit(QueryProcess, self._command, login.access if self._is_confined else None).result()

    def _expire(self) -> None:
        """End the processes that have been idle for IDLE_S, until the pool is closed."""
        while not self.closed.wait(IDLE_S / 10):
            with self._changed:
                self._end_idle(lambda process: self._now_s() - self._idle[process] >= IDLE_S)

    def _end_idle(self, should_end: Callable[[QueryProcess], bool]) -> None:
        for process in list(filter(should_end, self._idle)):
            del self._idle[process]
            process.close()
