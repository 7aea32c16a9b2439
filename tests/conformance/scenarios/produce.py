"""Produce: where batches land, acknowledgements, what is refused and how."""

from __future__ import annotations

import struct
from typing import Any

from moldau.core.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from tests.conformance.asking import CLOSED, Ask, Topic, scenario
from tests.conformance.forge import (
    CONTROL,
    TRANSACTIONAL,
    Item,
    Sender,
    batch,
    one,
    several,
)
from tests.support.wire.connection import frame


def data(topic: Topic, *parts: tuple[int, Any]) -> TopicProduceData:
    return TopicProduceData(topic.name, topic.id, [PartitionProduceData(index, records) for index, records in parts])


def send(ask: Ask, *topics: TopicProduceData, acks: int = -1, version: int = 9) -> Any:
    return ask.call(ProduceRequest(None, acks, 30_000, list(topics)), ProduceResponse, version)


# Where batches land


@scenario
def produce_lands_at_the_end(ask: Ask) -> None:
    """Batches get the next offsets, and each answer tells the first of its batch and the log's start."""
    topic = ask.topic()
    for version in range(3, 14):
        ask.produce(topic, several(version, ask.now), version=version)
    ask.fetch(topic)


@scenario
def produce_to_several_partitions(ask: Ask) -> None:
    """A request for several partitions and topics is answered for each of them."""
    topic = ask.topic(3, "a")
    other = ask.topic(1, "b")
    records = one(ask.now)
    send(ask, data(topic, (2, records), (0, records)), data(other, (0, records)))


@scenario
def produce_with_acks_one(ask: Ask) -> None:
    """acks=1 is answered like acks=all on a partition with one replica."""
    topic = ask.topic()
    ask.produce(topic, one(ask.now), acks=1)
    ask.produce(topic, one(ask.now), acks=1, version=13)


@scenario
def produce_without_acks(ask: Ask) -> None:
    """acks=0 gets no answer at all: the next answer on the connection belongs to the next request."""
    topic = ask.topic()
    ask.wire.send(ProduceRequest(None, 0, 1000, [data(topic, (0, one(ask.now)))]), 9)
    ask.produce(topic, one(ask.now))


@scenario
def produce_without_acks_to_nowhere(ask: Ask) -> None:
    """acks=0 with an error closes the connection, the only way to tell."""
    ask.wire.send(ProduceRequest(None, 0, 1000, [data(Topic(ask.name("absent")), (0, one(ask.now)))]), 9)
    ask.note("after the refused request", CLOSED if ask.wire.closed_by_broker() else "open")


@scenario
def produce_with_acks_two(ask: Ask) -> None:
    """acks outside -1, 0 and 1 is refused for every partition."""
    topic = ask.topic(2)
    for acks in (2, -2, 100):
        send(ask, data(topic, (0, one(ask.now)), (1, one(ask.now))), acks=acks)
    ask.offsets(topic, (0, -1))


@scenario
def produce_nothing(ask: Ask) -> None:
    """A request without topics, and one without partitions, are answered empty."""
    topic = ask.topic()
    send(ask)
    send(ask, data(topic))
    send(ask, data(Topic(ask.name("absent"))))


@scenario
def produce_partition_twice(ask: Ask) -> None:
    """A partition that comes twice in a request is answered once, and the last batch counts."""
    topic = ask.topic()
    send(ask, data(topic, (0, one(ask.now)), (0, several(2, ask.now))))
    ask.offsets(topic, (0, -1))


# Places that are not there


@scenario
def produce_unknown_topic(ask: Ask) -> None:
    """A topic that does not exist is answered UNKNOWN_TOPIC_OR_PARTITION and is not made by producing."""
    missing = Topic(ask.name("absent"))
    for version in (3, 7, 9, 12):
        ask.produce(missing, one(ask.now), version=version)
    ask.note("made by it", ask.exists(missing.name))


@scenario
def produce_bad_topic_name(ask: Ask) -> None:
    """A name that no topic can have is answered like an unknown topic."""
    for name in ("", "a b", "..", "x" * 250):
        ask.produce(Topic(name), one(ask.now))


@scenario
def produce_unknown_partition(ask: Ask) -> None:
    """An index beyond the topic's partitions, or a negative one, is answered UNKNOWN_TOPIC_OR_PARTITION."""
    topic = ask.topic(2)
    for index in (2, -1, 1 << 30):
        ask.produce(topic, one(ask.now), index)


@scenario
def produce_unknown_topic_id(ask: Ask) -> None:
    """From version 13 on an unknown id, zero included, is answered UNKNOWN_TOPIC_ID with the id."""
    ask.produce(Topic("", bytes(range(16))), one(ask.now), version=13)
    ask.produce(Topic("", bytes(16)), one(ask.now), version=13)


@scenario
def produce_unknown_partition_by_id(ask: Ask) -> None:
    """An index beyond the partitions of a topic named by id is answered UNKNOWN_TOPIC_OR_PARTITION."""
    topic = ask.topic()
    ask.produce(topic, one(ask.now), 1, version=13)


@scenario
def produce_good_and_bad_together(ask: Ask) -> None:
    """A refused partition does not keep its neighbours in the request from being appended."""
    topic = ask.topic(2)
    send(ask, data(topic, (0, one(ask.now)), (7, one(ask.now)), (1, one(ask.now)[:-1] + b"x")))
    ask.offsets(topic, (0, -1), (1, -1))


@scenario
def produce_good_and_unreadable_together(ask: Ask) -> None:
    """A batch of an unknown magic is refused, and what becomes of its neighbours in the request."""
    topic = ask.topic(2)
    send(ask, data(topic, (0, one(ask.now)), (1, one(ask.now, magic=3))))
    ask.offsets(topic, (0, -1), (1, -1))


@scenario
def produce_internal_topic(ask: Ask) -> None:
    """The offsets topic takes no records from clients."""
    ask.produce(Topic("__consumer_offsets"), one(ask.now))


@scenario
def produce_to_deleted_topic(ask: Ask) -> None:
    """A topic that was deleted is unknown by name, and its id as well."""
    topic = ask.topic()
    ask.fill(topic)
    ask.delete(topic)
    ask.produce(topic, one(ask.now))
    ask.produce(topic, one(ask.now), version=13)


# Batches that are none


@scenario
def produce_wrong_crc(ask: Ask) -> None:
    """A batch whose bytes do not fit its CRC is CORRUPT_MESSAGE."""
    topic = ask.topic()
    good = one(ask.now)
    ask.produce(topic, good[:-1] + bytes([good[-1] ^ 1]))
    ask.produce(topic, good[:17] + b"\0\0\0\0" + good[21:])


@scenario
def produce_old_magic(ask: Ask) -> None:
    """Message formats 0 and 1 are INVALID_RECORD."""
    topic = ask.topic()
    ask.produce(topic, one(ask.now, magic=0))
    ask.produce(topic, one(ask.now, magic=1))


@scenario
def produce_future_magic(ask: Ask) -> None:
    """A magic byte above 2 is CORRUPT_MESSAGE."""
    topic = ask.topic()
    ask.produce(topic, one(ask.now, magic=3))
    ask.produce(topic, one(ask.now, magic=127))


@scenario
def produce_empty_records(ask: Ask) -> None:
    """Zero bytes of records are INVALID_RECORD."""
    ask.produce(ask.topic(), b"")


@scenario
def produce_truncated(ask: Ask) -> None:
    """A batch that is cut short parses as no batch at all: INVALID_RECORD."""
    topic = ask.topic()
    good = one(ask.now)
    for kept in (len(good) - 1, 61, 60, 17, 16, 5):
        ask.produce(topic, good[:kept])


@scenario
def produce_two_batches(ask: Ask) -> None:
    """More than one batch for a partition is INVALID_RECORD."""
    ask.produce(ask.topic(), one(ask.now) + one(ask.now))


@scenario
def produce_bytes_behind(ask: Ask) -> None:
    """A few bytes behind the batch are ignored; enough for another header are CORRUPT_MESSAGE."""
    topic = ask.topic()
    ask.produce(topic, one(ask.now) + b"x" * 5)
    ask.produce(topic, one(ask.now) + b"x" * 20)
    ask.fetch(topic)


@scenario
def produce_small_length_field(ask: Ask) -> None:
    """A batch whose length field is below a batch's smallest size is CORRUPT_MESSAGE."""
    topic = ask.topic()
    good = one(ask.now)
    for length in (13, 0, -1):
        ask.produce(topic, good[:8] + struct.pack(">i", length) + good[12:])


@scenario
def produce_length_between(ask: Ask) -> None:
    """A length field that ends the batch inside its header or records does not fit the CRC."""
    topic = ask.topic()
    good = one(ask.now)
    for length in (14, 40, len(good) - 13):
        ask.produce(topic, good[:8] + struct.pack(">i", length) + good[12:])


@scenario
def produce_base_offset_set(ask: Ask) -> None:
    """A first offset other than 0 is INVALID_RECORD."""
    topic = ask.topic()
    ask.produce(topic, one(ask.now, base_offset=5))
    ask.produce(topic, one(ask.now, base_offset=-1))


@scenario
def produce_count_too_large(ask: Ask) -> None:
    """A record count that does not fit the last offset delta is INVALID_RECORD."""
    topic = ask.topic()
    ask.produce(topic, one(ask.now, count=3))
    ask.produce(topic, several(3, ask.now, last_delta=5))


@scenario
def produce_count_zero(ask: Ask) -> None:
    """A batch that says it has no records, or fewer, is INVALID_RECORD."""
    topic = ask.topic()
    ask.produce(topic, one(ask.now, count=0, last_delta=-1))
    ask.produce(topic, one(ask.now, count=-1, last_delta=-2))


@scenario
def produce_count_beyond_the_records(ask: Ask) -> None:
    """A count and last delta that agree but exceed the records there are is refused."""
    topic = ask.topic()
    ask.produce(topic, batch([Item(), Item()], ask.now, count=3, last_delta=2))


@scenario
def produce_control_batch(ask: Ask) -> None:
    """Clients write no control batches: INVALID_RECORD."""
    ask.produce(ask.topic(), one(ask.now, attributes=CONTROL))


@scenario
def produce_transactional_without_id(ask: Ask) -> None:
    """A transactional batch in a request without a transactional id is refused."""
    topic = ask.topic()
    ask.produce(topic, several(1, ask.now, sender=Sender(4000, 0, 0), attributes=TRANSACTIONAL))


@scenario
def produce_too_large(ask: Ask) -> None:
    """A batch above max.message.bytes is MESSAGE_TOO_LARGE; one of exactly that size is taken."""
    good = one(ask.now, b"x" * 1000)
    topic = ask.topic(max_message_bytes=str(len(good)))
    ask.produce(topic, good)
    ask.produce(topic, one(ask.now, b"x" * 1001))


@scenario
def produce_larger_than_segment(ask: Ask) -> None:
    """A batch larger than a segment is RECORD_LIST_TOO_LARGE."""
    topic = ask.topic(segment_bytes=str(1 << 20), max_message_bytes=str(4 << 20))
    ask.produce(topic, one(ask.now, b"x" * (1 << 20)))


@scenario
def produce_min_insync_above_replicas(ask: Ask) -> None:
    """min.insync.replicas above the replication factor counts as the replication factor."""
    topic = ask.topic(min_insync_replicas="3")
    ask.produce(topic, one(ask.now))


@scenario
def produce_pipelined(ask: Ask) -> None:
    """Requests sent at once on one connection are appended and answered in order."""
    topic = ask.topic()
    sent = [
        ask.wire.send(ProduceRequest(None, -1, 30_000, [data(topic, (0, several(count, ask.now)))]), 9)
        for count in (1, 2, 3, 4)
    ]
    for each in sent:
        ask.note("answer", ask.wire.receive(each, ProduceResponse, 9))


@scenario
def produce_version_not_served(ask: Ask) -> None:
    """Produce 0 to 2 are advertised and not served: the connection closes."""
    topic = ask.topic()
    request = ProduceRequest(None, -1, 1000, [data(topic, (0, one(ask.now)))])
    good = frame(request, 3, 1)
    for version in (0, 1, 2, 14):
        ask.frame(f"version {version}", good[:2] + struct.pack(">h", version) + good[4:])
