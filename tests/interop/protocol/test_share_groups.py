"""Unmodified share consumers, and Kafka's tools for share groups."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from functools import partial

import pytest
from confluent_kafka import AcknowledgeType, Producer, ShareConsumer

from tests.interop.conftest import NewTopic
from tests.support import foreign, peer, requirements
from tests.support.brokers.process import BrokerProcess
from tests.support.scale import only_in_prove
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire
from tests.support.wire.share_member import configure_group, progress

pytestmark = pytest.mark.slow

LIMIT = 3
JOBS = ["ACCEPT", "RELEASE", "ACCEPT", "REJECT", "ACCEPT"] * 4
# "offset delivery-count"
DELIVERIES = [
    f"{offset} {count + 1}" for offset, job in enumerate(JOBS) for count in range(LIMIT if job == "RELEASE" else 1)
]


@pytest.fixture
def wire(broker: BrokerProcess) -> Iterator[Wire]:
    with Wire(broker.host, broker.port) as connection:
        yield connection


@pytest.fixture
def queue(broker: BrokerProcess, wire: Wire, new_topic: NewTopic) -> str:
    """The name of a topic with the jobs, and of its group."""
    name = new_topic()
    configure_group(wire, name, {"share.auto.offset.reset": "earliest", "share.delivery.count.limit": LIMIT})
    producer = Producer({"bootstrap.servers": broker.bootstrap, "batch.num.messages": 5, "enable.idempotence": True})
    for job in JOBS:
        producer.produce(name, job)
    assert producer.flush(60) == 0
    return name


def confluent_worker(bootstrap: str, name: str) -> list[str]:
    deliveries: list[str] = []

    def work() -> bool:
        for message in consumer.poll(0.1):
            deliveries.append(f"{message.offset()} {message.delivery_count()}")
            consumer.acknowledge(message, AcknowledgeType[message.value().decode()])
        assert not any(consumer.commit_sync().values())
        return len(deliveries) >= len(DELIVERIES)

    settings = {"bootstrap.servers": bootstrap, "group.id": name, "share.acknowledgement.mode": "explicit"}
    with ShareConsumer(settings) as consumer:
        consumer.subscribe([name])
        wait_until(work, "all jobs are finished")
    return deliveries


def java_worker(mode: str, bootstrap: str, name: str) -> list[str]:
    requirements.need_peer()
    source = str(peer.SOURCES / "ShareWorker.java")
    return peer.run_tool(source, bootstrap, name, str(len(DELIVERIES)), mode, timeout_s=110).splitlines()


def franz_go_worker(bootstrap: str, name: str) -> list[str]:
    return foreign.run("franz-go/share", bootstrap, name, str(len(DELIVERIES))).splitlines()


WORKERS: dict[str, Callable[[str, str], list[str]]] = {
    "confluent-kafka": confluent_worker,
    "franz-go": franz_go_worker,
    "java": partial(java_worker, "record_limit"),
    "java-batches": partial(java_worker, "batch_optimized"),
}


@pytest.mark.parametrize(
    "client",
    [
        "confluent-kafka",
        pytest.param("franz-go", marks=pytest.mark.external),
        pytest.param("java", marks=pytest.mark.external),
        *only_in_prove("java-batches"),
    ],
)
def test_only_released_records_come_again(client: str, broker: BrokerProcess, wire: Wire, queue: str) -> None:
    assert sorted(WORKERS[client](broker.bootstrap, queue)) == sorted(DELIVERIES)
    assert progress(wire, queue)[queue, 0][1] == 0


@pytest.mark.prove  # tests/conformance compares the responses to these requests
@pytest.mark.timeout(300)
def test_kafkas_tools_consume_describe_reset_and_delete(broker: BrokerProcess, queue: str) -> None:
    requirements.need_peer()
    tools = "org.apache.kafka.tools.consumer"
    address = f"--bootstrap-server {broker.bootstrap}"
    consume = f"{tools}.ConsoleShareConsumer {address} --group {queue} --topic {queue} --max-messages {len(JOBS)}"
    assert peer.run_tool(*consume.split()).split() == JOBS
    group = f"--group {queue}"
    expected = [
        ("--list --state", f"{queue} Empty"),
        (f"--describe --state {group}", "Empty 0"),
        (f"--describe {group}", f"{queue} {queue} 0 {len(JOBS)} 0"),
        (f"--reset-offsets {group} --topic {queue} --to-earliest --execute", f"{queue} {queue} 0 0"),
        (f"--describe {group}", f"{queue} {queue} 0 0 {len(JOBS)}"),
        (f"--delete-offsets {group} --topic {queue}", f"{queue} Successful"),
        (f"--describe {group}", "has no offset information"),
        (f"--delete {group}", "was successful"),
        (f"--describe {group}", "not found"),
    ]
    command = f"{tools}.group.ShareGroupCommand {address} --timeout 60000"
    steps = [{"arguments": f"{command} {options}".split(), "until": ""} for options, _ in expected]
    outputs = json.loads(peer.run_source("Tools.java", stdin=json.dumps(steps), timeout_s=200))
    for (options, text), output in zip(expected, outputs, strict=True):
        assert text in " ".join(output.split()), options
