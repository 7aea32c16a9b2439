"""Elections, broker settings, features and throttled reassignments by `moldau` commands, on both kinds of cluster."""

from __future__ import annotations

import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.client.config import Connection
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.reassignment.reassignments import encode_plan, list_reassignments
from moldau.client.reassignment.throttle import FOLLOWERS, LEADERS, rates, replica_lists
from moldau.core.protocol.messages.describe_log_dirs import DescribeLogDirsRequest, DescribeLogDirsResponse
from tests.support import requirements
from tests.support.brokers.cluster import KafkaCluster, Nodes
from tests.support.brokers.threaded_broker import ThreadedCluster
from tests.support.cli.commands import Commands
from tests.support.waiting import wait_until

SETTINGS = {"auto.leader.rebalance.enable": "false", "replica.fetch.max.bytes": "50000"}


@pytest.fixture(
    params=[
        pytest.param("moldau", marks=pytest.mark.slow),
        pytest.param("kafka", marks=[pytest.mark.external, pytest.mark.prove]),
    ],
)
def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Nodes[Any]]:
    if request.param == "kafka":
        requirements.need_peer()
    kind = KafkaCluster if request.param == "kafka" else ThreadedCluster
    nodes: Nodes[Any] = kind(tmp_path, SETTINGS)
    try:
        nodes.start()
        yield nodes
    finally:
        for node in nodes.running.values():
            node.kill()


@pytest.fixture
def moldau(cluster: Nodes[Any], capsys: pytest.CaptureFixture[str]) -> Commands:
    commands = Commands(cluster.nodes[1].bootstrap, capsys)
    wait_until(lambda: len(commands.json("cluster brokers")) == 3, "all brokers are known")
    return commands


def create(moldau: Commands, topic: str, *replicas: int, records: int = 0) -> None:
    admin = AdminClient({"bootstrap.servers": moldau.bootstrap})
    admin.create_topics([NewTopic(topic, 1, replica_assignment=[list(replicas)])])[topic].result(60)
    wait_until(lambda: topic in admin.list_topics(timeout=30).topics, "the topic is known")
    producer = Producer({"bootstrap.servers": moldau.bootstrap, "batch.num.messages": 1, "enable.idempotence": False})
    for _ in range(records):
        producer.produce(topic, os.urandom(50_000))
    assert producer.flush(60) == 0


def plan(directory: Path, topic: str, *replicas: int) -> Path:
    path = directory / "plan.json"
    path.write_text(encode_plan({(topic, 0): replicas}))
    return path


def throttle(moldau: Commands) -> tuple[object, set[int]]:
    with BrokerPool(Connection.build(moldau.bootstrap, "")) as brokers:
        return replica_lists(brokers), rates(brokers)


def test_operator_commands_change_settings_move_replicas_and_elect_leaders(
    cluster: Nodes[Any], moldau: Commands, tmp_path: Path
) -> None:
    """One test, because the steps share a cluster and the last one stops its nodes."""
    check_broker_settings(moldau)
    check_features(moldau)
    check_a_throttle_is_removed_when_its_move_is_cancelled(moldau, tmp_path)
    check_a_move_finishes_at_a_higher_rate_and_its_throttle_is_removed(cluster, moldau, tmp_path)
    check_a_rejected_plan_leaves_no_throttle(moldau, tmp_path)
    check_a_preferred_election(cluster, moldau, tmp_path)
    check_an_unclean_election_and_then_no_quorum(cluster, moldau, tmp_path)


def check_broker_settings(moldau: Commands) -> None:
    def dynamic(which: str) -> list[str]:
        return [row["value"] for row in moldau.json(f"cluster config {which}") if row["name"] == "log.retention.ms"]

    moldau("cluster alter 2 --set log.retention.ms=7000000 --dry-run")
    assert dynamic("2") == []
    moldau("cluster alter 2 --set log.retention.ms=8000000")
    assert "broker 2 keeps its own" in moldau("cluster alter --default --set log.retention.ms=9000000")
    assert (dynamic("--default"), dynamic("1"), dynamic("2")) == (["9000000"], ["9000000"], ["8000000"])
    moldau("cluster alter --default --reset log.retention.ms")
    moldau("cluster alter 2 --reset log.retention.ms")
    assert dynamic("--default") == dynamic("2") == []
    assert "node.id" in moldau("cluster alter 1 --set node.id=7", Exit.USAGE)
    assert "log.retention.ms" in moldau("cluster alter --default --set log.retention.ms=soon", Exit.USAGE)


def check_features(moldau: Commands) -> None:
    def level() -> int:
        return int(next(row["level"] for row in moldau.json("cluster features") if row["name"] == "group.version"))

    moldau("cluster downgrade --feature group.version=0 --dry-run")
    assert level() == 1
    moldau("cluster downgrade --feature group.version=0")
    assert level() == 0
    assert "Invalid update version 9" in moldau("cluster upgrade --feature group.version=9", Exit.ERROR)
    moldau("cluster upgrade --feature group.version=1")
    assert level() == 1


def check_a_throttle_is_removed_when_its_move_is_cancelled(moldau: Commands, tmp_path: Path) -> None:
    create(moldau, "cancelled", 1, records=20)
    moldau(f"reassign apply {plan(tmp_path, 'cancelled', 2)} --throttle 10 --no-wait --yes")
    lists = {("cancelled", LEADERS): {"0:1"}, ("cancelled", FOLLOWERS): {"0:2"}}
    wait_until(lambda: throttle(moldau) == (lists, {10}), "the throttle is set")
    assert "1 partitions are throttled to 10 bytes/s" in moldau("reassign status")
    assert "1 cancelled" in moldau("reassign cancel")
    wait_until(lambda: throttle(moldau) == ({}, set()), "the throttle is removed")


def check_a_move_finishes_at_a_higher_rate_and_its_throttle_is_removed(
    cluster: Nodes[Any], moldau: Commands, tmp_path: Path
) -> None:
    create(moldau, "raised", 1, records=20)
    connection = Connection.build(moldau.bootstrap, "")

    def copied() -> bool:
        with BrokerPool(connection) as brokers:
            response = brokers.node(3).ask(DescribeLogDirsRequest(topics=None), DescribeLogDirsResponse)
        topics = [topic for result in response.results for topic in result.topics if topic.name == "raised"]
        return any(part.partition_size for topic in topics for part in topic.partitions)

    with ThreadPoolExecutor(1) as pool:
        line = ["reassign", "apply", str(plan(tmp_path, "raised", 3)), "--throttle", "10", "-y", "-b", moldau.bootstrap]
        applying = pool.submit(run, line)
        try:
            if isinstance(cluster, KafkaCluster):  # which may copy nothing at all at this rate
                wait_until(lambda: bool(list_reassignments(connection)), "the move has started")
            else:
                wait_until(copied, "the first batch is copied")
            assert list_reassignments(connection)
            moldau("reassign throttle 100MB")
            assert applying.result(60) == Exit.OK
        finally:
            if not applying.done():
                moldau("reassign cancel")
    wait_until(lambda: throttle(moldau) == ({}, set()), "the throttle is removed")


def check_a_rejected_plan_leaves_no_throttle(moldau: Commands, tmp_path: Path) -> None:
    create(moldau, "rejected", 1)
    moldau(f"reassign apply {plan(tmp_path, 'rejected', 99)} --throttle 1MB --yes", Exit.ERROR)
    wait_until(lambda: throttle(moldau) == ({}, set()), "the throttle is removed")


def check_a_preferred_election(cluster: Nodes[Any], moldau: Commands, tmp_path: Path) -> None:
    create(moldau, "preferred", 1, 2)
    moldau(f"reassign apply {plan(tmp_path, 'preferred', 2, 1)} --wait --yes")
    wait_until(lambda: cluster.partition("preferred").replica_nodes == [2, 1], "the order has changed")
    assert [row["result"] for row in moldau.json("cluster elect --topic preferred --dry-run")] == ["needed"]
    row = {"topic": "preferred", "partition": 0, "leader": 1, "new_leader": 2, "result": "elected"}
    assert moldau.json("cluster elect --topic preferred") == [row]
    assert "no election is needed" in moldau("cluster elect --topic preferred --partition 0")


def check_an_unclean_election_and_then_no_quorum(cluster: Nodes[Any], moldau: Commands, tmp_path: Path) -> None:
    create(moldau, "unclean", 3, records=20)
    create(moldau, "lost", 3)
    # The throttle keeps the replica on broker 2 out of sync.
    moldau(f"reassign apply {plan(tmp_path, 'unclean', 3, 2)} --throttle 10 --no-wait --yes")
    cluster.nodes[3].stop()
    wait_until(lambda: cluster.partition("unclean").leader_id < 0, "there is no leader")
    assert "the election failed for unclean-0" in moldau("cluster elect --topic unclean", Exit.ERROR)
    assert "lost permanently" in moldau("cluster elect --unclean", Exit.USAGE)
    assert cluster.partition("unclean").leader_id < 0
    rows = {row["topic"]: row for row in moldau.json("cluster elect --unclean --yes", Exit.ERROR)}
    assert (rows["unclean"]["leader"], rows["unclean"]["new_leader"]) == (None, 2)
    assert rows["lost"]["result"] == "no replica is running"

    cluster.nodes[2].kill()
    wait_until(lambda: _lacks_quorum(moldau), "the controller has resigned")
    assert "advertised.listeners" not in moldau.err


def _lacks_quorum(moldau: Commands) -> bool:
    try:
        moldau("cluster quorum --timeout 1", Exit.TIMEOUT)
    except AssertionError:
        return False
    return "no quorum" in moldau.err
