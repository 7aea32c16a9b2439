"""What a running subscription reports about itself: `GET /status`, `/health` and `/metrics`."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

import msgspec

from moldau.client.pipeline.model import NodeState, PipelineError
from moldau.client.pipeline.reports import STATUS_PATH
from moldau.core.base.prometheus import Gauges, Sample
from moldau.security.acl import AclOperation
from moldau.worker.access import FORBIDDEN, any_user, anyone, metrics_route
from moldau.worker.failures import RECENT_MAX, readable_errors
from moldau.worker.rest import RestError, RestRequest, RestRoute, route


class PartitionReport(msgspec.Struct, frozen=True):
    """`offset`: of the oldest unfinished event. `problem`: why the partition makes no progress."""

    offset: int = 0
    lag: int = 0
    parked: int = 0
    problem: str = ""


class SubscriptionReport(msgspec.Struct, frozen=True):
    """Of one process: `lag` and `parked` cover the `partitions` that it owns. Counters start with the process."""

    name: str
    topic: str
    state: NodeState
    partitions: dict[int, PartitionReport]
    lag: int
    parked: int
    events: int
    failures: int
    errors: list[PipelineError]


class SubscriptionStatus:
    """The event loop writes it; the HTTP listener's threads read it."""

    def __init__(self, name: str, topic: str) -> None:
        self._name = name
        self._topic = topic
        self._errors: list[PipelineError] = []
        self._failures = 0
        self.has_joined = False
        self.partitions: dict[int, PartitionReport] = {}
        self.events = 0
        self.newly_parked = 0

    def attempt_failed(self, error: PipelineError) -> None:
        self._failures += 1
        self._errors = [error, *self._errors[: RECENT_MAX - 1]]

    def report(self) -> SubscriptionReport:
        partitions = self.partitions.copy()
        state = NodeState.RUNNING if self.has_joined else NodeState.STARTING
        if any(each.problem for each in partitions.values()):
            state = NodeState.FAILED
        lag, parked = sum(each.lag for each in partitions.values()), sum(each.parked for each in partitions.values())
        return SubscriptionReport(
            self._name, self._topic, state, partitions, lag, parked, self.events, self._failures, self._errors
        )

    def routes(self) -> list[RestRoute]:
        def status(request: RestRequest) -> SubscriptionReport:
            if not request.caller.allowed_topics(AclOperation.DESCRIBE, [self._topic]):
                raise RestError(FORBIDDEN, "You need DESCRIBE on the event store's topic for this")
            report = self.report()
            return msgspec.structs.replace(report, errors=readable_errors(report.errors, [self._topic], request.caller))

        def health(_request: RestRequest) -> dict[str, str]:
            if self.report().state is not NodeState.RUNNING:
                raise RestError(503, f"the subscription is not running; {STATUS_PATH} says why")
            return {"status": "healthy"}

        metrics = Gauges()
        for name, text, read in (
            ("events", "Events and timeouts that were handled since the process began.", lambda it: it.events),
            ("failures", "Calls of handlers that failed since the process began.", lambda it: it.failures),
            ("lag", "Offsets after the oldest unfinished event, in this process's partitions.", lambda it: it.lag),
            ("parked", "Parked events in this process's partitions.", lambda it: it.parked),
            ("running", "1 while the subscription runs.", lambda it: int(it.state is NodeState.RUNNING)),
        ):
            metrics.add(f"moldau_subscription_{name}", text, partial(self._samples, read))
        return [
            route("GET", STATUS_PATH, status, any_user),
            route("GET", "/health", health, anyone),
            metrics_route(metrics),
        ]

    def _samples(self, read: Callable[[SubscriptionReport], int]) -> Iterator[Sample]:
        yield Sample({"subscription": self._name, "topic": self._topic}, read(self.report()))
