"""Consumer groups of real clients: members come and go, static members return, offsets are where they were left."""

from __future__ import annotations

import uuid

import confluent_kafka
import pytest

from tests.support.brokers.process import BrokerProcess
from tests.support.clients.group_members import MEMBERS, SESSION_TIMEOUT_MS, Member, shared_out
from tests.support.clients.producing import ProducerRecord, produce
from tests.support.waiting import wait_until

PARTITIONS = 6


def write_values(broker: BrokerProcess, topic: str, *, first: int, count: int) -> set[bytes]:
    """`count` values, dealt out over the partitions."""
    values = [b"value %d" % number for number in range(first, first + count)]
    records = [ProducerRecord(value, partition=number % PARTITIONS) for number, value in enumerate(values)]
    produce(broker.bootstrap, topic, records, settings={"linger.ms": 5})
    return set(values)


def seen_by(members: list[Member]) -> set[bytes]:
    return {value for member in members for _, _, value in member.seen}


@pytest.mark.parametrize("kind", MEMBERS, ids=lambda kind: kind.name)
def test_members_that_come_and_go_read_each_record_once(kind: type[Member], broker: BrokerProcess, new_topic) -> None:
    topic = new_topic(PARTITIONS)
    group = f"group-{uuid.uuid4().hex[:8]}"
    everyone: list[Member] = []
    try:
        for size in (1, 2, 3):
            everyone.append(kind(broker.bootstrap, group, topic).start())
            wait_until(lambda: shared_out(everyone, PARTITIONS), f"{size} members share the topic")
        sent = write_values(broker, topic, first=0, count=300)
        wait_until(lambda: seen_by(everyone) == sent, "all records seen by three members")
        gone = everyone[0]
        gone.stop()
        left = everyone[1:]
        wait_until(lambda: shared_out(left, PARTITIONS), "two members take over")
        sent |= write_values(broker, topic, first=300, count=300)
        wait_until(lambda: seen_by(everyone) == sent, "the rest seen by two members")
    finally:
        for member in everyone:
            member.stop()
    places = [(partition, offset) for member in everyone for partition, offset, _ in member.seen]
    # Every member left in order and had committed: nobody read anything twice.
    assert len(places) == len(set(places)) == 600


@pytest.mark.parametrize("kind", MEMBERS, ids=lambda kind: kind.name)
def test_a_static_member_that_returns_gets_its_partitions_back_and_disturbs_nobody(
    kind: type[Member], broker: BrokerProcess, new_topic
) -> None:
    topic = new_topic(PARTITIONS)
    group = f"group-{uuid.uuid4().hex[:8]}"
    stays = kind(broker.bootstrap, group, topic, "stays").start()
    wait_until(lambda: shared_out([stays], PARTITIONS), "the first member owns all")
    returns = kind(broker.bootstrap, group, topic, "returns").start()
    again = None
    try:
        wait_until(lambda: shared_out([stays, returns], PARTITIONS), "two members share the topic")
        wait_until(lambda: stays.assignments >= kind.assignments_to_share, "both were told so")
        assignments = stays.assignments
        owned = returns.owned
        returns.stop()
        again = kind(broker.bootstrap, group, topic, "returns").start()
        wait_until(lambda: again is not None and again.owned == owned, "the same instance owns the same partitions")
        sent = write_values(broker, topic, first=0, count=60)
        wait_until(lambda: seen_by([stays, again]) == sent, "all records seen")
        assert stays.assignments == assignments
    finally:
        for member in (stays, again):
            if member is not None:
                member.stop()


def test_a_second_consumer_with_a_taken_instance_id_fences_the_first(broker: BrokerProcess, new_topic) -> None:
    topic = new_topic()
    group = f"group-{uuid.uuid4().hex[:8]}"
    settings = {
        "bootstrap.servers": broker.bootstrap,
        "group.id": group,
        "group.instance.id": "one",
        "heartbeat.interval.ms": 200,
        "session.timeout.ms": SESSION_TIMEOUT_MS,
    }
    first = confluent_kafka.Consumer(settings)
    second = confluent_kafka.Consumer(settings)
    errors: list[int] = []

    def poll(consumer: confluent_kafka.Consumer) -> None:
        message = consumer.poll(0.05)
        if message is not None and message.error() is not None:
            errors.append(message.error().code())

    first.subscribe([topic])
    wait_until(lambda: poll(first) or bool(first.assignment()), "the first owns the partition")
    second.subscribe([topic])
    fenced = confluent_kafka.KafkaError.FENCED_INSTANCE_ID, confluent_kafka.KafkaError._FATAL
    try:
        wait_until(lambda: poll(second) or poll(first) or any(code in fenced for code in errors), "the first is fenced")
        wait_until(lambda: poll(second) or bool(second.assignment()), "the second owns the partition")
    finally:
        first.close()
        second.close()


def test_a_group_goes_on_from_its_committed_offsets(broker: BrokerProcess, new_topic) -> None:
    topic = new_topic(PARTITIONS)
    group = f"group-{uuid.uuid4().hex[:8]}"
    first = MEMBERS[0](broker.bootstrap, group, topic).start()
    sent = write_values(broker, topic, first=0, count=120)
    wait_until(lambda: seen_by([first]) == sent, "all seen")
    first.stop()
    more = write_values(broker, topic, first=120, count=120)
    second = MEMBERS[2](broker.bootstrap, group, topic).start()
    try:
        wait_until(lambda: seen_by([second]) >= more, "the new ones seen by another client of the group")
        assert seen_by([second]) == more
    finally:
        second.stop()
