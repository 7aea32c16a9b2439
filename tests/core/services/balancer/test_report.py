"""What the balancer's status says for given metadata and reports."""

from moldau.core.placement.config import BalancerConfig
from moldau.core.placement.model import Goal, PartitionMove
from moldau.core.protocol.stored.metadata import MoveDetails, PartitionChangeRecord
from moldau.core.services.balancer.balancer import REPORT_WAIT_MS, Findings
from moldau.core.services.balancer.report import balancer_status
from tests.support.metadata.images import replayed
from tests.support.metadata.moves import balancer_of, cluster, moved


def test_partitions_that_their_preferred_replica_could_lead_are_counted():
    image = cluster(t=[[1, 2]] * 4)
    topic_id = image.topics_by_name["t"].id
    changes = [PartitionChangeRecord(n, topic_id, leader=2, isr=isr) for n, isr in enumerate(([1, 2], [1, 2], [2]))]
    balancer = balancer_of(replayed(image, changes))
    balancer.findings = Findings()
    summary = balancer_status(balancer).summary
    assert summary.startswith("2 partitions are not led by their preferred replica. `moldau cluster elect`")


def test_the_size_of_an_operators_running_move_is_that_of_its_source():
    image = moved(cluster(t=[[1]]), [2])
    balancer = balancer_of(image)
    balancer.moves.sizes = lambda: {(image.topics_by_name["t"].id, 0): {1: 500, 2: 200}}
    (move,) = balancer_status(balancer).running
    assert (move.bytes, move.bytes_left) == (500, 300)


def test_running_planned_and_past_moves_are_listed_with_the_bytes_left():
    image = moved(cluster(t=[[1], [1]]), [2], MoveDetails(Goal.BYTES, "why", size=3000))
    balancer = balancer_of(image)
    balancer.config = BalancerConfig(enabled=True, throttle_bytes_per_second=1000)
    balancer.findings = Findings()
    balancer.moves.adopt(image)
    balancer.moves.planned.append(PartitionMove("t", 1, (1,), (3,), Goal.BYTES, "why", size=2000))
    status = balancer_status(balancer)
    assert status.summary.startswith("1 move running and 1 planned")
    assert [(move.partition, move.bytes_left) for move in status.running + status.planned] == [(0, 3000), (1, 2000)]
    assert (status.bytes_left, status.seconds_left) == (5000, 5)  # Both moves have the same source.

    balancer.controller.latest = moved(image, None)
    balancer.moves.running.clear()
    balancer.config = BalancerConfig(enabled=False)
    status = balancer_status(balancer)
    assert status.summary.startswith("it would move 1 partition")
    assert [(move.partition, move.state) for move in status.past] == [(0, "cancelled")]


def test_it_pauses_for_a_broker_without_load_although_other_brokers_come_and_go():
    balancer = balancer_of(cluster(3), unreported={3})
    balancer.tick(0)
    assert balancer_status(balancer).state == "planning"
    balancer.controller.latest = cluster(4)
    balancer._env.clock.monotonic_ms = lambda: REPORT_WAIT_MS
    balancer.tick(REPORT_WAIT_MS)
    assert balancer_status(balancer).state == "paused"
