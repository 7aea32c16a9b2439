"""Lets a Connect worker respond to readiness probes while it is still loading its connectors."""

from __future__ import annotations

from collections.abc import Sequence
from threading import Event
from typing import Any

from moldau.worker.readiness import readiness_route
from moldau.worker.rest import RestRequest, RestRoute
from moldau.worker.shutdown import ShutdownFlag

LOADING = "it is loading its connectors, or joining its cluster"


def with_readiness(routes: Sequence[RestRoute], loaded: Event, stopping: ShutdownFlag) -> list[RestRoute]:
    """Return the route `/readyz`, and these routes changed so that their requests wait until `loaded` is set.

    An earlier request could fail to find a connector, or create another one with the same name.

    The states of connectors do not affect readiness, because a failed connector is repaired through these routes.
    """

    def held_back(inner: RestRoute) -> RestRoute:
        def handle(request: RestRequest) -> Any:
            loaded.wait()
            return inner.handler(request)

        return inner._replace(handler=handle)

    readiness = readiness_route(lambda: "" if loaded.is_set() else LOADING, lambda: stopping.is_requested)
    return [readiness, *map(held_back, routes)]
