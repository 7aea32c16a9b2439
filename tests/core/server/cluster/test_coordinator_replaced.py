"""A transaction coordinator that is replaced for a moment and does not notice, in a simulated cluster."""

from __future__ import annotations

import logging
from collections.abc import Iterator

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.coordinators.transaction.config import TRANSACTIONS_TOPIC
from moldau.core.coordinators.transaction.markers import TxnMarker
from moldau.core.coordinators.transaction.state_machine import TopicPartition
from tests.support.virtual_cluster.calm_cluster import CalmCluster
from tests.support.virtual_cluster.clients import TOPIC


@pytest.fixture(autouse=True)
def _quiet() -> Iterator[None]:
    logging.disable(logging.CRITICAL)
    yield
    logging.disable(logging.NOTSET)


def test_a_coordinator_that_was_replaced_for_a_moment_ends_its_transaction() -> None:
    cluster = CalmCluster()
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
