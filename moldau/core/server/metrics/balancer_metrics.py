"""Exports the balancer's metrics, which have values only on the active controller.

They are computed from the balancer's moves, without scanning all partitions.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import get_args

from moldau.core.base.prometheus import Metric
from moldau.core.placement.status import BalancerState
from moldau.core.server.metrics import definitions as names
from moldau.core.services.balancer.balancer import Balancer, Findings
from moldau.core.services.balancer.moves import bytes_left
from moldau.core.services.balancer.report import current_state


def pieces(balancer: Balancer) -> Iterator[str]:
    """Yield the balancer's metrics as Prometheus text."""
    for metric, samples in _samples(balancer).items():
        lines = (metric.line(value, *[label] * len(metric.labels)) for label, value in samples.items())
        yield metric.head() + ("".join(lines) if balancer.is_active else "")


def _samples(balancer: Balancer) -> dict[Metric, dict[str, int]]:
    """Return each balancer metric's values by label. A metric without labels uses the key ""."""
    moves = balancer.moves
    state = current_state(balancer)
    # A disabled balancer plans only when its status is requested, so its plan may be stale.
    is_on = balancer.config.enabled
    findings = balancer.findings if is_on and balancer.findings else Findings()
    planned = moves.planned if is_on else ()
    planned_bytes = sum(move.copied_bytes for move in planned) + sum(findings.result.omitted_bytes.values())
    return {
        names.BALANCER_STATE: {name: int(name == state) for name in get_args(BalancerState)},
        names.BALANCER_RUNNING: {"": len(moves.running)},
        names.BALANCER_PLANNED: {"": len(planned) + findings.result.omitted},
        names.BALANCER_STALLED: {"": len(moves.stalled())},
        names.BALANCER_BYTES_LEFT: {"": _running_bytes(balancer) + planned_bytes},
        names.BALANCER_ENDED: {"done": moves.counters["done"], "cancelled": moves.counters["cancelled"]},
        names.BALANCER_PROBLEMS: {"": len(findings.problems)},
        names.BALANCER_MAINTENANCE: {"": len(balancer.config.maintenance_nodes)},
    }


def _running_bytes(balancer: Balancer) -> int:
    """Return the bytes that the running moves still have to copy."""
    image = balancer.controller.latest
    sizes = balancer.moves.sizes()
    return sum(
        sum(bytes_left(state, sizes.get((image.topics_by_name[topic].id, index), {})).values())
        for topic, index in balancer.moves.running
        if (state := image.partition(topic, index)) is not None
    )
