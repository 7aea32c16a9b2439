"""Rows of three nodes on this machine beside three of Apache Kafka's: replication factor 3, acks=all.

Defines the clusters, and the single-broker rows that also run on them. The failure rows are in `failover.py`.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from bench.rows import BulkProduce, Row, SmallProduce
from bench.sides import BENCH_CONFIGS, Side, Usage
from tests.support.brokers.cluster import CLUSTER_ID, SHARED_FEATURES, Cluster, KafkaCluster
from tests.support.peer import SERVER_JVM, ApacheKafka
from tests.support.wire.topic_admin import make_topic

NODES = 3


class ClusterSide(Side):
    """Three nodes; every topic has a replica on each. `broker` is the one that leads the latest topic's partition 0."""

    def __init__(self, name: str, directory: Path) -> None:
        self.name = name
        self.cluster: Cluster | KafkaCluster
        if name == "moldau":
            self.cluster = Cluster(directory / name, BENCH_CONFIGS, nodes=NODES)
        else:
            self.cluster = KafkaCluster(directory / name, BENCH_CONFIGS, nodes=NODES)
        self.broker = self.cluster.nodes[1]

    def start(self) -> None:
        """Apache Kafka's nodes get the JVM options of its own start script."""
        for node in self.cluster.nodes.values():
            if isinstance(node, ApacheKafka):
                node.jvm = SERVER_JVM
        self.cluster.start()

    def make_topic(self, name: str, partitions: int, mode: str, first: int = 1) -> None:
        """Partition 0 is led by the node `first`, the others by the next ones in turn; all replicas are in sync."""
        order = [(first - 1 + place) % NODES + 1 for place in range(NODES)]
        replicas = [[order[(partition + place) % NODES] for place in range(NODES)] for partition in range(partitions)]
        make_topic(self.cluster.bootstrap, name, partitions, self._topic_configs(mode), replicas)
        for partition in range(partitions):
            self.cluster.wait_in_sync(name, partition)
        self.broker = self.cluster.leader(name)

    def _topic_configs(self, mode: str) -> dict[str, str]:
        return self.broker.topic_configs(mode)

    def make_topics(self, names: Sequence[str], mode: str) -> None:
        for name in names:
            self.make_topic(name, 1, mode)

    @contextmanager
    def usage(self) -> Iterator[Usage]:
        """The combined usage of all nodes. A process that starts or exits meanwhile is not counted."""
        used = Usage()
        start = time.monotonic()
        before = self._cpu_seconds()
        yield used
        used.seconds, after = time.monotonic() - start, self._cpu_seconds()
        used.cpu_seconds = sum(after[pid] - before[pid] for pid in before.keys() & after.keys())

    def _cpu_seconds(self) -> dict[int, float]:
        return {node.pid: node.cpu_seconds() for node in self.cluster.running.values()}

    def jvm_pids(self) -> list[int]:
        return [node.pid for node in self.cluster.running.values() if isinstance(node, ApacheKafka)]

    def memory_bytes(self) -> int:
        return sum(node.rss_bytes() for node in self.cluster.running.values())

    def close(self) -> None:
        """Kill the nodes: Apache Kafka's last node would wait minutes for a controlled shutdown."""
        for node in self.cluster.running.values():
            node.kill()


class KafkaControlledSide(ClusterSide):
    """The three nodes are brokers only. A fourth node, of Apache Kafka on either side, is their controller.

    It rejects topics with `moldau.durability`, so Moldau's brokers have that setting: all topics are `page-cache`.
    """

    def __init__(self, name: str, directory: Path) -> None:
        super().__init__(name, directory)
        controller = self._controller = ApacheKafka(directory / name / "controller")
        controller.cluster_id = CLUSTER_ID
        controller.features = SHARED_FEATURES
        voters = {"controller.quorum.voters": f"{NODES + 1}@{controller.controller_address}"}
        listener = f"CONTROLLER://{controller.controller_address}"
        controller.configs |= voters | {
            "node.id": str(NODES + 1),
            "process.roles": "controller",
            "listeners": listener,
            "advertised.listeners": listener,
        }
        for node in self.cluster.nodes.values():
            node.configs |= voters | {"process.roles": "broker"}
            node.more_listeners.clear()
            if isinstance(node, ApacheKafka):
                node.configs["listeners"] = f"PLAINTEXT://{node.bootstrap}"
            else:
                node.configs["moldau.durability"] = "page-cache"

    def _topic_configs(self, mode: str) -> dict[str, str]:
        assert mode == "page-cache"
        return {}

    def start(self) -> None:
        self._controller.launch()  # it is ready when the brokers are
        super().start()

    def close(self) -> None:
        super().close()
        self._controller.kill()


def started_clusters(names: Sequence[str], directory: Path) -> list[Side]:
    """Both clusters, each with controllers of its own kind."""
    return _started([ClusterSide(name, directory) for name in names])


def started_kafka_controlled(names: Sequence[str], directory: Path) -> list[Side]:
    """Both clusters, each with a controller of Apache Kafka."""
    return _started([KafkaControlledSide(name, directory) for name in names])


def _started(sides: Sequence[ClusterSide]) -> list[Side]:
    for side in sides:
        side.start()
    return list(sides)


def cluster_rows() -> list[Row]:
    """In the order they run: bulk first, since a JVM has compiled most of what it runs after some gigabytes.

    The synced rows show what it costs that an acknowledged record is on three disks.
    """
    return [
        BulkProduce(1024, "page-cache", nodes=NODES),
        SmallProduce(100, "page-cache", nodes=NODES),
        SmallProduce(10, "page-cache", nodes=NODES),
        SmallProduce(1, "page-cache", nodes=NODES),
        BulkProduce(1024, "synced", nodes=NODES),
        SmallProduce(100, "synced", nodes=NODES),
        SmallProduce(10, "synced", nodes=NODES),
        SmallProduce(1, "synced", nodes=NODES),
    ]
