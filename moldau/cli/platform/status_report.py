"""Builds what `moldau status` shows, inside `moldau up`: the state of each process, and what it says about itself."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Mapping
from dataclasses import asdict, dataclass, replace
from typing import Any

from moldau.cli.common.readiness import STARTING
from moldau.cli.platform.parts.messages import PartKind
from moldau.cli.platform.parts.supervised_part import PartState, SupervisedPart
from moldau.cli.platform.supervisor import PlatformSupervisor
from moldau.client.config import split_address
from moldau.client.pipeline.model import CLUSTER_UNREADABLE, NodeKind, NodeState, PipelineGraph, PipelineNode
from moldau.core.base.errors import MoldauError

# A connector is paused or stopped only on request.
_HEALTHY = (NodeState.RUNNING, NodeState.PAUSED, NodeState.STOPPED, PartState.FINISHED)
_PROBE_S = 5.0


@dataclass(frozen=True, slots=True)
class PartSummary:
    """One row of `moldau status`. None means that a value is unknown or does not apply."""

    part: str
    state: str
    address: str | None = None
    records: int | None = None
    lag: int | None = None
    lag_is_exact: bool = True
    errors: int = 0
    restarts: int = 0
    last_error: str | None = None


async def status_report(supervisor: PlatformSupervisor) -> dict[str, Any]:
    """Return the JSON output of `moldau status`."""
    is_live = supervisor.is_live
    graph = await supervisor.sample() if is_live else PipelineGraph()
    nodes = {node.id: node for node in graph.nodes}
    is_cluster_down = any(problem.startswith(CLUSTER_UNREADABLE) for problem in graph.problems)
    rows: list[PartSummary] = []
    for part in list(supervisor.parts.values()):
        row = _process_summary(part)
        if part.spec.kind is PartKind.CONNECT:
            connectors = (node for node in graph.nodes if node.kind in (NodeKind.SOURCE, NodeKind.SINK))
            rows += [row, *(_with_node(PartSummary(f"connectors.{n.name}", n.state), n) for n in connectors)]
            if is_live and part.state is PartState.RUNNING and not graph.problems:
                declared = {f"connectors.{name}" for name in (*part.checked.sources, *part.checked.sinks)}
                rows += [PartSummary(name, "deleted") for name in sorted(declared - {row.part for row in rows})]
            continue
        is_probed = part.spec.kind in (PartKind.REGISTRY, PartKind.CONSOLE) and part.state is PartState.RUNNING
        if is_probed and await asyncio.to_thread(_hangs, part.spec.url):
            row = replace(row, state=NodeState.UNREACHABLE)
        if is_cluster_down and part.spec.kind is PartKind.BROKER and part.state is PartState.RUNNING:
            row = replace(row, state=NodeState.UNREACHABLE)
        for name in nodes.keys() & supervisor.own_nodes(part):
            row = _with_node(row, nodes[name])
        if is_live and part.spec.kind is PartKind.SUBSCRIPTIONS and part.state is PartState.RUNNING:
            row = await asyncio.to_thread(_with_subscription_report, row, supervisor.platform.connection.settings)
        rows.append(row)
    problems = list(graph.problems)
    if supervisor.rejected_change:
        problems.append(f"the last change is not applied: {supervisor.rejected_change}")
    return {
        "ready": is_live and not graph.problems and all(row.state in _HEALTHY for row in rows),
        "bootstrap": supervisor.platform.connection.bootstrap,
        "logs": str(supervisor.state.logs),
        "parts": [asdict(row) for row in rows],
        "problems": problems,
    }


def _hangs(url: str) -> bool:
    """A working server closes a connection that ends without a request. This needs neither TLS nor a login."""
    try:
        with socket.create_connection(split_address(url), _PROBE_S) as probe:
            probe.shutdown(socket.SHUT_WR)
            probe.recv(1)
    except OSError as error:
        return isinstance(error, TimeoutError)
    return False


def _process_summary(part: SupervisedPart) -> PartSummary:
    # A worker waits for its connectors, which have rows of their own.
    is_starting = part.state is PartState.RUNNING and part.waits_for and part.spec.kind is not PartKind.CONNECT
    state = PartState.STARTING if is_starting else part.state
    error = part.waits_for if is_starting and part.waits_for != STARTING else part.error
    return PartSummary(part.spec.name, state, part.spec.url or None, restarts=part.restarts, last_error=error or None)


def _with_node(row: PartSummary, node: PipelineNode) -> PartSummary:
    return replace(
        row,
        state=node.state if row.state == PartState.RUNNING else row.state,
        records=node.records,
        lag=node.lag,
        lag_is_exact=node.is_lag_exact,
        errors=node.error_count,
        last_error=node.errors[0].message if node.errors else row.last_error,
    )


def _with_subscription_report(row: PartSummary, settings: Mapping[str, str]) -> PartSummary:
    """The pipeline graph knows a subscription only as a consumer group."""
    from moldau.client.pipeline.monitor import TIMEOUT_S
    from moldau.client.pipeline.parts import PartClient
    from moldau.client.pipeline.reports import STATUS_PATH

    try:
        report = PartClient(row.address or "", settings, TIMEOUT_S).get(STATUS_PATH)
    except MoldauError as error:
        return replace(row, state=NodeState.UNREACHABLE, last_error=str(error))
    last_error = report["errors"][0]["message"] if report["errors"] else row.last_error
    counts = {"records": report["events"], "errors": report["failures"]}
    return replace(row, state=report["state"], last_error=last_error, **counts)
