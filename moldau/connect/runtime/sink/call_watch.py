"""Reports a call into a sink that does not return, as when its database is frozen or a table is locked.

The report appears in the log, the task's `trace` and its errors after 10 to 20 seconds.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from moldau.connect.runtime.tasks import WorkerTask
from moldau.worker.failures import reported_error

logger = logging.getLogger("moldau.connect")

_CHECK_S = 10.0
_STALL = f"waiting for the target: no response for more than {_CHECK_S:.0f} s; it may be frozen, slow or locked"


class CallWatch:
    """A context manager that wraps each call into the sink, and reports calls that hang.

    It never interrupts a call, because a slow write may still succeed.
    """

    def __init__(self, task: WorkerTask) -> None:
        self.error: object = None  # the last exception of a call
        self._task = task
        # Detects a call that hangs, by counting the periodic checks during the call. It is None between calls.
        self._checks: int | None = None
        self._lock = threading.Lock()

    def __enter__(self) -> None:
        self._checks = 0

    def __exit__(self, _type: object, error: object, _traceback: object) -> None:
        """Stop watching a call into the sink connector, and clear any report that the call hangs."""
        self.error = error or self.error
        with self._lock:
            self._checks = None
            if self._task.stall:
                self._task.stall = None
                logger.info("%s no longer waits for the target", self._task.name)

    def report_retry(self, why: str) -> None:
        """Report an error after which the sink is retrying. The report is cleared when the current call ends."""
        self._task.stall = reported_error(f"waiting for the target: {self._task.redactor(why)}")

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Check for hanging calls on a background thread, because such a call blocks the task's own thread."""
        ended = threading.Event()

        def watch() -> None:
            while not ended.wait(_CHECK_S):
                self.check()

        threading.Thread(target=watch, name=f"{self._task.name}-watch", daemon=True).start()
        try:
            yield
        finally:
            ended.set()

    def check(self) -> None:
        """Report the current call as hanging if it was already running at the previous check."""
        with self._lock:
            if self._checks is not None:
                self._checks += 1
                if self._checks == 2:
                    self._task.stall = self._task.stall or reported_error(_STALL)
                    logger.warning("%s is %s", self._task.name, _STALL)
