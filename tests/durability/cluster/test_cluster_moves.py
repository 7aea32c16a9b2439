"""Partitions move from broker to broker while records come in: none is lost or doubled, and all replicas are equal."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path
from threading import Event

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from moldau.core.protocol.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse,
    ReassignablePartition,
    ReassignableTopic,
)
from tests.support.brokers.cluster import Cluster
from tests.support.scale import amount
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire
from tests.support.workloads.producer_load import PAUSE_S

pytestmark = pytest.mark.prove  # test_balancer.py also moves partitions under load

TOPIC = "parcels"
PARTITIONS = range(3)
AHEAD = amount("moved_records", test=3000, prove=20_000)  # records of a kilobyte that are there before the first move


def load(bootstrap: str, ahead: Event, stop: Event) -> int:
    """Produce numbers, the next one to the next partition, until `stop`; how many were sent, all acknowledged."""
    producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, "linger.ms": 5})
    failures: list[str] = []

    def delivered(error: object, _message: object) -> None:
        if error is not None:
            failures.append(str(error))

    for number in count():
        if number >= AHEAD:
            ahead.set()
            producer.poll(0)
            stop.wait(PAUSE_S)
        if stop.is_set():
            break
        value = b"%010d" % number + bytes(1000)
        producer.produce(TOPIC, value, partition=number % len(PARTITIONS), on_delivery=delivered)
    assert producer.flush(60) == 0
    assert failures == []
    return number


def read(bootstrap: str) -> dict[int, list[int]]:
    """Every number of each partition, in the order of the log."""
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "reader", "enable.partition.eof": True})
    consumer.assign([TopicPartition(TOPIC, index, 0) for index in PARTITIONS])
    found: dict[int, list[int]] = {index: [] for index in PARTITIONS}
    ended: set[int] = set()
    while len(ended) < len(PARTITIONS):
        message = consumer.poll(60)
        assert message is not None
        if message.error() is None:
            found[message.partition() or 0].append(int((message.value() or b"")[:10]))
        else:
            ended.add(message.partition() or 0)
    consumer.close()
    return found


def move(cluster: Cluster, replicas: list[list[int]]) -> None:
    """Give each partition other replicas, and wait until it has them."""
    node = next(iter(cluster.running.values()))
    parts = [ReassignablePartition(index, wanted) for index, wanted in enumerate(replicas)]
    with Wire(node.host, node.port) as wire:
        request = AlterPartitionReassignmentsRequest(topics=[ReassignableTopic(TOPIC, parts)])
        assert wire.call(request, AlterPartitionReassignmentsResponse, 0).error_code == 0

    def moved() -> bool:
        states = [cluster.partition(TOPIC, index) for index in PARTITIONS]
        return all(
            sorted(state.replica_nodes) == sorted(state.isr_nodes) == sorted(wanted)
            for state, wanted in zip(states, replicas, strict=True)
        )

    wait_until(moved, f"the partitions are on {replicas}")


def test_partitions_move_under_load(tmp_path: Path) -> None:
    ahead = Event()
    stop = Event()
    with Cluster(tmp_path) as cluster, ThreadPoolExecutor() as pool:
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        on_first = [[1]] * len(PARTITIONS)
        admin.create_topics([NewTopic(TOPIC, len(PARTITIONS), replica_assignment=on_first)])[TOPIC].result(60)
        loading = pool.submit(load, cluster.bootstrap, ahead, stop)
        try:
            assert ahead.wait(60)
            for replicas in ([[2], [3], [2]], [[3], [3], [1]], [[2, 3, 1], [3, 1, 2], [1, 2, 3]]):
                move(cluster, replicas)
        finally:
            stop.set()
        sent = loading.result(120)
        assert read(cluster.bootstrap) == {index: list(range(index, sent, len(PARTITIONS))) for index in PARTITIONS}
        for index in PARTITIONS:
            cluster.wait_in_sync(TOPIC, index)
    for index in PARTITIONS:
        first, second, third = (stored(tmp_path / f"node-{id}", index) for id in (1, 2, 3))
        assert first == second == third


def stored(node: Path, index: int) -> bytes:
    """The segments of a partition, put together."""
    return b"".join(path.read_bytes() for path in sorted(node.glob(f"data/{TOPIC}-{index}/*.log")))
