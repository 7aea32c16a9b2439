"""Several processes, one cluster: they log in to each other, or share one machine. Faults: test_cluster_faults.py."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pytest
from confluent_kafka import Consumer
from confluent_kafka.admin import AdminClient, NewTopic

from moldau.core.config.broker_config import STANDARD_AUTHORIZER
from tests.support.brokers.cluster import Cluster, SideBySide
from tests.support.brokers.process import children_of
from tests.support.clients.producing import produce
from tests.support.security.certificates import Site
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

TOPIC = "orders"
EACH = 500


JAAS = (
    "org.apache.kafka.common.security.plain.PlainLoginModule required "
    'username="node" password="of nodes" user_node="of nodes" user_alice="secret";'
)
LOGINS = {
    "listener.security.protocol.map": "PLAINTEXT:SASL_SSL,CONTROLLER:SASL_SSL",
    "sasl.enabled.mechanisms": "PLAIN",
    "sasl.mechanism.inter.broker.protocol": "PLAIN",
    "sasl.mechanism.controller.protocol": "PLAIN",
    "listener.name.plaintext.plain.sasl.jaas.config": JAAS,
    "listener.name.controller.plain.sasl.jaas.config": JAAS,
    "authorizer.class.name": STANDARD_AUTHORIZER,
    "super.users": "User:node;User:alice",
}


def write_numbers(bootstrap: str, numbers: range, **more: str) -> None:
    """Write the numbers, and require that all in-sync replicas acknowledge each of them."""
    settings = {"acks": "all", "enable.idempotence": True, **more}
    produce(bootstrap, TOPIC, map(str, numbers), settings=settings)


def consume(bootstrap: str, count: int) -> list[int]:
    """The topic from its beginning, by a group."""
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "test", "auto.offset.reset": "earliest"})
    consumer.subscribe([TOPIC])
    found: list[int] = []
    while len(found) < count:
        message = consumer.poll(60)
        assert message is not None, f"only {len(found)} of {count} records came"
        assert message.error() is None, message.error()
        found.append(int(message.value() or b""))
    consumer.close()
    return found


@pytest.mark.prove  # test_inter_node_login.py checks the rules, and test_quorum_recovery.py starts such a cluster
def test_nodes_log_in_to_each_other(tmp_path: Path) -> None:
    site = Site(tmp_path / "site")
    with Cluster(tmp_path, {**LOGINS, **site.keys()}) as cluster:
        login = {
            "security.protocol": "SASL_SSL",
            "sasl.mechanism": "PLAIN",
            "sasl.username": "alice",
            "sasl.password": "secret",
            "ssl.ca.location": site.ca,
        }
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap, **login})
        admin.create_topics([NewTopic(TOPIC, 3, 3)])[TOPIC].result(60)  # by a broker that is not the controller, too
        write_numbers(cluster.bootstrap, range(EACH), **login)

        def in_sync() -> bool:
            partitions = admin.list_topics(TOPIC, 60).topics[TOPIC].partitions.values()
            return len(partitions) == 3 and all(len(each.isrs) == 3 for each in partitions)

        wait_until(in_sync, "all replicas are in sync")


def test_brokers_side_by_side_on_one_machine_serve_one_cluster(tmp_path: Path) -> None:
    node = SideBySide(tmp_path, brokers=2)
    with node:
        admin = AdminClient({"bootstrap.servers": node.bootstrap})
        admin.create_topics([NewTopic(TOPIC, 4, 1)])[TOPIC].result(60)
        write_numbers(node.bootstrap, range(EACH))
        partitions = admin.list_topics(TOPIC, 60).topics[TOPIC].partitions.values()
        assert {partition.leader for partition in partitions} == {1, 2}
        ports = {id: broker.port for id, broker in admin.list_topics(timeout=60).brokers.items()}
        assert ports == {1: node.port + 2, 2: node.port + 3}
        os.kill(children_of(node.pid)[1], signal.SIGKILL)
        # Where the next process has registered first, the controller refuses what it is told.
        wait_until(
            lambda: "notified the controller that broker 2 has exited" in node.log_tail(200),
            "the supervisor tells the controller",
        )
        assert sorted(consume(node.bootstrap, EACH)) == list(range(EACH))
