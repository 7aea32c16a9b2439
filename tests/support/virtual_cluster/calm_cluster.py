"""A simulated cluster that a test drives step by step, with one topic and one transactional client."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any

from moldau.core.protocol.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    ReassignablePartition,
    ReassignableTopic,
)
from moldau.core.protocol.messages.elect_leaders import ElectLeadersRequest
from tests.support.virtual_cluster.clients import TIMEOUT_MS, TransactionalProducer
from tests.support.virtual_cluster.cluster_simulation import World


class CalmCluster:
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
