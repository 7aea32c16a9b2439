"""Sends a broker's requests to the active controller, wherever it is.

If this node is the active controller, the handler is called directly. If there is no active controller, or the response
is NOT_CONTROLLER, the request is retried until its timeout, as in Kafka. An earlier attempt may already have been
applied, so requests must be idempotent.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum
from typing import Any, NamedTuple

from moldau.core.base.clock import Clock
from moldau.core.base.errors import ErrorCode
from moldau.core.coordinators.pending_results import when_complete
from moldau.core.net.node_client import NodeAddress, NodeClient, RequestFailure, RequestOutcome

RETRY_MS = 50
NOT_RETRIED = (RequestFailure.TIMED_OUT, RequestFailure.LOGIN, RequestFailure.UNSUPPORTED)


class LocalController(Enum):
    """The active controller is this node."""

    HERE = "here"


class ControllerLocator(NamedTuple):
    """The callbacks with which a channel reaches the active controller.

    `active` returns its location, or None if that is unknown. `handle` processes a request on this node.
    """

    active: Callable[[], NodeAddress | LocalController | None]
    handle: Callable[[Any], Any]


@dataclass(eq=False, repr=False, slots=True)
class NodeToControllerChannel:
    """Sends requests to the active controller, and receives the responses in order.

    `later(delay_ms, callback)` schedules a call.
    """

    controllers: ControllerLocator
    links: NodeClient
    clock: Clock
    later: Callable[[int, Callable[[], None]], None]
    purpose: str

    def ask(self, request: Any, then: Callable[[RequestOutcome], None], timeout_ms: int) -> None:
        """Send a request to the active controller, and call `then` with the response or failure."""
        self._send(request, then, self.clock.monotonic_ms() + timeout_ms)

    def _send(self, request: Any, then: Callable[[RequestOutcome], None], deadline_ms: int) -> None:
        """Send a request, and retry until the active controller responds or the deadline passes."""
        left_ms = deadline_ms - self.clock.monotonic_ms()
        if left_ms <= 0:
            self.later(0, lambda: then(RequestFailure.TIMED_OUT))
            return

        def heard(outcome: RequestOutcome) -> None:
            if outcome in NOT_RETRIED if isinstance(outcome, RequestFailure) else not _is_not_controller(outcome):
                then(outcome)
            else:
                again()

        def again() -> None:
            self.later(min(RETRY_MS, left_ms), lambda: self._send(request, then, deadline_ms))

        active = self.controllers.active()
        if active is None:
            again()
        elif isinstance(active, LocalController):
            self.later(0, lambda: when_complete(self.controllers.handle(request), heard))
        else:
            self.links.send(active, request, heard, left_ms, self.purpose)


def _is_not_controller(response: Any) -> bool:
    return getattr(response, "error_code", 0) == ErrorCode.NOT_CONTROLLER
