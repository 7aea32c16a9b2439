"""A share group whose partition leader and coordinators move between Moldau and Apache Kafka, or change release."""

from contextlib import ExitStack, closing

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.core.base.errors import ErrorCode
from moldau.core.coordinators.share.in_flight import ACCEPT, REJECT, RELEASE
from moldau.core.metadata.configs import dead_letters
from moldau.core.metadata.topics.topic_names import CONSUMER_OFFSETS
from moldau.core.protocol.messages.share_group_describe import ShareGroupDescribeRequest
from tests.support import requirements
from tests.support.brokers.cluster import CLUSTER_ID, SHARED_FEATURES, Cluster, Nodes
from tests.support.brokers.earlier_releases import source_of
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.share_cluster import PATIENCE_S, ROLES, SETTINGS, ask, configure, lags, move_leader
from tests.support.brokers.threaded_broker import ThreadedBroker
from tests.support.peer import ApacheKafka
from tests.support.scale import only_in_prove
from tests.support.waiting import wait_until
from tests.support.wire import batches
from tests.support.wire.connection import Wire
from tests.support.wire.share_member import ShareMember
from tests.support.wire.simple_requests import fetch_one, produce, wait_for_topic
from tests.support.wire.topic_admin import make_topic
from tests.support.workloads.share_workers import ACCEPTING, DELIVERED, GROUP, TOPIC, Workers

pytestmark = pytest.mark.slow

MOLDAU = 1
KAFKA = 2
WITHOUT_SHARE_GROUPS = "bfc23334"
MOVES = (0, 1, 0, 2, 0, 1, 0, 2)  # the role that changes sides: a cycle through all eight placements
EARLIEST = {"share.auto.offset.reset": "earliest"}


def mixed_cluster(directory, controller):
    requirements.need_peer()
    ours = MoldauBroker(directory / "moldau", {"moldau.cluster.id": CLUSTER_ID})
    kafka = ApacheKafka(directory / "kafka")
    kafka.cluster_id = CLUSTER_ID
    kafka.features = SHARED_FEATURES
    cluster = Nodes({MOLDAU: ours, KAFKA: kafka})
    for id, node in cluster.nodes.items():
        node.configs |= {
            **SETTINGS,
            "node.id": str(id),
            "process.roles": "broker,controller" if id == controller else "broker",
            "controller.listener.names": "CONTROLLER",
            "controller.quorum.voters": f"{controller}@{kafka.controller_address}",
            "offsets.topic.replication.factor": "2",
            "share.coordinator.state.topic.replication.factor": "2",
            "group.share.delivery.count.limit": "10",
        }
    if controller == MOLDAU:
        ours.more_listeners.append(f"CONTROLLER://{kafka.controller_address}")
        kafka.configs["listeners"] = f"PLAINTEXT://{kafka.bootstrap}"
    return cluster


def connect(node):
    return Wire(node.host, node.port)


def send(cluster, jobs):
    with connect(cluster.leader(TOPIC)) as wire:
        topic = wait_for_topic(wire, TOPIC)
        batch = batches.build([b"%d" % job for job in jobs])
        wait_until(lambda: produce(wire, topic, batch).error_code == 0, "the leader takes records")
    return topic


def work_off(cluster, jobs):
    send(cluster, jobs)
    wait_until(lambda: lags(cluster) == {0: 0}, "the jobs are finished", timeout_s=PATIENCE_S)


def members(cluster):
    (group,) = ask(cluster.leader(CONSUMER_OFFSETS), ShareGroupDescribeRequest([GROUP])).groups
    return {member.member_id for member in group.members}


def high_watermark(node, topic):
    with connect(node) as wire:
        return fetch_one(wire, wait_for_topic(wire, topic)).high_watermark


def wait_until_kafka_has_the_high_watermark(cluster, topic):
    """Avoid a race in the coordinators of Apache Kafka 4.3.1, before one of their topics moves there.

    A follower learns the high watermark one fetch late. If it becomes leader before that, its coordinator loads the
    old value, and only then starts to listen for changes (CoordinatorRuntime.transitionTo). It misses a rise in
    between, so its last records never count as committed. Reads wait for them and time out, until the next write.
    """
    wait_until(
        lambda: high_watermark(cluster.nodes[KAFKA], topic) == high_watermark(cluster.nodes[MOLDAU], topic) >= 0,
        f"Kafka has the high watermark of {topic}",
    )


def placements(cluster):
    """Yield after each move."""
    leaders = {role: cluster.partition(role).leader_id for role in ROLES}
    for role in (ROLES[index] for index in MOVES):
        leaders[role] = MOLDAU + KAFKA - leaders[role]
        if role != TOPIC and leaders[role] == KAFKA:
            wait_until_kafka_has_the_high_watermark(cluster, role)
        move_leader(cluster, role, leaders[role])
        wait_until(lambda: lags(cluster), "both coordinators have loaded", timeout_s=PATIENCE_S)
        yield leaders


def acquire(member, count):
    """Return the delivery counts of at least `count` records, by offset."""
    deliveries = {}

    def has_all():
        for first, last, delivery in member.fetch(wait_ms=100):
            deliveries.update(dict.fromkeys(range(first, last + 1), delivery))
        return len(deliveries) >= count

    wait_until(has_all, f"{count} records are acquired")
    return deliveries


def check_unfinished_records_move(cluster, offset):
    """Before each move, a released record is left ahead of finished ones. Only that one may come again."""
    released = {}
    with ExitStack() as wires:
        for leaders in placements(cluster):
            topic = send(cluster, range(3))
            member = ShareMember(wires.enter_context(connect(cluster.leader(TOPIC))), GROUP, topic)
            expected = released | dict.fromkeys(range(offset, offset + 3), 1)
            assert acquire(member, len(expected)) == expected, leaders
            for old in released:
                assert member.acknowledge(old, old, ACCEPT) == 0, leaders
            assert member.acknowledge(offset, offset + 2, RELEASE, ACCEPT, REJECT) == 0, leaders
            released = {offset: 2}
            offset = offset + 3


@pytest.mark.external
@pytest.mark.timeout(600)
@pytest.mark.parametrize("controller", [MOLDAU, *only_in_prove(KAFKA)])
def test_the_leader_and_both_coordinators_move_between_kafka_and_moldau(tmp_path, controller):
    with mixed_cluster(tmp_path, controller) as cluster:
        make_topic(cluster.bootstrap, TOPIC, replicas=[(MOLDAU, KAFKA)])
        configure(cluster, EARLIEST)
        with pytest.raises(AssertionError, match=r"needs Moldau on every node|Unknown group config"):
            configure(cluster, {dead_letters.TOPIC: "dlq.jobs"})
        with closing(Workers(cluster.bootstrap, tmp_path / "journal", 1)) as workers:
            jobs = range(10)
            send(cluster, jobs)
            wait_until(lambda: workers.history().jobs[ACCEPTING], "the worker has jobs", timeout_s=PATIENCE_S)
            joined = members(cluster)
            for _ in placements(cluster):
                jobs = range(jobs.stop, jobs.stop + 10)
                work_off(cluster, jobs)
                assert members(cluster) == joined
            history = workers.history()
        assert (history.jobs[DELIVERED], history.repeated) == (set(range(jobs.stop)), set())
        check_unfinished_records_move(cluster, jobs.stop)
        cluster.nodes[KAFKA].kill()
        cluster.nodes[MOLDAU].kill()


@pytest.mark.external
@pytest.mark.parametrize("nodes", [1, *only_in_prove(3)])
@pytest.mark.old_defaults
def test_an_earlier_release_gets_share_groups_once_all_nodes_are_upgraded(tmp_path, nodes):
    def restart(id, node):
        assert cluster.nodes[id].stop() == 0
        cluster.nodes[id] = node
        node.start()
        cluster.wait_in_sync(TOPIC)

    def set_level(command, level):
        return run(["cluster", command, "--feature", f"share.version={level}", "-b", cluster.bootstrap]) == Exit.OK

    cluster = Cluster(tmp_path, SETTINGS, nodes=nodes)
    earlier = source_of(WITHOUT_SHARE_GROUPS, tmp_path)
    old = dict(cluster.nodes)
    for node in old.values():
        node.source = earlier
    with cluster:
        make_topic(cluster.bootstrap, TOPIC, replicas=[list(cluster.nodes)])
        configure(cluster, EARLIEST)
        send(cluster, range(10))
        for id, node in old.items():
            assert not set_level("upgrade", 1)
            restart(id, ThreadedBroker.like(node))
        assert ask(node, ShareGroupDescribeRequest([GROUP])).groups[0].error_code == ErrorCode.UNSUPPORTED_VERSION
        wait_until(lambda: set_level("upgrade", 1), "every controller has registered again")
        with closing(Workers(cluster.bootstrap, tmp_path / "journal", 1)) as workers:
            wait_until(lambda: workers.history().jobs[DELIVERED] == set(range(10)), "the worker has the old records")
        assert set_level("downgrade", 0)
        for id, node in old.items():
            restart(id, node)
        # The earlier release loads __consumer_offsets despite the share group's records.
        assert run(["group", "list", "-b", cluster.bootstrap]) == Exit.OK
