"""A transaction coordinator that is replaced for a moment and does not notice, in a simulated cluster."""

from __future__ import annotations

import logging
from collections.abc import Callable, Coroutine, Iterator
from typing import Any

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.coordinators.transaction.config import TRANSACTIONS_TOPIC
from moldau.core.coordinators.transaction.markers import TxnMarker
from moldau.core.coordinators.transaction.state_machine import TopicPartition
from moldau.core.protocol.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    ReassignablePartition,
    ReassignableTopic,
)
from moldau.core.protocol.messages.elect_leaders import ElectLeadersRequest
from tests.support.virtual_cluster.clients import TIMEOUT_MS, TOPIC, TransactionalProducer
from tests.support.virtual_cluster.cluster_simulation import World


@pytest.fixture(autouse=True)
def _quiet() -> Iterator[None]:
    logging.disable(logging.CRITICAL)
    yield
    logging.disable(logging.NOTSET)


class Cluster:
    """Three nodes without faults, but for those that a test makes."""

    def __init__(self) -> None:
        self.world = World(1)
        self.world.network.heal()
        for machine in self.world.machines.values():
            machine.start()
        self.client = TransactionalProducer(101, 3, self.world.network, self.world.ledger)
        self.until(lambda: all(machine.process.serving for machine in self.world.machines.values()))
        self.do(self.client.create_topic(1, 3, {}))

    def until(self, what: Callable[[], Any]) -> None:
        for _ in range(2000):
            if what():
                return
            self.world.run(5)
        raise AssertionError("it does not come")

    def do(self, work: Coroutine[Any, Any, Any]) -> Any:
        """What a client gets from its work."""
        done: list[Any] = []

        async def live() -> None:
            done.append(await work)

        self.client.loop.call_soon(lambda: self.client.loop.spawn(live()))
        self.until(lambda: done)
        return done[0]

    def broker(self, node: int) -> Any:
        return self.world.machines[node].broker

    def leader(self, topic: str, seen_by: int) -> int:
        return int(self.broker(seen_by).controller.image.partition(topic, 0).leader)

    def lead(self, topic: str, node: int, controller: int) -> None:
        """Have another node lead a partition whose replicas are all in sync."""
        others = [each for each in self.world.machines if each != node]
        moved = ReassignableTopic(topic, [ReassignablePartition(0, [node, *others])])
        orders = (
            AlterPartitionReassignmentsRequest(TIMEOUT_MS, topics=[moved]),
            ElectLeadersRequest(topic_partitions=None, timeout_ms=TIMEOUT_MS),
        )
        for order in orders:
            self.do(self.client.ask(controller, order))
        self.until(lambda: self.leader(topic, controller) == node)


def test_a_coordinator_that_was_replaced_for_a_moment_ends_its_transaction() -> None:
    cluster = Cluster()
    controller = next(id for id in (1, 2, 3) if cluster.broker(id).controller.writer.active)
    first, second = (id for id in (1, 2, 3) if id != controller)
    producer = None
    while producer is None:
        producer = cluster.do(cluster.client._begin("pay"))
    cluster.lead(TOPIC, controller, controller)
    cluster.lead(TRANSACTIONS_TOPIC, first, controller)
    cluster.world.run(500)

    held: list[Pending[ErrorCode]] = []
    markers = cluster.broker(first).coordinators.transactions._markers
    write = markers._write

    def hold(_where: TopicPartition, _marker: TxnMarker) -> Pending[ErrorCode]:
        held.append(Pending())
        return held[-1]

    markers._write = hold
    cluster.client.random.random = lambda: 0.0  # type: ignore[method-assign]  # it commits
    producer = cluster.do(cluster.client._transaction("pay", 1, producer, 0))
    assert producer is not None
    assert len(held) == 1
    cluster.world.run(600)  # the others hear that the decision is committed

    partition = cluster.broker(first).replicas.get(TRANSACTIONS_TOPIC, 0)
    epoch = partition.leader_epoch
    for other in (controller, second):
        cluster.world.network.cut |= {(first, other), (other, first)}
    cluster.lead(TRANSACTIONS_TOPIC, second, controller)
    log = cluster.broker(controller).replicas.get(TOPIC, 0).log
    cluster.until(lambda: log.producers.first_open() is None)
    cluster.lead(TRANSACTIONS_TOPIC, first, controller)
    cluster.world.network.cut.clear()
    cluster.until(lambda: partition.leader_epoch > epoch)
    assert cluster.broker(first).replicas.get(TRANSACTIONS_TOPIC, 0) is partition, "it did not notice"

    markers._write = write
    held[0].complete(ErrorCode.NOT_LEADER_OR_FOLLOWER)
    assert cluster.do(cluster.client._transaction("pay", 2, producer, 0)) is not None
    cluster.world.close()
