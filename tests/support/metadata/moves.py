"""Metadata of small clusters whose partitions move."""

from types import SimpleNamespace

from moldau.core.metadata.partitions.partition_reassignment import ReassignmentTarget, decide_reassignments
from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.placement.config import BalancerConfig
from moldau.core.protocol.messages.broker_heartbeat import BrokerLoadReport
from moldau.core.services.balancer.balancer import Balancer
from tests.support.metadata.images import created, replayed, with_brokers

STARTED_MS = 1000


def cluster(brokers=3, **topics):
    """Each topic is given by the replicas of its partitions."""
    wanted = [NewTopic(name, assignments=list(enumerate(replicas))) for name, replicas in topics.items()]
    return created(with_brokers(range(1, brokers + 1)), *wanted)[0]


def moved(image, replicas, details=None):
    """After a reassignment of t-0 has begun; with None, after its cancellation."""
    decision = decide_reassignments(image, [ReassignmentTarget("t", 0, replicas, details)], wall_ms=STARTED_MS)
    assert decision.answer == [None]
    return replayed(image, decision.records)


def balancer_of(image, unreported=()):
    """Return an enabled balancer on the active controller. All brokers but the `unreported` ones are empty."""
    loads = SimpleNamespace(of=lambda broker: None if broker.id in unreported else BrokerLoadReport())
    controller = SimpleNamespace(
        latest=image, writer=SimpleNamespace(active=True), membership=SimpleNamespace(loads=loads)
    )
    env = SimpleNamespace(clock=SimpleNamespace(monotonic_ms=lambda: 0))
    return Balancer(env, controller, lambda: BalancerConfig(enabled=True))
