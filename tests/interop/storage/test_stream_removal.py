"""Deleted and trimmed streams on real brokers: replicas, kills, backups, other clients and Apache Kafka."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest
from confluent_kafka import Consumer, TopicPartition

from moldau.cli.main import run
from moldau.core.protocol.event_records import DELETED_VERSION
from moldau.core.protocol.messages.create_topics import (
    CreatableTopic,
    CreatableTopicConfig,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from tests.support import requirements
from tests.support.brokers.cluster import Cluster
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.process import BrokerProcess
from tests.support.brokers.threaded_broker import ThreadedCluster
from tests.support.log.versioned_batches import versioned_batch
from tests.support.peer import ApacheKafka
from tests.support.scale import only_in_prove
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import Topic, produce

SETTINGS = {"log.cleaner.backoff.ms": "100", "log.initial.task.delay.ms": "0"}
CONFIGS = {"moldau.append.condition": "key-version", "retention.ms": "-1", "file.delete.delay.ms": "0"}
TOPIC = Topic("events")
REMAINING = [(41, b"kept"), (42, b"gone")]


def create(broker: BrokerProcess, replicas: int = 1) -> None:
    topic = CreatableTopic(TOPIC.name, 1, replicas)
    topic.configs = [CreatableTopicConfig(*setting) for setting in CONFIGS.items()]
    with Wire(broker.host, broker.port) as wire:
        assert wire.call(CreateTopicsRequest([topic], 30_000), CreateTopicsResponse, 7).topics[0].error_code == 0


def expect_version(broker: BrokerProcess, key: str, version: int) -> None:
    conflict = f"MOLDAU_VERSION_CONFLICT expected=99 actual={version}"
    batch = versioned_batch([(key, 100)])
    with Wire(broker.host, broker.port) as wire:
        wait_until(lambda: produce(wire, TOPIC, batch).error_message == conflict, f"{key} is at {version}")


def fill_and_delete(broker: BrokerProcess) -> None:
    batches = [versioned_batch([("gone", version)], value=b"secret") for version in range(1, 41)]
    batches += [versioned_batch([("gone", 41), ("kept", 1)]), versioned_batch([("gone", DELETED_VERSION)])]
    expect_version(broker, "gone", 0)
    with Wire(broker.host, broker.port) as wire:
        assert not any(produce(wire, TOPIC, batch).error_code for batch in batches)


def is_erased(broker: BrokerProcess) -> bool:
    with suppress(FileNotFoundError):
        content = b"".join(path.read_bytes() for path in (broker.data_dir / "events-0").iterdir())
        return b"kept" in content and b"secret" not in content
    return False


def consumed(broker: BrokerProcess) -> list[tuple[object, object]]:
    """The fetches are so small that some have only empty batches."""
    consumer = Consumer(
        {
            "bootstrap.servers": broker.bootstrap,
            "group.id": "g",
            "max.partition.fetch.bytes": 500,
            "enable.auto.commit": False,
        }
    )
    try:
        consumer.assign([TopicPartition(TOPIC.name, 0, 0)])
        return [(message.offset(), message.key()) for message in consumer.consume(len(REMAINING), 30)]
    finally:
        consumer.close()


@pytest.mark.parametrize("kind", [ThreadedCluster, *only_in_prove(Cluster)])  # only processes can be killed
def test_every_replica_removes_deleted_events_and_remembers_trimmed_streams(
    tmp_path: Path, kind: type[Cluster]
) -> None:
    with kind(tmp_path, SETTINGS) as cluster:
        create(cluster.nodes[1], replicas=3)
        leader = cluster.leader(TOPIC.name)
        late = next(node for node in cluster.nodes.values() if node is not leader)
        late.stop()
        fill_and_delete(leader)
        for node in cluster.running.values():
            wait_until(partial(is_erased, node), "the events are removed")
        late.start()
        cluster.wait_in_sync(TOPIC.name)
        assert len(set(cluster.stored(TOPIC.name))) == 1
        assert consumed(leader) == REMAINING
        with Wire(leader.host, leader.port) as wire:
            assert produce(wire, TOPIC, versioned_batch([("kept", 2)])).base_offset == 43
        assert run(["topic", "trim", TOPIC.name, "--before", "44", "--yes", "-b", leader.bootstrap]) == 0
        for node in cluster.nodes.values():
            node.kill()
        cluster.start()
        cluster.wait_in_sync(TOPIC.name)
        leader.stop()
        expect_version(cluster.leader(TOPIC.name), "kept", 2)
        expect_version(cluster.leader(TOPIC.name), "gone", DELETED_VERSION)


@pytest.mark.external
def test_a_cleaned_log_is_backed_up_and_opened_by_apache_kafka(tmp_path: Path) -> None:
    requirements.need_peer()
    settings = {"node.id": "1", "log.dirs": f"{tmp_path}/data"}
    kafka = ApacheKafka(tmp_path, settings)
    broker = MoldauBroker(tmp_path, settings | SETTINGS, port=kafka.port)
    with broker:
        create(broker)
        fill_and_delete(broker)
        wait_until(partial(is_erased, broker), "the events are removed")
        assert run(["backup", f"{tmp_path}/backup", "--data-dir", str(broker.data_dir)]) == 0
    assert run(["log", "verify", str(broker.data_dir)]) == 0
    with kafka:
        assert consumed(kafka) == REMAINING
    assert run(["restore", f"{tmp_path}/backup", f"--data-dir={tmp_path}/restored/data"]) == 0
    for again in (broker, MoldauBroker(tmp_path / "restored")):
        with again:
            assert consumed(again) == REMAINING
            expect_version(again, "gone", DELETED_VERSION)
