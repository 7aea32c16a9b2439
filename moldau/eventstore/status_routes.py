"""`GET /status`, `/health` and `/metrics` of a running projection or subscription."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any

from msgspec import structs

from moldau.client.pipeline.model import NodeState
from moldau.client.pipeline.reports import STATUS_PATH
from moldau.core.base.prometheus import Gauges, Sample
from moldau.security.acl import AclOperation
from moldau.worker.access import FORBIDDEN, any_user, anyone, metrics_route
from moldau.worker.failures import readable_errors
from moldau.worker.rest import RestError, RestRequest, RestRoute, route

Report = Callable[[], Any]  # returns a `ProjectionReport` or a `SubscriptionReport`


def status_routes(kind: str, topic: str, report: Report, full: Report, gauges: Mapping[str, str]) -> list[RestRoute]:
    """`full` is the report for `/status`. `gauges` has a help text for each field of `report` that is a metric."""

    def status(request: RestRequest) -> Any:
        if not request.caller.allowed_topics(AclOperation.DESCRIBE, [topic]):
            raise RestError(FORBIDDEN, "You need DESCRIBE on the event store's topic for this")
        current = full()
        return structs.replace(current, errors=readable_errors(current.errors, [topic], request.caller))

    def health(_request: RestRequest) -> dict[str, str]:
        if report().state is not NodeState.RUNNING:
            raise RestError(503, f"the {kind} is not running; {STATUS_PATH} says why")
        return {"status": "healthy"}

    def samples(gauge: str) -> Iterator[Sample]:
        current = report()
        value = int(current.state is NodeState.RUNNING) if gauge == "running" else getattr(current, gauge)
        if value is not None:
            yield Sample({kind: current.name, "topic": topic}, value)

    metrics = Gauges()
    for gauge, text in {**gauges, "running": f"1 while the {kind} runs."}.items():
        metrics.add(f"moldau_{kind}_{gauge}", text, partial(samples, gauge))
    return [
        route("GET", STATUS_PATH, status, any_user),
        route("GET", "/health", health, anyone),
        metrics_route(metrics),
    ]
