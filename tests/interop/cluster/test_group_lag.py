"""The lag of groups on partitions that another broker leads, as the group's coordinator exports it."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from moldau.core.protocol.messages.find_coordinator import FindCoordinatorRequest, FindCoordinatorResponse
from tests.support.brokers.cluster import CLUSTER_ID, SHARED_FEATURES, Nodes
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.ports import free_port
from tests.support.brokers.process import BrokerProcess
from tests.support.deploy.metrics_scrape import Samples, ask
from tests.support.peer import ApacheKafka
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire
from tests.support.wire.topic_admin import make_topic

pytestmark = pytest.mark.external

TOPIC = "orders"
RECORDS = 20
COMMITTED = 7
MOLDAU = 1
KAFKA = 2


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Nodes[BrokerProcess]]:
    """Broker 1 is Moldau's, broker 2 Apache Kafka's, and leads the topic's only replica."""
    controller = f"127.0.0.1:{free_port()}"
    shared = {"controller.listener.names": "CONTROLLER", "controller.quorum.voters": f"{MOLDAU}@{controller}"}
    own = {"moldau.cluster.id": CLUSTER_ID, "moldau.metrics.listener": f"127.0.0.1:{free_port()}"}
    moldau = MoldauBroker(tmp_path / "moldau", {**shared, **own, "process.roles": "broker,controller", "node.id": "1"})
    moldau.more_listeners.append(f"CONTROLLER://{controller}")
    kafka = ApacheKafka(tmp_path / "kafka", {**shared, "process.roles": "broker", "node.id": "2"})
    kafka.cluster_id = CLUSTER_ID
    kafka.features = SHARED_FEATURES
    kafka.configs["listeners"] = f"PLAINTEXT://{kafka.bootstrap}"
    with Nodes[BrokerProcess]({MOLDAU: moldau, KAFKA: kafka}) as nodes:
        make_topic(kafka.bootstrap, TOPIC, replicas=[[KAFKA]])
        yield nodes
        kafka.kill()  # it would wait for the controller


def coordinated_by(cluster: Nodes[BrokerProcess], broker: int) -> str:
    """A group of that coordinator; the topic of positions is made by the first who asks."""
    found: list[str] = []

    def look() -> bool:
        with Wire(cluster.nodes[MOLDAU].host, cluster.nodes[MOLDAU].port) as wire:
            for number in range(20):
                answer = wire.call(FindCoordinatorRequest(key=f"group-{number}"), FindCoordinatorResponse, 3)
                if answer.error_code == 0 and answer.node_id == broker:
                    found.append(f"group-{number}")
                    return True
        return False

    wait_until(look, f"broker {broker} coordinates a group")
    return found[0]


def test_apache_kafka_leads_and_moldau_coordinates(cluster: Nodes[BrokerProcess]) -> None:
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "linger.ms": 0})
    for number in range(RECORDS):
        producer.produce(TOPIC, str(number).encode(), timestamp=1_000_000 * (number + 1))
        assert producer.flush(30) == 0  # a batch each
    group = coordinated_by(cluster, MOLDAU)
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": group})
    consumer.commit(offsets=[TopicPartition(TOPIC, 0, COMMITTED)], asynchronous=False)
    consumer.close()

    host, _, port = cluster.nodes[MOLDAU].configs["moldau.metrics.listener"].partition(":")
    page = Samples(ask(host, int(port), "/metrics").body)
    labels = {"consumergroup": group, "topic": TOPIC}
    assert page.get("kafka_consumergroup_lag", **labels, partition="0") == RECORDS - COMMITTED
    assert page.get("kafka_consumergroup_lag_sum", **labels) == RECORDS - COMMITTED
    now_s = page.get("process_start_time_seconds")
    written_s = 1000 * (COMMITTED + 1)
    assert page.get("moldau_consumergroup_lag_seconds", **labels, partition="0") == pytest.approx(
        now_s - written_s, abs=600
    )
