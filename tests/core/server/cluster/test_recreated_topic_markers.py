"""A transaction ends in a recreated topic, even if the metadata of other brokers still has the deleted one."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

from moldau.core.coordinators.transaction.config import TRANSACTIONS_TOPIC
from moldau.core.metadata.partitions.partition_reassignment import ReassignmentTarget
from moldau.core.protocol.batch import RecordBatch
from moldau.core.protocol.messages.create_topics import CreatableReplicaAssignment, CreatableTopic, CreateTopicsRequest
from moldau.core.protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicState
from tests.support.virtual_cluster.calm_cluster import CalmCluster
from tests.support.virtual_cluster.clients import TIMEOUT_MS, TOPIC
from tests.support.virtual_cluster.cluster_simulation import COMMIT_KEY

LAG_MS = 800  # of simulated time: enough for a whole transaction


class LaggingCluster(CalmCluster):
    """`new_leader` is the active controller and never lags. `coordinator` has the producer's transactional id."""

    def __init__(self) -> None:
        super().__init__()
        self.new_leader = self.world.controller().broker_id
        self.coordinator, self.third = (id for id in self.world.machines if id != self.new_leader)
        self.producer = None
        while self.producer is None:
            self.producer = self.do(self.client._begin("pay"))
        self.lead(TRANSACTIONS_TOPIC, self.coordinator, self.new_leader)
        self.client.anybody = lambda: self.new_leader  # type: ignore[method-assign]
        self.client.random.random = lambda: 0.0  # type: ignore[method-assign]  # it commits

    def image(self) -> Any:
        return self.broker(self.new_leader).controller.image

    def recreate(self, replicas: list[int]) -> int:
        """Returns the metadata offset at which no topic has the name."""
        self.do(self.client.ask(self.new_leader, DeleteTopicsRequest([DeleteTopicState(TOPIC)], timeout_ms=TIMEOUT_MS)))
        deleted_offset: int = self.image().offset
        topic = CreatableTopic(TOPIC, -1, -1, [CreatableReplicaAssignment(0, replicas)])
        self.do(self.client.ask(self.new_leader, CreateTopicsRequest([topic], TIMEOUT_MS)))
        self.world.ledger.topic_id = self.image().topics_by_name[TOPIC].id
        self.world.run(LAG_MS)
        return deleted_offset

    def replay_up_to(self, node: int, offset: int) -> None:
        """The node goes on fetching metadata, but its image stops at `offset`."""
        quorum = self.broker(node).controller.quorum
        committed = type(quorum)._next_committed
        quorum._next_committed = lambda: [entry for entry in committed(quorum) if entry.last_offset <= offset]
        quorum.host.defer(quorum._replay)

    def freeze(self, node: int) -> None:
        self.replay_up_to(node, self.image().offset)

    def commit_and_catch_up(self) -> list[bytes | None]:
        """Run a transaction that begins during the lag. Returns the keys of the markers in the new partition."""
        self.client.start(lambda: self.client._transaction("pay", 1, self.producer, 0))
        self.world.run(LAG_MS)
        for node in (self.coordinator, self.third):
            self.replay_up_to(node, 1 << 62)
        transactions = self.broker(self.coordinator).coordinators.transactions
        self.until(lambda: self.client.done and not transactions.pending_marker_count)
        assert self.world.ledger.transactions["pay", 1][0], "the commit is acknowledged"
        log = self.broker(self.new_leader).replicas.get(TOPIC, 0).log
        batches = map(RecordBatch, log.batches(0, log.written_offset))
        return [record.key for batch in batches if batch.is_control for record in batch.records()]


@pytest.fixture
def cluster() -> Iterator[LaggingCluster]:
    cluster = LaggingCluster()
    with closing(cluster.world):
        yield cluster


def test_a_coordinator_that_leads_the_deleted_topic_ends_the_transaction_in_the_new_one(
    cluster: LaggingCluster,
) -> None:
    cluster.recreate([cluster.coordinator])
    cluster.freeze(cluster.coordinator)
    cluster.recreate([cluster.new_leader])
    assert cluster.commit_and_catch_up() == [COMMIT_KEY]


def test_a_coordinator_that_replays_the_deletion_does_not_drop_the_marker(cluster: LaggingCluster) -> None:
    cluster.recreate([cluster.third])
    cluster.freeze(cluster.coordinator)
    deleted_offset = cluster.recreate([cluster.new_leader])
    cluster.world.timeline.after(LAG_MS / 2, lambda: cluster.replay_up_to(cluster.coordinator, deleted_offset))
    assert cluster.commit_and_catch_up() == [COMMIT_KEY]


def test_a_lagging_leader_does_not_write_the_marker_to_the_deleted_topic(cluster: LaggingCluster) -> None:
    """The coordinator knows the new topic, but only its first leader, which still leads the deleted one."""
    cluster.recreate([cluster.third])
    cluster.freeze(cluster.third)
    cluster.recreate([cluster.third, cluster.new_leader])
    cluster.freeze(cluster.coordinator)
    cluster.world.controller().reassign([ReassignmentTarget(TOPIC, 0, [cluster.new_leader])], factor_may_change=True)
    cluster.until(lambda: cluster.leader(TOPIC, cluster.new_leader) == cluster.new_leader)
    assert cluster.commit_and_catch_up() == [COMMIT_KEY]
