"""Produce with a transactional id: which batches get into a transaction.

Apache Kafka verifies the partitions of concurrent requests together, and gives all of them the error code that fits the
version of one. So a scenario in which this verification fails runs alone.
"""

from __future__ import annotations

from typing import Any

from moldau.core.protocol.messages.delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopic,
)
from moldau.core.protocol.messages.describe_producers import (
    DescribeProducersRequest,
    DescribeProducersResponse,
    TopicRequest,
)
from moldau.core.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from tests.conformance.asking import Ask, Topic, alone, part, scenario
from tests.conformance.transacting import producer, read, show


def producers(ask: Ask, topic: Topic) -> Any:
    return ask.call(DescribeProducersRequest([TopicRequest(topic.name, [0])]), DescribeProducersResponse, 0)


@alone
def txn_produce_not_added(ask: Ask) -> None:
    """A batch for a partition that is not in the transaction is refused, in each version's words."""
    topic = ask.topic(2)
    me = producer(ask)
    me.add(topic.name, 0)
    for version in (3, 7, 10, 11):
        me.produce(topic, partition=1, version=version)
    me.produce(topic, partition=0, version=9)


@alone
def txn_produce_without_a_transaction(ask: Ask) -> None:
    """A batch of the older protocol where no transaction is open, or where it has ended."""
    topic = ask.topic()
    me = producer(ask)
    me.produce(topic, version=9)
    me.add(topic.name)
    me.produce(topic, version=9)
    me.end()
    me.at_rest()
    for version in (9, 11):
        me.produce(topic, version=version)


@scenario
def txn_produce_unknown_transaction(ask: Ask) -> None:
    """A batch for a transactional id that nobody knows, in both protocols."""
    topic = ask.topic()
    me = producer(ask)
    me.name = ask.name("unknown")
    for version in (9, 11, 12):
        me.produce(topic, version=version)


@scenario
def txn_produce_foreign_producer(ask: Ask) -> None:
    """A batch of a producer id that is not the transactional id's."""
    topic = ask.topic()
    me = producer(ask)
    me.add(topic.name)
    me.id += 500_000
    for version in (9, 12):
        me.produce(topic, version=version)


@scenario
def txn_produce_other_epoch(ask: Ask) -> None:
    """A first batch in an older or a newer epoch than the coordinator's is INVALID_PRODUCER_EPOCH."""
    topic = ask.topic()
    me = producer(ask)
    me.init()
    me.add(topic.name)
    for epoch in (me.epoch - 1, me.epoch + 1):
        me.epoch = epoch
        for version in (9, 12):
            me.produce(topic, version=version)


@scenario
def txn_produce_other_epoch_while_open(ask: Ask) -> None:
    """A batch in an older or a newer epoch where the partition knows the transaction already."""
    topic = ask.topic()
    me = producer(ask)
    me.init()
    me.add(topic.name)
    me.produce(topic)
    sequence = me.sequence
    for epoch in (me.epoch - 1, me.epoch + 1):
        me.epoch = epoch
        me.sequence = sequence
        me.produce(topic)


@scenario
def txn_produce_id_not_looked_at_again(ask: Ask) -> None:
    """Once a transaction is open in a partition, the transactional id of its batches is not looked at."""
    topic = ask.topic()
    me = producer(ask)
    me.add(topic.name)
    me.produce(topic)
    me.name = ask.name("unknown")
    me.produce(topic)


@scenario
def txn_produce_plain_batch(ask: Ask) -> None:
    """A batch outside of its producer's open transaction is INVALID_TXN_STATE."""
    topic = ask.topic()
    me = producer(ask)
    me.add(topic.name)
    me.produce(topic)
    me.produce(topic, transactional=False)
    ask.produce(topic, me.batch(transactional=False))


@scenario
def txn_produce_plain_batch_first(ask: Ask) -> None:
    """A plain batch in a request with a transactional id, where no transaction is open."""
    topic = ask.topic()
    me = producer(ask)
    me.produce(topic, transactional=False, version=9)
    me.produce(topic, transactional=False, version=12)
    show(ask, me)


@scenario
def txn_produce_without_its_id(ask: Ask) -> None:
    """A transactional batch in a request without a transactional id."""
    topic = ask.topic()
    me = producer(ask)
    ask.produce(topic, me.batch())
    me.add(topic.name)
    ask.produce(topic, me.batch())
    me.produce(topic)
    ask.produce(topic, me.batch())


@scenario
def txn_produce_beside_others(ask: Ask) -> None:
    """Others write on while a transaction is open; read_committed readers wait at its beginning."""
    topic = ask.topic()
    me = producer(ask)
    ask.fill(topic, 1)
    me.add(topic.name)
    me.produce(topic)
    ask.fill(topic, 2)
    read(ask, topic)
    ask.offsets(topic, (0, -1), isolation=1)
    ask.offsets(topic, (0, -1))
    me.end(commit=False)
    me.at_rest()
    read(ask, topic)


@scenario
def txn_produce_duplicate(ask: Ask) -> None:
    """A transactional batch sent again is answered with its offset."""
    topic = ask.topic()
    me = producer(ask)
    me.add(topic.name)
    me.produce(topic)
    me.sequence = 0
    me.produce(topic)
    me.sequence = 5
    me.produce(topic)


@scenario
def txn_produce_first_sequence(ask: Ask) -> None:
    """The first batch of a producer that the partition does not know, with a sequence above 0, by both protocols."""
    topic = ask.topic()
    for version in (11, 12):
        me = producer(ask, f"v{version}")
        if version < 12:
            me.add(topic.name)
        me.sequence = 3
        me.produce(topic, version=version)


@scenario
def txn_produce_next_transaction_sequence(ask: Ask) -> None:
    """Sequences go on in the next transaction of the older protocol, and begin again by KIP-890."""
    topic = ask.topic()
    me = producer(ask)
    for _ in range(2):
        me.add(topic.name)
        me.produce(topic)
        me.end()
        me.at_rest()
    for _ in range(2):
        me.produce(topic, version=12)
        me.end(version=5)
        me.at_rest()
    me.sequence = 1
    me.produce(topic, version=12)


@alone
def txn_produce_two_partitions(ask: Ask) -> None:
    """One request with two partitions, of which one is not in the transaction."""
    topic = ask.topic(2)
    me = producer(ask)
    me.add(topic.name, 0)
    for version in (11, 12):
        parts = [PartitionProduceData(index, me.batch()) for index in range(2)]
        data = TopicProduceData(topic.name, topic.id, parts)
        ask.call(ProduceRequest(me.name, -1, 30_000, [data]), ProduceResponse, version)
        me.sequence += 1
    show(ask, me)


@scenario
def txn_produce_to_a_compacted_topic(ask: Ask) -> None:
    """A topic that looks at records refuses those without a key, and a transaction goes on."""
    topic = ask.topic(cleanup_policy="compact")
    me = producer(ask)
    me.add(topic.name)
    me.produce(topic, b"keyless")
    me.end()
    me.at_rest()
    show(ask, me)


@scenario
def txn_producers_of_a_partition(ask: Ask) -> None:
    """Where a producer's transaction began is told while it is open, and which coordinator ended it afterwards."""
    topic = ask.topic()
    me = producer(ask)
    ask.fill(topic, 2)
    me.add(topic.name)
    me.produce(topic, b"a", b"b")
    producers(ask, topic)
    me.end()
    me.at_rest()
    producers(ask, topic)
    me.produce(topic, version=12)
    producers(ask, topic)


@scenario
def txn_open_in_two_partitions(ask: Ask) -> None:
    """An abort reaches every partition of its transaction."""
    one = ask.topic(1, "one")
    two = ask.topic(1, "two")
    me = producer(ask)
    for topic in (one, two):
        me.sequence = 0
        me.produce(topic, version=12)
    me.end(commit=False, version=5)
    me.at_rest()
    read(ask, one)
    read(ask, two)


@scenario
def txn_topic_deleted(ask: Ask) -> None:
    """A transaction ends though one of its topics is gone."""
    one = ask.topic(1, "one")
    two = ask.topic(1, "two")
    me = producer(ask)
    me.add(one.name)
    me.add(two.name)
    ask.delete(one)
    me.end()
    me.at_rest()
    show(ask, me)


@scenario
def txn_records_deleted_under_it(ask: Ask) -> None:
    """Records are deleted up to behind the beginning of an open transaction."""
    topic = ask.topic()
    me = producer(ask)
    ask.fill(topic, 1)
    me.add(topic.name)
    me.produce(topic)
    ask.fill(topic, 3)
    doomed = DeleteRecordsTopic(topic.name, [DeleteRecordsPartition(0, 2)])
    ask.call(DeleteRecordsRequest([doomed], 30_000), DeleteRecordsResponse, 2)
    for isolation in (0, 1):
        ask.fetch(topic, part(0, 2), isolation_level=isolation)
        ask.offsets(topic, (0, -1), isolation=isolation)
    me.produce(topic)
    me.end(commit=False)
    me.at_rest()
    ask.fetch(topic, part(0, 2), isolation_level=1)
