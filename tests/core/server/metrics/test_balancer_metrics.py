"""The balancer's metrics for given metadata, plans and reports."""

import pytest

from moldau.core.placement.config import BalancerConfig
from moldau.core.placement.model import Goal, PartitionMove
from moldau.core.protocol.stored.metadata import MoveDetails
from moldau.core.server.metrics.balancer_metrics import pieces
from moldau.core.services.balancer.balancer import Findings
from moldau.core.services.balancer.moves import STALL_MS
from moldau.core.services.balancer.plan_job import PlanResult
from tests.support.deploy.metrics_scrape import Samples
from tests.support.metadata.moves import balancer_of, cluster, moved


@pytest.fixture
def balancer():
    """Return a balancer with 300 bytes left in a running move, 40 in a planned one and 5 in two omitted ones."""
    image = moved(cluster(t=[[1], [1]]), [2], MoveDetails(Goal.BYTES, "why"))
    balancer = balancer_of(image)
    balancer.is_active = True
    balancer.moves.adopt(image)
    balancer.moves.sizes = lambda: {(image.topics_by_name["t"].id, 0): {1: 500, 2: 200}}
    balancer.moves.planned.append(PartitionMove("t", 1, (1,), (3,), Goal.BYTES, "why", size=40))
    balancer.findings = Findings(PlanResult(omitted=2, omitted_bytes={3: 5}), problems=("a disk is full",))
    return balancer


def page(balancer):
    return Samples("".join(pieces(balancer)))


def gauges(balancer, *names):
    return [page(balancer).get(f"moldau_balancer_{name}") for name in names]


def states(balancer):
    samples = page(balancer)
    labels = samples.labels_of("moldau_balancer_state")
    return [each["state"] for each in labels if samples.get("moldau_balancer_state", **each)]


def test_running_planned_and_omitted_moves_are_counted(balancer):
    assert states(balancer) == ["moving"]
    assert gauges(balancer, "running_moves", "planned_moves", "remaining_bytes", "problems") == [1, 3, 345, 1]


def test_a_disabled_balancer_shows_only_the_moves_that_still_run(balancer):
    balancer.config = BalancerConfig(enabled=False)
    assert states(balancer) == ["off"]
    assert gauges(balancer, "running_moves", "planned_moves", "remaining_bytes", "problems") == [1, 0, 300, 0]


def test_a_move_without_progress_is_stalled_in_a_pause_for_maintenance(balancer):
    assert gauges(balancer, "stalled_moves", "maintenance_nodes") == [0, 0]
    balancer.config = BalancerConfig(enabled=True, maintenance_nodes=("2", "3"))
    balancer.findings = Findings(pause="two nodes are in maintenance")
    balancer._env.clock.monotonic_ms = lambda: STALL_MS
    assert states(balancer) == ["paused"]
    assert gauges(balancer, "stalled_moves", "maintenance_nodes") == [1, 2]


def test_a_cancelled_move_is_counted_by_its_outcome(balancer):
    balancer.controller.latest = moved(balancer.controller.latest, None)
    balancer.controller.membership.rebalance_leaders_soon = lambda: None
    balancer.moves.follow()
    ended = [page(balancer).get("moldau_balancer_moves_total", outcome=outcome) for outcome in ("done", "cancelled")]
    assert ended == [0, 1]


def test_only_the_active_controller_has_values(balancer):
    balancer.is_active = False
    assert page(balancer).values == {}
