"""Reports to the controller which log directory holds each replica (KIP-858), retrying until it is committed.

When a directory fails, the controller treats a replica with an unknown directory as if it were there. One request is in
flight at a time; changes that arrive meanwhile go with the next.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping

from moldau.core.base.errors import Refusal
from moldau.core.base.pending import Pending

log = logging.getLogger("moldau.server")

RETRY_MS = 1000

DirectoryAssignments = Mapping[tuple[bytes, int], bytes]  # directories by topic id and partition


class DirectoryAssignmentReporter:
    """Tells the controller which log directory holds each replica.

    `assign` sends the request, `soon` schedules a call for a later loop iteration, and `now_ms` is a monotonic clock.
    """

    def __init__(
        self,
        assign: Callable[[DirectoryAssignments], Pending[Refusal | bool]],
        soon: Callable[[Callable[[], None]], None],
        now_ms: Callable[[], int],
    ) -> None:
        self._assign = assign
        self._soon = soon
        self._now_ms = now_ms
        self._unsent: dict[tuple[bytes, int], bytes] = {}
        self._in_flight = False
        self._retry_at_ms: int | None = None

    def report(self, placed: DirectoryAssignments) -> None:
        self._unsent.update(placed)
        self._send_soon()

    def tick(self, now_ms: int) -> None:
        """Retry failed requests. Call periodically."""
        if self._retry_at_ms is not None and self._retry_at_ms <= now_ms:
            self._retry_at_ms = None
            self._send_soon()

    def _send_soon(self) -> None:
        if self._unsent and not self._in_flight and self._retry_at_ms is None:
            self._in_flight = True
            self._soon(self._send)

    def _send(self) -> None:
        """Send all unsent assignments, and queue them again if the request fails."""
        placed, self._unsent = self._unsent, {}

        def answered(outcome: Refusal | bool) -> None:
            self._in_flight = False
            if isinstance(outcome, Refusal):
                why = outcome.message or outcome.code.name
                log.warning("cannot record log directory assignments in the metadata, trying again: %s", why)
                self._unsent = {**placed, **self._unsent}
                self._retry_at_ms = self._now_ms() + RETRY_MS
            self._send_soon()

        self._assign(placed).then(answered)
