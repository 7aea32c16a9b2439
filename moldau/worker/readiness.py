"""Defines the route `/readyz`, by which an orchestrator learns whether a process has loaded its state.

Like the broker's route, it responds with 200 or 503, and with `{"ready", "reasons"}`. It needs no login, so a reason is
a fixed text without names, addresses or error messages.
"""

from __future__ import annotations

from collections.abc import Callable

from moldau.worker.access import anyone
from moldau.worker.rest import RestRequest, RestResponse, RestRoute, route

STOPPING = "it is stopping"


def readiness_route(why_not_loaded: Callable[[], str], is_stopping: Callable[[], bool]) -> RestRoute:
    """Return the `/readyz` route. `why_not_loaded` returns what the process is waiting for, or "" once it is ready.

    A process that has been ready stays ready until it stops. A later rebalance or outage affects all processes of a
    service at once, and an orchestrator would then send requests to none of them.
    """
    was_ready = False

    def respond(_request: RestRequest) -> RestResponse:
        nonlocal was_ready
        if is_stopping():
            return _response(STOPPING)
        reason = "" if was_ready else why_not_loaded()
        if not reason:
            was_ready = True
        return _response(reason)

    return route("GET", "/readyz", respond, anyone)


def _response(reason: str) -> RestResponse:
    if reason:
        return RestResponse({"ready": False, "reasons": [reason]}, 503)
    return RestResponse({"ready": True, "reasons": []})
