"""Whole log directories go from Apache Kafka to us and back, stopped in order or killed.

Metadata, topics, groups, users with their rights, and transactions that begin on the one and end on the other.
"""

from __future__ import annotations

from pathlib import Path

import confluent_kafka
import pytest
from confluent_kafka.admin import NewTopic

from moldau.client.admin import users
from moldau.client.admin.acls import create_acls
from moldau.client.admin.users import DelegationTokenInfo
from moldau.client.config import Connection
from moldau.core.config.broker_config import STANDARD_AUTHORIZER
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataResponse
from moldau.core.protocol.messages.offset_for_leader_epoch import (
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
)
from moldau.security.acl import ANY_HOST, AclBinding, AclOperation, AclPermissionType, AclResourceType, PatternType
from tests.support import requirements
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.process import BrokerProcess
from tests.support.clients.producing import ProducerRecord, produce
from tests.support.peer import ApacheKafka
from tests.support.security.sasl_listener import add_sasl
from tests.support.security.sasl_logins import SHA256, by_scram, by_token
from tests.support.waiting import wait_until
from tests.support.wire import batches
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import Topic, fetch_one, new_topic
from tests.support.wire.topic_admin import admin_client, delete_topic, end_offsets, make_topic
from tests.support.wire.transactional_producer import Producer

pytestmark = pytest.mark.external

PARTITIONS = 3
PATIENCE_S = 60.0

# Small snapshots, so that there is one; two directories; a segment that is full now and then.
CONFIGS = {
    "node.id": "1",
    "metadata.log.max.record.bytes.between.snapshots": "2000",
    "offsets.topic.num.partitions": "3",
    "transaction.state.log.num.partitions": "3",
    "log.retention.check.interval.ms": "500",
    "log.initial.task.delay.ms": "500",
    "authorizer.class.name": STANDARD_AUTHORIZER,
    "super.users": "User:ANONYMOUS;User:alice",
}
SEEN = "plain"  # the topic that guests may know of

Records = list[tuple[int, int, bytes | None, bytes | None]]


def write_tagged_records(broker: BrokerProcess, topic: str, count: int, tag: str) -> None:
    records = (
        ProducerRecord(f"{tag} {n} ".encode() + b"x" * 900, key=str(n % 10), partition=n % PARTITIONS)
        for n in range(count)
    )
    settings = {"enable.idempotence": True, "batch.num.messages": 50, "log_level": 0}
    produce(broker.bootstrap, topic, records, settings=settings, timeout_s=PATIENCE_S)


def records(broker: BrokerProcess, topic: str) -> Records:
    """Everything a consumer gets, by partition and offset."""
    consumer = confluent_kafka.Consumer(
        {"bootstrap.servers": broker.bootstrap, "group.id": "reads", "enable.partition.eof": True, "log_level": 0}
    )
    earliest = confluent_kafka.OFFSET_BEGINNING
    consumer.assign([confluent_kafka.TopicPartition(topic, index, earliest) for index in range(PARTITIONS)])
    found: Records = []
    ended: set[int] = set()

    def has_read_all() -> bool:
        while len(ended) < PARTITIONS and (message := consumer.poll(1.0)) is not None:
            error = message.error()
            if error is None:
                found.append((message.partition(), message.offset(), message.key(), message.value()))
            else:
                assert error.code() == confluent_kafka.KafkaError._PARTITION_EOF, error
                ended.add(message.partition())
        return len(ended) == PARTITIONS

    wait_until(has_read_all)
    consumer.close()
    return sorted(found)


def consume(broker: BrokerProcess, topic: str, group: str, count: int, **more: str) -> None:
    """Take `count` records as a member of a group, and commit."""
    consumer = confluent_kafka.Consumer(
        {
            "bootstrap.servers": broker.bootstrap,
            "group.id": group,
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            "log_level": 0,
            **more,
        }
    )
    consumer.subscribe([topic])
    taken = 0

    def has_taken_all() -> bool:
        nonlocal taken
        while taken < count and (message := consumer.poll(1.0)) is not None:
            taken += message.error() is None
        return taken == count

    wait_until(has_taken_all)
    consumer.commit(asynchronous=False)
    consumer.close()


def committed(broker: BrokerProcess, topic: str, group: str) -> list[int]:
    consumer = confluent_kafka.Consumer({"bootstrap.servers": broker.bootstrap, "group.id": group, "log_level": 0})
    asked = [confluent_kafka.TopicPartition(topic, index) for index in range(PARTITIONS)]
    offsets = [found.offset for found in consumer.committed(asked, timeout=PATIENCE_S)]
    consumer.close()
    return offsets


def epoch_ends(broker: BrokerProcess, topic: str) -> dict[int, tuple[int, int]]:
    """What each leader epoch of partition 0 is said to have ended with, of those that ended before the log does."""
    (log_end, *_) = end_offsets(broker.bootstrap, topic, PARTITIONS)
    found: dict[int, tuple[int, int]] = {}
    with Wire(broker.host, broker.port) as wire:
        for epoch in range(10):
            asked = [OffsetForLeaderPartition(0, -1, epoch)]
            request = OffsetForLeaderEpochRequest(-2, [OffsetForLeaderTopic(topic, asked)])
            (answer,) = wire.call(request, OffsetForLeaderEpochResponse, 4).topics[0].partitions
            if 0 <= answer.end_offset < log_end:
                found[epoch] = (answer.leader_epoch, answer.end_offset)
    return found


def make_many(broker: BrokerProcess, prefix: str) -> None:
    """Enough topics for a snapshot of the metadata, and some more."""
    for start in (0, 10):
        wanted = [NewTopic(f"{prefix}-{n}", 1, 1) for n in range(start, start + 10)]
        admin = admin_client(broker.bootstrap)
        for made in admin.create_topics(wanted).values():
            made.result(PATIENCE_S)


def topic_names(broker: BrokerProcess) -> list[str]:
    return sorted(admin_client(broker.bootstrap).list_topics(timeout=PATIENCE_S).topics)


class Wanderer:
    """A producer whose transactions begin on one broker and end on the other."""

    def __init__(self) -> None:
        self.topic = Topic("exact")
        self._producer: Producer | None = None
        self._commits = True  # every other one

    def turn(self, broker: BrokerProcess) -> None:
        """End what is open with one more record, and open the next transaction by another."""
        with Wire(broker.host, broker.port) as wire:
            if self._producer is None:
                self.topic = new_topic(wire, name=self.topic.name)
                self._producer = Producer(wire.call, "wanderer")
                self._producer.begin(timeout_ms=900_000)
            else:
                me = self._producer
                me.call = me._quiet = wire.call
                me.ready()
                assert me.produce(self.topic, b"last", version=12).error_code == 0
                assert me.end(commit=self._commits, version=5).error_code == 0
                me.at_rest()
                self._commits = not self._commits
            assert self._producer.produce(self.topic, b"first", version=12).error_code == 0

    def seen(self, broker: BrokerProcess) -> tuple[list[int], list[int]]:
        """Where records and markers are, as readers of committed records get them, and where what was aborted began."""
        with Wire(broker.host, broker.port) as wire:
            part = fetch_one(wire, self.topic, isolation_level=1)
        aborted = [each.first_offset for each in part.aborted_transactions or ()]
        return [record.offset for record in batches.read(bytes(part.records or b""))], aborted


class Pair:
    """An Apache Kafka and a Moldau that take turns on the same directories."""

    def __init__(self, path: Path, end: str) -> None:
        dirs = {**CONFIGS, "log.dirs": f"{path}/data,{path}/more"}
        self.path = path
        self.kafka = ApacheKafka(path, dirs)
        self.moldau = MoldauBroker(path, dirs, port=self.kafka.port)
        self.end = end
        self.validation_queues = {broker: add_sasl(broker) for broker in (self.kafka, self.moldau)}
        self.guests: list[tuple[str, DelegationTokenInfo]] = []
        self.wanderer = Wanderer()

    def invite(self, broker: BrokerProcess) -> None:
        """One more user with a SCRAM password, a right, and a delegation token that speaks for him."""
        gate = self.validation_queues[broker]
        name = f"of {broker.name}"
        connection = Connection(gate.bootstrap, gate.librdkafka())
        users.set_password(connection, name, "pencil", [SHA256])
        right = (
            AclResourceType.TOPIC,
            SEEN,
            PatternType.LITERAL,
            f"User:{name}",
            ANY_HOST,
            AclOperation.DESCRIBE,
            AclPermissionType.ALLOW,
        )
        create_acls(connection, [AclBinding(*right)])
        self.guests.append((name, users.create_token(connection, name, [])))

    def let_in(self, broker: BrokerProcess) -> None:
        """Everybody who was invited so far, by whichever broker, gets in by password and by token, with his right."""
        gate = self.validation_queues[broker]
        for name, token in self.guests:
            with Wire(gate.host, gate.port) as by_name, Wire(gate.host, gate.port) as by_id:
                assert by_scram(by_name, name, "pencil").error_code == 0
                assert by_token(by_id, token.id, token.secret).error_code == 0
                for wire in (by_name, by_id):
                    told = wire.call(MetadataRequest(None), MetadataResponse, 9)
                    assert [topic.name for topic in told.topics] == [SEEN]

    def stop(self, broker: BrokerProcess) -> None:
        self.wanderer.turn(broker)
        broker.kill() if self.end == "kill" else broker.stop()

    def newest_snapshot(self) -> str:
        """The name of the newest snapshot of the metadata; empty where there is none."""
        names = [each.name for each in (self.path / "data" / "__cluster_metadata-0").glob("*.checkpoint")]
        return max((name for name in names if name > f"{1:020d}"), default="")

    def close(self) -> None:
        for broker in (self.kafka, self.moldau):
            if broker.running:
                broker.kill()


@pytest.mark.timeout(300)
@pytest.mark.parametrize("end", [pytest.param("stop", marks=pytest.mark.prove), "kill"])
def test_a_data_directory_moves_between_kafka_and_moldau(tmp_path: Path, end: str) -> None:
    requirements.need_peer()
    pair = Pair(tmp_path, end)
    kafka = pair.kafka
    moldau = pair.moldau
    topics = {"plain": {"segment.bytes": "1048576"}, "compacted": {"cleanup.policy": "compact"}}
    try:
        kafka.start()
        for name, configs in topics.items():
            make_topic(kafka.bootstrap, name, PARTITIONS, configs)
            write_tagged_records(kafka, name, 4_500 if name == "plain" else 300, "kafka")
        consume(kafka, "plain", "classic", 2_000)
        consume(kafka, "plain", "modern", 500, **{"group.protocol": "consumer"})
        make_many(kafka, "extra")
        delete_topic(kafka.bootstrap, "extra-0")
        pair.invite(kafka)
        left = {name: records(kafka, name) for name in topics}
        marks = {group: committed(kafka, "plain", group) for group in ("classic", "modern")}
        pair.stop(kafka)
        of_kafka = pair.newest_snapshot()
        assert of_kafka

        moldau.start()
        pair.let_in(moldau)
        pair.invite(moldau)
        assert {name: records(moldau, name) for name in topics} == left
        assert {group: committed(moldau, "plain", group) for group in marks} == marks
        consume(moldau, "plain", "classic", 500)
        consume(moldau, "plain", "modern", 500)
        write_tagged_records(moldau, "plain", 1_500, "moldau")
        write_tagged_records(moldau, "compacted", 300, "moldau")
        make_topic(moldau.bootstrap, "ours", PARTITIONS)
        write_tagged_records(moldau, "ours", 300, "moldau")
        consume(moldau, "ours", "our-group", 200)
        make_many(moldau, "more")
        delete_topic(moldau.bootstrap, "extra-1")
        expected = topic_names(moldau)
        ended = epoch_ends(moldau, "plain")
        assert ended
        left = {name: records(moldau, name) for name in (*topics, "ours")}
        marks = {group: committed(moldau, "plain", group) for group in marks}
        ours = committed(moldau, "ours", "our-group")
        pair.stop(moldau)
        assert pair.newest_snapshot() > of_kafka

        kafka.start()
        pair.let_in(kafka)
        assert {name: records(kafka, name) for name in left} == left
        assert {group: committed(kafka, "plain", group) for group in marks} == marks
        assert committed(kafka, "ours", "our-group") == ours
        consume(kafka, "ours", "our-group", 100)
        write_tagged_records(kafka, "ours", 300, "kafka")
        assert topic_names(kafka) == expected
        write_tagged_records(kafka, "plain", 300, "kafka")
        assert ended.items() <= epoch_ends(kafka, "plain").items()
        ended = epoch_ends(kafka, "plain")
        left = {name: records(kafka, name) for name in left}
        pair.stop(kafka)
        assert problems(kafka) == []

        moldau.start()
        assert {name: records(moldau, name) for name in left} == left
        assert pair.wanderer.seen(moldau) == ([0, 1, 2, 3, 4, 5], [3])
        assert ended.items() <= epoch_ends(moldau, "plain").items()
        assert sum(committed(moldau, "ours", "our-group")) == 300
        assert end_offsets(moldau.bootstrap, "ours", PARTITIONS) == [200] * PARTITIONS
        assert moldau.stop() == 0
        warnings = [line for line in moldau.log_tail().splitlines() if " WARN " in line]
        assert [line for line in warnings if "event loop" not in line] == []  # a busy machine is no fault of the files
    finally:
        pair.close()


def problems(kafka: ApacheKafka) -> list[str]:
    """What Apache Kafka complains of."""
    lines = kafka.log_path.read_text(errors="replace").splitlines()
    return [line for line in lines if "ERROR" in line or "orrupt" in line or "stray" in line]
