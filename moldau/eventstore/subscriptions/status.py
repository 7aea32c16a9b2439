"""Tracks a running subscription's lag, failed (parked) events and errors in this process, and serves them over HTTP."""

from __future__ import annotations

from moldau.client.pipeline.model import NodeState, PipelineError
from moldau.client.pipeline.reports import PartitionReport, SubscriptionReport
from moldau.eventstore.status_routes import SUBSCRIPTION_GAUGES, status_routes
from moldau.eventstore.subscriptions.parking import group_id
from moldau.worker.failures import RECENT_MAX
from moldau.worker.rest import RestRoute


class SubscriptionStatus:
    """The status of a running subscription. The event loop updates it, and the HTTP listener's threads read it."""

    def __init__(self, name: str, topic: str) -> None:
        self._name = name
        self._topic = topic
        self._errors: list[PipelineError] = []
        self._failures = 0
        self._outage: PipelineError | None = None
        self.has_joined = False
        self.partitions: dict[int, PartitionReport] = {}
        self.events = 0
        self.newly_parked = 0

    def attempt_failed(self, error: PipelineError) -> None:
        self._failures += 1
        self._errors = [error, *self._errors[: RECENT_MAX - 1]]

    def set_outage(self, error: PipelineError | None) -> None:
        """Record that the cluster is unavailable, or clear the outage if `error` is None."""
        self._outage = error

    def report(self) -> SubscriptionReport:
        partitions = self.partitions.copy()
        outage = self._outage
        errors = [outage, *self._errors] if outage else self._errors
        state = NodeState.RUNNING if self.has_joined and not outage else NodeState.STARTING
        if any(part.problem for part in partitions.values()):
            state = NodeState.FAILED
        lag = sum(part.lag for part in partitions.values())
        parked = sum(part.parked for part in partitions.values())
        group = group_id(self._topic, self._name)
        return SubscriptionReport(
            self._name, self._topic, state, partitions, lag, parked, self.events, self._failures, errors, group
        )

    def routes(self) -> list[RestRoute]:
        return status_routes("subscription", self._topic, self.report, self.report, SUBSCRIPTION_GAUGES)
