"""Tiered storage on three nodes."""

import pytest

from moldau.client.config import Connection
from moldau.client.reassignment.reassignments import list_reassignments, reassign
from tests.support.brokers.cluster import Cluster, segments
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic
from tests.support.workloads.tiered_topic import TIERED, TieredTopic, tiered_settings

pytestmark = pytest.mark.prove  # test_tiered_simulation.py starts replicas from the bucket too


def test_a_new_replica_copies_only_the_local_part_and_then_leads(tmp_path):
    with Cluster(tmp_path, tiered_settings(tmp_path / "archive")) as cluster:
        make_topic(cluster.bootstrap, "logs", configs={**TIERED, "local.retention.bytes": "9000"}, replicas=[(1, 2)])
        topic = TieredTopic(cluster.bootstrap)
        connection = Connection.build(cluster.bootstrap, "", timeout_s=60)
        early, late = (topic.producer(**{"enable.idempotence": True}) for _ in range(2))
        topic.write(range(100), early)
        topic.write(range(100, 600), late)
        topic.wait_remote(400)
        wait_until(lambda: int(segments(cluster.nodes[2], "logs")[0].stem) >= 400, "the follower deletes its copies")
        reassign(connection, {("logs", 0): (3,)})
        wait_until(lambda: not list_reassignments(connection), "it has moved")
        third = cluster.nodes[3]
        assert "after its remote records" in third.log_tail(200)
        assert list(third.data_dir.glob("logs-0/*.snapshot"))
        third.kill()
        third.start()
        topic.write(range(600, 900), early)
        topic.wait_remote(700)
        assert topic.read() == list(range(900))
        assert "ERROR" not in third.log_tail(200)
