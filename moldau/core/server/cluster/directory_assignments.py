"""Reports to the controller which log directory holds each replica (KIP-858), retrying until it is committed.

The controller needs this information when a directory fails: it assumes that every replica with an unknown directory
was in the failed one. One request is in flight at a time. Changes that arrive meanwhile are sent with the next request.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from moldau.core.base.errors import Refusal
from moldau.core.base.pending import Pending

log = logging.getLogger("moldau.server")

RETRY_MS = 1000

DirectoryAssignments = Mapping[tuple[bytes, int], bytes]  # directories by topic id and partition


@dataclass(eq=False, repr=False)
class DirectoryAssignmentReporter:
    """Tells the controller which log directory holds each replica.

    `assign` sends the request, `soon` schedules a call for a later loop iteration, and `now_ms` is a monotonic clock.
    """

    assign: Callable[[DirectoryAssignments], Pending[Refusal | bool]]
    soon: Callable[[Callable[[], None]], None]
    now_ms: Callable[[], int]
    unsent: dict[tuple[bytes, int], bytes] = field(default_factory=dict)
    in_flight: bool = False
    retry_at_ms: int | None = None

    def report(self, placed: DirectoryAssignments) -> None:
        self.unsent.update(placed)
        self._send_soon()

    def tick(self, now_ms: int) -> None:
        """Retry failed requests. Call periodically."""
        if self.retry_at_ms is not None and self.retry_at_ms <= now_ms:
            self.retry_at_ms = None
            self._send_soon()

    def _send_soon(self) -> None:
        """Schedule a request to the controller. The request reports the log directory of each local replica."""
        if self.unsent and not self.in_flight and self.retry_at_ms is None:
            self.in_flight = True
            self.soon(self._send)

    def _send(self) -> None:
        """Send all unsent assignments, and queue them again if the request fails."""
        placed = self.unsent
        self.unsent = {}

        def answered(outcome: Refusal | bool) -> None:
            self.in_flight = False
            if isinstance(outcome, Refusal):
                why = outcome.message or outcome.code.name
                log.warning("cannot record log directory assignments in the metadata, trying again: %s", why)
                self.unsent = {**placed, **self.unsent}
                self.retry_at_ms = self.now_ms() + RETRY_MS
            self._send_soon()

        self.assign(placed).then(answered)
