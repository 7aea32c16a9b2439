"""Reports the health of a platform's components in the log and as metrics, for `moldau up` and `moldau monitor`."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager

from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.output import printable
from moldau.client.config import split_address
from moldau.client.errors import InvalidAddress
from moldau.client.pipeline.model import Health, PartHealth, PipelineGraph, PipelineNode
from moldau.core.base.prometheus import Gauges, Sample, gauge

STATE = gauge("moldau_part_health", "1 for the part's current state, and 0 for the others.", ("kind", "part", "state"))
SINCE = gauge("moldau_part_health_since_seconds", "The Unix time when the current state began.", ("kind", "part"))
PROBLEM = gauge(
    "moldau_part_problem",
    "1 for a blocked or degraded part. `text` holds the reason, and optionally the last error.",
    ("kind", "part", "text"),
)
DEAD_LETTERS = gauge("moldau_part_dead_letters", "The part's dead letters that no group read.", ("kind", "part"))

_INTERVAL_S = 5.0
_IDLE_FACTOR = 5  # Limits the load of sampling: a slow sample is followed by a pause of its duration times this factor.


def pause_s(timeout_ms: int, sample_s: float) -> float:
    """Return how long to wait before the next sample, if the last one took `sample_s`."""
    return min(timeout_ms / 4000, max(_INTERVAL_S, _IDLE_FACTOR * sample_s))


class HealthExporter:
    """Logs changes of health, and serves the latest sample as metrics. The callback `note` does the logging.

    The metrics include error texts only if `with_errors` is set. An error may quote a record, and anyone can read the
    metrics without a login.
    """

    def __init__(self, note: Callable[[str], None], *, with_errors: bool) -> None:
        self._note = note
        self._with_errors = with_errors
        self._parts: list[tuple[PipelineNode, PartHealth]] = []

    def update(self, graph: PipelineGraph) -> None:
        """Export the health in `graph`, and log each component that has developed a problem or has recovered."""
        before = {node.id: health.state for node, health in self._parts if health.is_problem}
        self._parts = [(node, node.health) for node in graph.nodes if node.health]
        for node, health in self._parts:
            if health.is_problem and before.get(node.id) is not health.state:
                self._note(printable(f"warning: {node.kind} {node.name} is {health}{_last_error(node)}"))
            elif not health.is_problem and node.id in before:
                self._note(printable(f"{node.kind} {node.name} was {before[node.id]}, and is now {health.state}"))

    @contextmanager
    def serving(self, listener: str, option: str) -> Iterator[None]:
        """Serve `/metrics` on HOST:PORT or a port. Raise a CliError that names `option` if that is not possible."""
        from moldau.worker.access import metrics_route
        from moldau.worker.listener import is_loopback
        from moldau.worker.rest_server import RestServer

        metrics = Gauges()
        metrics.add(STATE, self._states)
        metrics.add(SINCE, lambda: (_sample(node, health.since_ms // 1000) for node, health in self._parts))
        metrics.add(PROBLEM, self._problems)
        metrics.add(DEAD_LETTERS, lambda: (_sample(node, node.dead_letters) for node, _ in self._parts))
        try:
            host, port = split_address(listener if ":" in listener else f"127.0.0.1:{listener}")
            # On a public address, accept any Host header, because Prometheus may use any name of this machine. On
            # loopback, reject unknown names, to prevent DNS rebinding.
            server = RestServer(host, port, [metrics_route(metrics)], names=() if is_loopback(host) else ["*"])
        except (OSError, InvalidAddress) as error:
            problem = f"{option}: cannot listen on {listener}: {error}"
            raise CliError(problem, hint="give a free HOST:PORT", code=Exit.USAGE) from None
        with closing(server):
            server.start()
            self._note(f"the health of all parts is at {server.url}/metrics")
            yield

    def _states(self) -> Iterator[Sample]:
        for node, health in self._parts:
            yield from (_sample(node, int(health.state is state), state=state) for state in Health)

    def _problems(self) -> Iterator[Sample]:
        """Yield a metric sample for each unhealthy component of the pipeline, with the reason."""
        for node, health in self._parts:
            if health.is_problem:
                yield _sample(node, 1, text=health.reason + (_last_error(node) if self._with_errors else ""))


def _sample(node: PipelineNode, value: int, **labels: str) -> Sample:
    return Sample({"kind": node.kind, "part": node.name, **labels}, value)


def _last_error(node: PipelineNode) -> str:
    return f"; last error: {node.errors[0].message}" if node.errors else ""
