"""The balancer with real processes under load: it fills a new node and replaces a killed one, without a command."""

from __future__ import annotations

import json
import os
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count
from pathlib import Path
from threading import Event

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from moldau.client.admin.balancer import balancer_status
from moldau.client.admin.configs import alter_broker_configs
from moldau.client.config import Connection
from moldau.client.errors import Unreachable
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.placement.config import ENABLE, THROTTLE
from tests.support.brokers.cluster import Cluster, segments
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.waiting import wait_until
from tests.support.wire import batches
from tests.support.wire.connection import Closed, Wire
from tests.support.wire.simple_requests import Place, Topic, produce
from tests.support.wire.topic_admin import make_topic

pytestmark = pytest.mark.slow

TRIPLE = "triple"
PAIR = "pair"
SINGLE = "single"
PARTITIONS = range(4)
RATE = 300_000
AHEAD = 1000  # records of a kilobyte in each partition before the first move
FETCH_BYTES = 30_000
BATCH_PREFIX_BYTES = 12  # the offset and the length
NEW = 4
CONFIGS = {
    ENABLE: "true",
    THROTTLE: str(RATE),
    "moldau.balancer.interval.ms": "500",
    "moldau.balancer.heal.after.ms": "5000",
    "moldau.balancer.traffic.window.ms": "1000",
    "moldau.balancer.tolerance.bytes": "1000000000",  # only the counts decide
    "moldau.balancer.max.disk.percent": "95",  # the nodes share this machine's disk
    "replica.fetch.max.bytes": str(FETCH_BYTES),
    "min.insync.replicas": "2",
}


def load(bootstrap: str, topic: str, ahead: Event, stop: Event, backlog: int = AHEAD) -> int:
    """Produce numbers to the partitions in turn until `stop`. Returns how many; all are acknowledged.

    `ahead` is set once each partition has `backlog` records. The later ones come slowly.
    """
    producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, "batch.size": 20_000})
    failures: list[object] = []
    for number in count():
        if number == backlog * len(PARTITIONS):
            assert producer.flush(60) == 0
            ahead.set()
        if ahead.is_set() and stop.wait(0.1):
            break
        producer.produce(
            topic,
            b"%010d" % number + bytes(1000),
            partition=number % len(PARTITIONS),
            on_delivery=lambda error, _: error and failures.append(error),
        )
        producer.poll(0)
    assert producer.flush(60) == 0
    assert failures == []
    return number


def probe(cluster: Cluster, stop: Event) -> Counter[ErrorCode]:
    """The results of writes to the moving partitions of one replica. A client library would hide rejections."""
    results: Counter[ErrorCode] = Counter()
    while not stop.wait(0.2):
        for index in PARTITIONS:
            with suppress(OSError, Closed):  # of the node that is killed
                state = cluster.partition(SINGLE, index)
                if len(state.replica_nodes) > 1 and (leader := cluster.running.get(state.leader_id)):
                    with Wire(leader.host, leader.port) as wire:
                        response = produce(wire, Place(Topic(SINGLE), index), batches.build([b"probe"]))
                    results[ErrorCode(response.error_code)] += 1
    return results


def read(bootstrap: str, topic: str) -> dict[int, list[int]]:
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "reader", "enable.partition.eof": True})
    consumer.assign([TopicPartition(topic, index, 0) for index in PARTITIONS])
    numbers: dict[int, list[int]] = {index: [] for index in PARTITIONS}
    ended: set[int] = set()
    while len(ended) < len(PARTITIONS):
        message = consumer.poll(60)
        assert message is not None
        if message.error() is not None:
            ended.add(message.partition() or 0)
        elif message.value() != b"probe":
            numbers[message.partition() or 0].append(int((message.value() or b"")[:10]))
    consumer.close()
    return numbers


def add_broker(cluster: Cluster, directory: Path) -> MoldauBroker:
    node = MoldauBroker(directory, cluster.nodes[1].configs | {"node.id": str(NEW), "process.roles": "broker"})
    cluster.nodes = cluster.nodes | {NEW: node}  # another thread iterates over it
    node.start()
    return node


def counts(cluster: Cluster, topic: str) -> Counter[int]:
    """The replicas of each broker; nothing while one of them is not in sync."""
    states = [cluster.partition(topic, index) for index in PARTITIONS]
    is_in_sync = all(sorted(state.isr_nodes) == sorted(state.replica_nodes) for state in states)
    return Counter(id for state in states for id in state.replica_nodes if is_in_sync)


def connect(cluster: Cluster) -> BrokerPool:
    bootstrap = ",".join(node.bootstrap for node in cluster.running.values())
    return BrokerPool(Connection.build(bootstrap, bootstrap))


def running_moves(cluster: Cluster) -> set[tuple[str, int, int | None]]:
    """Nothing while no controller responds."""
    with suppress(KafkaError, Unreachable), connect(cluster) as brokers:
        status = balancer_status(brokers)
        assert status is not None
        return {(move.topic, move.partition, move.started_ms) for move in status.running}
    return set()


def is_traffic_low(cluster: Cluster) -> bool:
    """The traffic of moving partitions is added to the throttle."""
    with connect(cluster) as brokers:
        status = balancer_status(brokers)
    assert status is not None
    # All first records are reported, and then their rate has faded.
    stored = len(PARTITIONS) * AHEAD * 1000
    return all((node.bytes or 0) > 1.2 * stored and (node.traffic or 0) < RATE / 5 for node in status.brokers)


def set_throttle(cluster: Cluster, rate: int) -> None:
    with connect(cluster) as brokers:
        alter_broker_configs(brokers, None, {THROTTLE: str(rate)})


def written_bytes(segment: Path) -> int:
    """Return the size of a segment's batches, without the preallocated space after them."""
    with segment.open("rb", buffering=0) as file:
        while length := int.from_bytes(file.read(BATCH_PREFIX_BYTES)[8:]):
            file.seek(length, os.SEEK_CUR)
        return max(file.tell() - BATCH_PREFIX_BYTES, 0)


def copy_rate(node: MoldauBroker) -> float:
    """Of a few seconds' worth of bytes. A busy machine can only lower it."""

    def stored() -> int:
        paths = (path for topic in (TRIPLE, SINGLE) for index in PARTITIONS for path in segments(node, topic, index))
        return sum(map(written_bytes, paths))

    wait_until(lambda: stored() > RATE, "the throttle's first credit is spent")
    began = time.monotonic()
    before = stored()
    wait_until(lambda: stored() > before + 3 * RATE, "the new node copies")
    return (stored() - before) / (time.monotonic() - began)


def audited_results(directory: Path) -> set[str]:
    """Return the results of the moves in the audit logs of all nodes, because the active controller can change."""
    lines = (line for path in directory.glob("audit-*/*.jsonl") for line in path.read_text().split("\n")[:-1])
    return {event["data"]["result"] for event in map(json.loads, lines) if event["type"] == "moldau.audit.move"}


def expected_numbers(sent: int) -> dict[int, list[int]]:
    return {index: list(range(index, sent, len(PARTITIONS))) for index in PARTITIONS}


def test_an_empty_node_is_filled_and_a_killed_one_is_replaced(tmp_path: Path) -> None:
    stop = Event()
    ahead = Event()
    configs = CONFIGS | {"broker.session.timeout.ms": "4000", "broker.heartbeat.interval.ms": "500"}
    cluster = Cluster(tmp_path, configs)
    for id, node in cluster.nodes.items():
        node.configs |= {"moldau.audit.dir": f"{tmp_path}/audit-{id}"}
    with cluster, ThreadPoolExecutor(1) as pool:
        make_topic(cluster.bootstrap, PAIR, 4, replicas=[[1, 2], [2, 1]] * 2)
        loading = pool.submit(load, cluster.bootstrap, PAIR, ahead, stop, backlog=10)
        try:
            assert ahead.wait(60)
            wait_until(lambda: sorted(counts(cluster, PAIR).values()) == [2, 3, 3], "each node has its share")
            wait_until(lambda: {"started", "done"} <= audited_results(tmp_path), "the moves are in the audit log")
            cluster.nodes[cluster.active_controller()].kill()
        finally:
            stop.set()
        healed = dict.fromkeys(cluster.running, len(PARTITIONS))
        wait_until(lambda: counts(cluster, PAIR) == healed, "the killed node's replicas are replaced")
        sent = loading.result(120)
        assert read(cluster.bootstrap, PAIR) == expected_numbers(sent)
        for node in cluster.running.values():
            node.kill()  # the last node of a cluster would wait for a controller


@pytest.mark.prove
def test_a_new_node_gets_its_share_and_a_killed_controller_is_replaced_under_load(tmp_path: Path) -> None:
    stop = Event()
    stop_probe = Event()
    ahead = {TRIPLE: Event(), SINGLE: Event()}
    with Cluster(tmp_path, CONFIGS) as cluster, ThreadPoolExecutor(3) as pool:
        try:
            make_topic(cluster.bootstrap, SINGLE, 4, replicas=[[1], [2], [3], [1]])
            make_topic(cluster.bootstrap, TRIPLE, 4, replicas=[[1, 2, 3], [2, 3, 1], [3, 1, 2], [1, 3, 2]])
            loads = {topic: pool.submit(load, cluster.bootstrap, topic, ahead[topic], stop) for topic in ahead}
            assert all(event.wait(60) for event in ahead.values())
            wait_until(lambda: is_traffic_low(cluster), "the first records no longer count as traffic")
            probing = pool.submit(probe, cluster, stop_probe)

            new = add_broker(cluster, tmp_path / f"node-{NEW}")
            assert copy_rate(new) < 2 * RATE

            set_throttle(cluster, 1)  # so that the moves outlast the controller
            controller, moving = cluster.active_controller(), running_moves(cluster)
            cluster.nodes[controller].kill()
            wait_until(lambda: bool(moving & running_moves(cluster)), "the next controller continues a move")
            cluster.nodes[controller].start()
            set_throttle(cluster, 20 * RATE)
            shares = {TRIPLE: dict.fromkeys(cluster.nodes, 3), SINGLE: dict.fromkeys(cluster.nodes, 1)}
            wait_until(lambda: {t: counts(cluster, t) for t in shares} == shares, "each node has its share")
            stop_probe.set()
            results = probing.result(60)
            assert results[ErrorCode.NONE] > 0
            assert results.keys() <= {ErrorCode.NONE, ErrorCode.NOT_LEADER_OR_FOLLOWER}

            controller = cluster.active_controller()
            cluster.nodes[controller].kill()
            healed = dict.fromkeys(cluster.running, len(PARTITIONS))
            wait_until(lambda: counts(cluster, TRIPLE) == healed, "the killed node's replicas are replaced")
            cluster.nodes[controller].start()  # it has the only replica of a partition
        finally:
            stop.set()
            stop_probe.set()
        for topic, loading in loads.items():
            sent = loading.result(120)
            assert read(cluster.bootstrap, topic) == expected_numbers(sent)
