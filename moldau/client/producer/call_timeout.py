"""Enforces a timeout on confluent-kafka calls that ignore their timeout argument."""

from __future__ import annotations

import threading
from collections.abc import Callable
from queue import Empty, SimpleQueue

from moldau.client.errors import ResponseTimeout


class TimedCalls:
    """Runs calls in a daemon thread, which is reused because starting one costs more than a short request.

    `what` names the calls in errors.
    """

    def __init__(self, what: str) -> None:
        self._what = what
        self._thread: _CallThread | None = None

    def run(self, limit_s: float, call: Callable[[], object]) -> None:
        """Run `call` and pass on its exception. Raise ResponseTimeout if it takes longer than `limit_s`.

        A call that takes longer cannot be stopped. It continues, and the client that it uses must not be used again.
        """
        thread = self._thread or _CallThread(self._what)
        self._thread = None  # After an interrupted wait, the next call must not get this call's outcome.
        thread.calls.put(call)
        try:
            failure = thread.outcomes.get(timeout=limit_s)
        except Empty:
            thread.calls.put(None)
            raise ResponseTimeout(f"{self._what}: no response within {limit_s:g} s") from None
        self._thread = thread
        if failure is not None:
            raise failure

    def close(self) -> None:
        """End the thread."""
        if self._thread is not None:
            self._thread.calls.put(None)
            self._thread = None


class _CallThread:
    """Runs the queued calls until it gets None. The outcome of a call is its exception, or None."""

    def __init__(self, name: str) -> None:
        self.calls: SimpleQueue[Callable[[], object] | None] = SimpleQueue()
        self.outcomes: SimpleQueue[BaseException | None] = SimpleQueue()
        threading.Thread(target=self._run, name=name, daemon=True).start()

    def _run(self) -> None:
        while call := self.calls.get():
            try:
                call()
            except BaseException as error:  # noqa: BLE001 - the caller raises it
                self.outcomes.put(error)
            else:
                self.outcomes.put(None)
            del call  # It would keep its client alive while the thread waits.
