"""What becomes of a running move when a broker is gone."""

from types import SimpleNamespace

import pytest

from moldau.core.placement.config import BalancerConfig
from moldau.core.placement.model import BrokerState, Goal, PartitionMove
from moldau.core.protocol.stored.metadata import MoveDetails, PartitionChangeRecord
from moldau.core.services.balancer.moves import STALL_MS, Moves
from tests.support.metadata.images import replayed
from tests.support.metadata.moves import cluster, moved


@pytest.mark.parametrize(
    ("in_sync", "state", "targets"),
    [
        ([1], BrokerState.DOWN, []),
        ([1], BrokerState.GONE, [None]),
        ([1, 2], BrokerState.GONE, [[2, 1]]),
    ],
)
def test_a_move_to_a_gone_broker_ends_and_keeps_its_replicas_that_are_in_sync(in_sync, state, targets):
    image = moved(cluster(t=[[1]]), [2, 3], MoveDetails(6, "why"))
    image = replayed(image, [PartitionChangeRecord(0, image.topics_by_name["t"].id, isr=in_sync)])
    requested = []
    moves = Moves(SimpleNamespace(latest=image, reassign=lambda targets, **_: requested.extend(targets)), clock=None)
    moves.adopt(image)
    moves.cancel_hopeless(dict.fromkeys(image.brokers, BrokerState.ACTIVE) | {3: state})
    assert [target.replicas for target in requested] == targets


@pytest.mark.parametrize(("goal", "is_cancelled"), [(Goal.BYTES, True), (Goal.RACKS, True), (Goal.EVACUATION, False)])
def test_healing_cancels_the_moves_for_balance_that_hold_its_slots(goal, is_cancelled):
    image = moved(cluster(t=[[1]], lost=[[1, 3]]), [2], MoveDetails(goal, "why"))
    requested = []
    moves = Moves(SimpleNamespace(latest=image, reassign=lambda targets, **_: requested.extend(targets)), clock=None)
    moves.adopt(image)
    moves.planned.append(
        PartitionMove(
            topic="lost", partition=0, before=(1, 3), after=(1, 2), goal=Goal.EVACUATION, reason="broker 3 is gone"
        )
    )
    moves.start(BalancerConfig(moves_max=1))
    assert [(target.topic, target.replicas) for target in requested] == [("t", None)] * is_cancelled


@pytest.mark.parametrize("limits", [BalancerConfig(moves_max=1), BalancerConfig(broker_moves_max=1)])
@pytest.mark.parametrize("running", [Goal.FACTOR, Goal.DISK])
@pytest.mark.parametrize(("planned", "started"), [(Goal.EVACUATION, [("other", 0, [1, 2])]), (Goal.FACTOR, [])])
def test_only_healing_has_its_own_slots_beside_moves_for_disks_and_internal_topics(limits, running, planned, started):
    image = moved(cluster(t=[[1]], other=[[1, 3], [1, 3]]), [2], MoveDetails(running, "why"))
    requested = []
    moves = Moves(SimpleNamespace(latest=image, reassign=lambda targets, **_: requested.extend(targets)), clock=None)
    moves.adopt(image)
    moves.planned.extend(
        PartitionMove(topic="other", partition=index, before=(1, 3), after=(1, 2), goal=planned, reason="why")
        for index in range(2)
    )
    moves.start(limits)
    assert [(topic, index, list(replicas)) for topic, index, replicas, _ in requested] == started


@pytest.mark.parametrize(("copied", "is_stalled"), [([900, 10, 20], False), ([900, 10, 10], True), ([900] * 3, True)])
def test_a_copy_that_has_started_again_makes_progress(copied, is_stalled):
    image = moved(cluster(t=[[1]]), [2], MoveDetails(Goal.BYTES, "why"))
    clock = SimpleNamespace()
    moves = Moves(SimpleNamespace(latest=image), clock)
    moves.adopt(image)
    for step, size in enumerate(copied):
        clock.monotonic_ms = lambda step=step: step * STALL_MS
        moves.sizes = lambda size=size: {(image.topics_by_name["t"].id, 0): {1: 1000, 2: size}}
        stalled = moves.stalled()
    assert stalled == [("t", 0)] * is_stalled
