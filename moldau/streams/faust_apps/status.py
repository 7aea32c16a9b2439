"""Serves the status of a running `faust.App` over HTTP, in the format that the console expects."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Any

import faust

from moldau.client.pipeline.model import NodeState
from moldau.client.pipeline.reports import STATUS_PATH, ProgramReport, TopologyStep
from moldau.core.base.prometheus import Gauges, Sample
from moldau.security.acl import AclOperation
from moldau.streams.metrics import RECORDS
from moldau.worker.access import any_user, anyone, metrics_route, require_group
from moldau.worker.readiness import readiness_route
from moldau.worker.rest import RestError, RestRequest, RestRoute, route


class FaustStatus(faust.Sensor):  # type: ignore[misc]
    """Counts the records of a Faust app, and serves its status, health and metrics.

    Faust calls this sensor on its event loop. The routes run on other threads, so they copy the data that they read.
    """

    def __init__(self, app: Any) -> None:
        super().__init__()
        self.has_started = False
        self._app = app
        self._read: Counter[str] = Counter()
        self._written: Counter[str] = Counter()

    def on_message_in(self, tp: Any, *_: Any) -> None:
        self._read[tp.topic] += 1

    def on_send_completed(self, _producer: Any, _state: Any, metadata: Any) -> None:
        if metadata is not None:
            self._written[metadata.topic] += 1

    def routes(self) -> list[RestRoute]:
        metrics = Gauges()
        metrics.add(RECORDS, self._samples)
        return [
            route("GET", STATUS_PATH, self._status, any_user),
            route("GET", "/health", self._health, anyone),
            readiness_route(self._why_not_ready, lambda: bool(self._app.should_stop)),
            metrics_route(metrics),
        ]

    def report(self) -> ProgramReport:
        """Describe the Faust app as a stream program, with its state, agents, topics and record counts."""
        app = self._app
        steps = list[TopologyStep]()
        for agent in list(app.agents.values()):
            for topic in input_topics(agent):
                steps.append(TopologyStep("source", f"read {topic}", topic=topic))
                steps.append(TopologyStep("map", f"agent {agent.shortlabel.rpartition(' ')[2]}", len(steps) - 1))
        read = dict(self._read)
        written = dict(self._written)
        changelogs = [table.changelog_topic.get_topic_name() for table in list(app.tables.values())]
        generated = [topic for topic in (*read, *written) if topic.endswith(("-repartition", "-__assignor-__leader"))]
        internal = list(dict.fromkeys([*changelogs, *generated, f"{app.conf.id}-__assignor-__leader"]))
        running = NodeState.REBALANCING if app.rebalancing else NodeState.RUNNING
        return ProgramReport(
            app.conf.id,
            running if self.has_started else NodeState.STARTING,
            steps=steps,
            inputs=list(dict.fromkeys([*(step.topic for step in steps if step.topic), *read.keys() - changelogs])),
            outputs=[topic for topic in written if topic not in internal],
            internal_topics=internal,
            records_in=read,
            records_out=written,
        )

    def _status(self, request: RestRequest) -> ProgramReport:
        """Return the app's report, limited to the topics that the caller may describe."""
        require_group(request, self._app.conf.id)
        report = self.report()
        caller = request.caller
        if caller.allows_cluster(AclOperation.DESCRIBE):
            return report
        return report.limited_to(caller.allowed_topics(AclOperation.DESCRIBE, report.external_topics))

    def _health(self, _request: RestRequest) -> Any:
        if not self.has_started:
            raise RestError(503, "the program is not running yet")
        return {"status": "healthy"}

    def _why_not_ready(self) -> str:
        is_running = self.has_started and not self._app.rebalancing
        return "" if is_running else "it is joining its consumer group, or recovering its tables"

    def _samples(self) -> Iterator[Sample]:
        for topic, count in dict(self._read).items():
            yield Sample({"program": self._app.conf.id, "topic": topic}, count)


def input_topics(agent: Any) -> list[str]:
    """Return the topics that a Faust agent reads. The list is empty for a pattern or an in-memory channel."""
    return list(getattr(agent.channel, "topics", None) or ())
