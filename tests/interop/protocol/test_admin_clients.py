"""The admin clients of three libraries: topics grow, records go, groups are listed, described and deleted."""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Iterator
from typing import Any

import aiokafka
import kafka
import pytest
from aiokafka.admin import AIOKafkaAdminClient, NewPartitions, RecordsToDelete
from confluent_kafka import (
    ConsumerGroupState,
    ConsumerGroupTopicPartitions,
    ElectionType,
    TopicCollection,
    TopicPartition,
)
from confluent_kafka.admin import NewPartitions as MorePartitions
from confluent_kafka.admin import OffsetSpec

from tests.support.brokers.process import BrokerProcess
from tests.support.clients.group_members import ConfluentMember
from tests.support.clients.libraries import Confluent
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import admin_client

PATIENCE_S = 30.0


@pytest.fixture
def topic(broker: BrokerProcess, new_topic) -> str:
    """Two partitions, ten records in the first."""
    name: str = new_topic(2)
    Confluent(broker.bootstrap).produce(name, [b"%d" % number for number in range(10)], "none")
    return name


@pytest.fixture
def group(broker: BrokerProcess, topic: str) -> Iterator[str]:
    """A group of one member that has read and committed everything, and is still there."""
    name = f"group-{uuid.uuid4().hex[:12]}"
    member = ConfluentMember(broker.bootstrap, name, topic).start()
    try:
        wait_until(lambda: len(member.seen) == 10, "all records are read")
        yield name
    finally:
        member.stop()


def left(broker: BrokerProcess, topic: str) -> str:
    """A group that was committed to and that nobody is in."""
    name = f"group-{uuid.uuid4().hex[:12]}"
    offsets = [TopicPartition(topic, partition, 3) for partition in (0, 1)]
    asked = ConsumerGroupTopicPartitions(name, offsets)
    admin = admin_client(broker.bootstrap)  # kept by name: one that is collected answers nothing
    admin.alter_consumer_group_offsets([asked])[name].result(PATIENCE_S)
    return name


def test_confluent_adds_partitions_and_deletes_records(broker: BrokerProcess, topic: str) -> None:
    admin = admin_client(broker.bootstrap)
    admin.create_partitions([MorePartitions(topic, 3)])[topic].result(PATIENCE_S)
    one = TopicCollection([topic])
    wait_until(lambda: len(admin.describe_topics(one)[topic].result(PATIENCE_S).partitions) == 3, "three partitions")
    (deleted,) = admin.delete_records([TopicPartition(topic, 0, 4)]).values()
    assert deleted.result(PATIENCE_S).low_watermark == 4
    earliest = OffsetSpec.earliest()  # type: ignore[no-untyped-call]
    (found,) = admin.list_offsets({TopicPartition(topic, 0): earliest}).values()
    assert found.result(PATIENCE_S).offset == 4


def test_confluent_elects_and_describes_the_cluster(broker: BrokerProcess, topic: str) -> None:
    admin = admin_client(broker.bootstrap)
    election = admin.elect_leaders(ElectionType.PREFERRED, [TopicPartition(topic, 0)]).result(PATIENCE_S)
    assert [error.code() for error in election.values()] == [84]  # it leads already
    cluster = admin.describe_cluster(include_authorized_operations=True).result(PATIENCE_S)
    assert [(node.id, node.port) for node in cluster.nodes] == [(1, broker.port)]


def test_confluent_lists_describes_and_deletes_groups(broker: BrokerProcess, topic: str, group: str) -> None:
    admin = admin_client(broker.bootstrap)
    stable = admin.list_consumer_groups(states={ConsumerGroupState.STABLE}).result(PATIENCE_S)
    assert stable.errors == []
    assert group in {listed.group_id for listed in stable.valid}
    empty = admin.list_consumer_groups(states={ConsumerGroupState.EMPTY}).result(PATIENCE_S)
    assert group not in {listed.group_id for listed in empty.valid}
    described = admin.describe_consumer_groups([group])[group].result(PATIENCE_S)
    (member,) = described.members
    owned = {(part.topic, part.partition) for part in member.assignment.topic_partitions}
    assert (described.state, owned) == (ConsumerGroupState.STABLE, {(topic, 0), (topic, 1)})
    gone = left(broker, topic)
    outcome = admin.delete_consumer_groups([group, gone, "nobody"])
    assert outcome[gone].exception(PATIENCE_S) is None
    codes = {name: outcome[name].exception(PATIENCE_S).args[0].code() for name in (group, "nobody")}
    assert codes == {group: 68, "nobody": 69}


def test_kafka_python_administers_the_cluster_and_its_groups(broker: BrokerProcess, topic: str, group: str) -> None:
    admin = kafka.KafkaAdminClient(bootstrap_servers=broker.bootstrap)
    try:
        assert broker.port in [each["port"] for each in admin.describe_cluster()["brokers"]]
        # Before the topic grows: the group shares it out anew as soon as its member notices.
        assert group in str(admin.list_groups(states_filter=["Stable"], types_filter=["classic"]))
        assert group not in str(admin.list_groups(states_filter=["Empty"]))
        admin.create_partitions({topic: 3}, timeout_ms=30_000)
        wait_until(lambda: len(admin.describe_topics([topic])[0]["partitions"]) == 3, "three partitions")
        begins = kafka.TopicPartition(topic, 0)
        deleted = admin.delete_records({begins: 4})
        assert deleted[begins]["low_watermark"] == 4
        assert topic in str(admin.describe_log_dirs({topic: [0]}))
        assert admin.list_partition_reassignments() == {}
        refused = admin.delete_group_offsets(group, [begins])
        assert refused[begins] is kafka.errors.GroupSubscribedToTopicError
        gone = left(broker, topic)
        assert admin.delete_group_offsets(gone, [begins])[begins] is kafka.errors.NoError
        assert gone in str(admin.delete_groups([gone]))
        assert gone not in str(admin.list_groups())
    finally:
        admin.close()


def test_kafka_python_describes_the_quorum(broker: BrokerProcess) -> None:
    admin = kafka.KafkaAdminClient(bootstrap_servers=broker.bootstrap)
    try:
        assert admin.describe_metadata_quorum()["topics"][0]["partitions"][0]["leader_id"] == 1
    finally:
        admin.close()


def test_aiokafka_administers_the_cluster_and_its_groups(broker: BrokerProcess, topic: str, group: str) -> None:
    async def ask() -> None:
        admin = AIOKafkaAdminClient(bootstrap_servers=broker.bootstrap)
        await admin.start()
        try:
            # Before the topic grows: the group shares it out anew as soon as its member notices.
            listed = await admin.list_consumer_groups()
            assert (group, "consumer") in listed
            (described,) = await admin.describe_consumer_groups([group])
            assert (described.groups[0][1], described.groups[0][2]) == (group, "Stable")
            answer: Any = await admin.create_partitions({topic: NewPartitions(3)}, timeout_ms=30_000)
            assert [error for _, error, _ in answer.topic_errors] == [0]
            begins = aiokafka.TopicPartition(topic, 0)
            assert await admin.delete_records({begins: RecordsToDelete(4)}, timeout_ms=30_000) == {begins: 4}
            cluster = await admin.describe_cluster()
            assert broker.port in [each["port"] for each in cluster["brokers"]]
        finally:
            await admin.close()

    asyncio.run(asyncio.wait_for(ask(), PATIENCE_S))
