"""Fetch without a session: what is read, limits, waiting, epochs, places that are not there."""

from __future__ import annotations

import time
from typing import Any

from moldau.core.protocol.messages.fetch import FetchRequest, FetchResponse, FetchTopic, ReplicaState
from tests.conformance.asking import Ask, Topic, part, scenario
from tests.conformance.forge import Item, batch, one, several

HERE_AND_NOW = {"max_wait_ms": 0, "min_bytes": 0}
# Who was asked to wait this long, and answers in less, did not wait: also where the machine stalls for seconds.
LONG_MS = 25_000
AT_ONCE_MS = 20_000


def ask_for(ask: Ask, *topics: FetchTopic, version: int = 12, **more: Any) -> Any:
    return ask.call(FetchRequest(topics=list(topics), **{**HERE_AND_NOW, **more}), FetchResponse, version)


def took_ms(ask: Ask, topic: Topic, **more: Any) -> float:
    """How long an unnoted fetch of partition 0 took."""
    begun = time.monotonic()
    asked = more.pop("asked", None) or [part()]
    ask.quiet(FetchRequest(topics=[FetchTopic(topic.name, topic.id, asked)], **more), FetchResponse, 12)
    return (time.monotonic() - begun) * 1000


@scenario
def fetch_in_every_form(ask: Ask) -> None:
    """Stored batches come back as they are, in every version's form."""
    topic = ask.topic()
    ask.fill(topic, 1, 2, 3)
    for version in range(4, 19):
        ask.fetch(topic, version=version)


@scenario
def fetch_from_the_middle(ask: Ask) -> None:
    """An offset inside a batch returns that batch from its start."""
    topic = ask.topic()
    ask.fill(topic, 3, 3)
    ask.fetch(topic, part(0, 4))
    ask.fetch(topic, part(0, 3))
    ask.fetch(topic, part(0, 2))


@scenario
def fetch_at_the_end(ask: Ask) -> None:
    """The log's end is a good offset with nothing behind it."""
    topic = ask.topic()
    ask.fill(topic, 3)
    ask.fetch(topic, part(0, 3))


@scenario
def fetch_beyond_the_end(ask: Ask) -> None:
    """An offset beyond the end is OFFSET_OUT_OF_RANGE."""
    topic = ask.topic()
    ask.fill(topic, 3)
    ask.fetch(topic, part(0, 4))
    ask.fetch(topic, part(0, 2**62))


@scenario
def fetch_negative_offset(ask: Ask) -> None:
    """A negative offset is OFFSET_OUT_OF_RANGE."""
    topic = ask.topic()
    ask.fill(topic, 3)
    ask.fetch(topic, part(0, -1))
    ask.fetch(topic, part(0, -(2**63)))


@scenario
def fetch_empty_log(ask: Ask) -> None:
    """An empty log is read at 0 and nowhere else."""
    topic = ask.topic()
    ask.fetch(topic)
    ask.fetch(topic, part(0, 1))


@scenario
def fetch_unknown_topic(ask: Ask) -> None:
    """An unknown name is UNKNOWN_TOPIC_OR_PARTITION and makes no topic."""
    missing = Topic(ask.name("absent"))
    for version in (4, 11, 12):
        ask.fetch(missing, part(0), part(1), version=version)
    ask.note("made by it", ask.exists(missing.name))


@scenario
def fetch_unknown_id(ask: Ask) -> None:
    """An unknown id, zero included, is UNKNOWN_TOPIC_ID."""
    ask.fetch(Topic("", bytes(range(16))), version=13)
    ask.fetch(Topic("", bytes(16)), version=16)


@scenario
def fetch_unknown_partition(ask: Ask) -> None:
    """An index that the topic does not have is UNKNOWN_TOPIC_OR_PARTITION, by name and by id."""
    topic = ask.topic()
    ask.fetch(topic, part(1), part(-1))
    ask.fetch(topic, part(1), version=13)


@scenario
def fetch_error_order(ask: Ask) -> None:
    """Unknown partitions are listed behind all others."""
    topic = ask.topic(2, "a")
    other = ask.topic(1, "b")
    missing = Topic(ask.name("absent"))
    parts = [FetchTopic(each.name, each.id, [part()]) for each in (missing, topic, other)]
    ask_for(ask, *parts)
    ask.fetch(topic, part(7), part(1), part(0))


@scenario
def fetch_error_order_by_id(ask: Ask) -> None:
    """Unknown ids are listed behind all others too."""
    topic = ask.topic(2, "a")
    other = ask.topic(1, "b")
    missing = Topic("", bytes(range(16)))
    parts = [FetchTopic(each.name, each.id, [part()]) for each in (topic, missing, other)]
    ask_for(ask, *parts, version=13)


@scenario
def fetch_order_of_the_request(ask: Ask) -> None:
    """Partitions are answered in the order they were asked for."""
    topic = ask.topic(3, "a")
    other = ask.topic(2, "b")
    ask_for(
        ask,
        FetchTopic(other.name, other.id, [part(1), part(0)]),
        FetchTopic(topic.name, topic.id, [part(2), part(0), part(1)]),
    )


@scenario
def fetch_topic_named_twice(ask: Ask) -> None:
    """A topic that comes in pieces is answered as asked."""
    topic = ask.topic(2, "a")
    other = ask.topic(1, "b")
    ask_for(
        ask,
        FetchTopic(topic.name, topic.id, [part(1)]),
        FetchTopic(other.name, other.id, [part(0)]),
        FetchTopic(topic.name, topic.id, [part(0)]),
    )


@scenario
def fetch_partition_named_twice(ask: Ask) -> None:
    """Of a partition that comes twice the last place counts."""
    topic = ask.topic()
    ask.fill(topic, 1, 1, 1)
    ask.fetch(topic, part(0, 0), part(0, 2))


@scenario
def fetch_nothing(ask: Ask) -> None:
    """No topics, and a topic without partitions, are answered at once."""
    topic = ask.topic()
    ask_for(ask, max_wait_ms=5000, min_bytes=1)
    ask_for(ask, FetchTopic(topic.name, topic.id, []), max_wait_ms=5000, min_bytes=1)


# Limits


@scenario
def fetch_partition_limit_cuts(ask: Ask) -> None:
    """Bytes beyond the partition's limit are cut inside a batch."""
    topic = ask.topic()
    ask.fill(topic, 3, 3, 3)
    ask.fetch(topic, part(0, 0, partition_max_bytes=150))


@scenario
def fetch_first_batch_always(ask: Ask) -> None:
    """The first batch comes whole however small the limits are."""
    topic = ask.topic()
    ask.fill(topic, 30, 1)
    ask.fetch(topic, part(0, 0, partition_max_bytes=1))
    ask.fetch(topic, part(0, 0, partition_max_bytes=0))
    ask.fetch(topic, max_bytes=1)


@scenario
def fetch_first_batch_only_of_the_first(ask: Ask) -> None:
    """Only the first partition with records exceeds the limits; the later ones get nothing then."""
    topic = ask.topic(3)
    for index in (1, 2):
        ask.fill(topic, 3, partition=index)
    tight = {"partition_max_bytes": 1}
    ask.fetch(topic, part(0, 0, **tight), part(1, 0, **tight), part(2, 0, **tight))


@scenario
def fetch_total_limit(ask: Ask) -> None:
    """max_bytes is shared by the partitions in their order."""
    topic = ask.topic(3)
    for index in range(3):
        ask.fill(topic, 3, 3, partition=index)
    ask.fetch(topic, part(0), part(1), part(2), max_bytes=300)


@scenario
def fetch_total_limit_zero(ask: Ask) -> None:
    """With max_bytes 0 the first batch still comes."""
    topic = ask.topic()
    ask.fill(topic, 3)
    ask.fetch(topic, max_bytes=0)


@scenario
def fetch_total_limit_negative(ask: Ask) -> None:
    """A negative max_bytes is refused as a server error."""
    topic = ask.topic()
    ask.fill(topic, 3)
    ask.fetch(topic, max_bytes=-1)


@scenario
def fetch_partition_limit_negative(ask: Ask) -> None:
    """A negative partition limit."""
    topic = ask.topic()
    ask.fill(topic, 3)
    ask.fetch(topic, part(0, 0, partition_max_bytes=-1))


@scenario
def fetch_ends_with_the_segment(ask: Ask) -> None:
    """One answer does not go on in the next segment."""
    topic = ask.topic(segment_bytes=str(1 << 20))
    for _ in range(3):
        ask.produce(topic, one(ask.now, b"x" * 500_000))
    ask.fetch(topic, part(0, 0, partition_max_bytes=4 << 20))
    ask.fetch(topic, part(0, 2, partition_max_bytes=4 << 20))


# Waiting


@scenario
def fetch_waits_for_its_time(ask: Ask) -> None:
    """With too little there, the answer waits until max_wait_ms is over."""
    topic = ask.topic()
    ask.note("waited", took_ms(ask, topic, max_wait_ms=300, min_bytes=1) >= 290)
    ask.fetch(topic, max_wait_ms=300, min_bytes=1)


@scenario
def fetch_min_bytes_zero(ask: Ask) -> None:
    """With min_bytes 0 nothing is waited for."""
    topic = ask.topic()
    ask.note("at once", took_ms(ask, topic, max_wait_ms=LONG_MS, min_bytes=0) < AT_ONCE_MS)


@scenario
def fetch_enough_there(ask: Ask) -> None:
    """With enough there the answer comes at once."""
    topic = ask.topic()
    ask.fill(topic)
    ask.note("at once", took_ms(ask, topic, max_wait_ms=LONG_MS, min_bytes=1) < AT_ONCE_MS)


@scenario
def fetch_woken_by_a_batch(ask: Ask) -> None:
    """A batch that arrives ends the wait."""
    topic = ask.topic()
    request = FetchRequest(topics=[FetchTopic(topic.name, topic.id, [part()])], max_wait_ms=30_000, min_bytes=1)
    other = ask.another()
    sent = other.send(request, 12)
    ask.fill(topic, 2)
    ask.note("answer", other.receive(sent, FetchResponse, 12))


@scenario
def fetch_min_bytes_above_the_first_batch(ask: Ask) -> None:
    """A wait for more bytes goes on when too few arrive, and ends when enough have."""
    topic = ask.topic()
    ask.fill(topic, 1)
    request = FetchRequest(topics=[FetchTopic(topic.name, topic.id, [part()])], max_wait_ms=30_000, min_bytes=150)
    other = ask.another()
    sent = other.send(request, 12)
    ask.fill(topic, 1)
    ask.fill(topic, 1)
    answer = other.receive(sent, FetchResponse, 12)
    ask.note("enough", len(answer.responses[0].partitions[0].records) >= 150)


@scenario
def fetch_min_bytes_of_several_partitions(ask: Ask) -> None:
    """min_bytes counts over all partitions."""
    topic = ask.topic(2)
    for index in (0, 1):
        ask.fill(topic, 1, partition=index)
    asked = [part(0), part(1)]
    ask.note("at once", took_ms(ask, topic, asked=asked, max_wait_ms=LONG_MS, min_bytes=120) < AT_ONCE_MS)


@scenario
def fetch_min_bytes_above_max_bytes(ask: Ask) -> None:
    """min_bytes above max_bytes counts as max_bytes."""
    topic = ask.topic()
    ask.fill(topic, 3, 3)
    ask.note("at once", took_ms(ask, topic, max_wait_ms=LONG_MS, min_bytes=1 << 20, max_bytes=100) < AT_ONCE_MS)


@scenario
def fetch_read_error_ends_the_wait(ask: Ask) -> None:
    """An offset out of range in one partition answers for all at once."""
    topic = ask.topic(2)
    asked = [part(0), part(1, 9)]
    ask.note("at once", took_ms(ask, topic, asked=asked, max_wait_ms=LONG_MS, min_bytes=1) < AT_ONCE_MS)


@scenario
def fetch_unknown_partition_does_not_end_the_wait(ask: Ask) -> None:
    """An unknown partition beside a good one waits the full time; alone it does not."""
    topic = ask.topic()
    asked = [part(0), part(9)]
    ask.note("waited", took_ms(ask, topic, asked=asked, max_wait_ms=300, min_bytes=1) >= 290)
    ask.note("alone", took_ms(ask, topic, asked=[part(9)], max_wait_ms=LONG_MS, min_bytes=1) < AT_ONCE_MS)


@scenario
def fetch_negative_wait(ask: Ask) -> None:
    """A negative max_wait_ms is no wait."""
    topic = ask.topic()
    ask.note("at once", took_ms(ask, topic, max_wait_ms=-1, min_bytes=1) < AT_ONCE_MS)


@scenario
def fetch_answers_in_order(ask: Ask) -> None:
    """A waiting Fetch holds back the answers behind it on its connection."""
    topic = ask.topic()
    asked = [FetchTopic(topic.name, topic.id, [part()])]
    first = ask.wire.send(FetchRequest(topics=asked, max_wait_ms=300, min_bytes=1), 12)
    second = ask.wire.send(FetchRequest(topics=asked, max_wait_ms=0, min_bytes=0), 12)
    frames = [ask.wire.receive_frame()[:4] for _ in (1, 2)]
    ask.note("order kept", [int.from_bytes(each) for each in frames] == [first, second])


# Epochs, isolation, replicas


@scenario
def fetch_current_epoch(ask: Ask) -> None:
    """The leader's epoch, and -1, are good."""
    topic = ask.topic()
    ask.fill(topic, 1)
    ask.fetch(topic, part(0, 0, current_leader_epoch=0))
    ask.fetch(topic, part(0, 0, current_leader_epoch=-1))


@scenario
def fetch_future_epoch(ask: Ask) -> None:
    """A leader epoch that is not known yet is UNKNOWN_LEADER_EPOCH."""
    topic = ask.topic()
    ask.fetch(topic, part(0, 0, current_leader_epoch=5))
    ask.fetch(topic, part(0, 0, current_leader_epoch=5), version=16)


@scenario
def fetch_last_fetched_epoch(ask: Ask) -> None:
    """A last fetched epoch that fits the log is no divergence."""
    topic = ask.topic()
    ask.fill(topic, 2)
    ask.fetch(topic, part(0, 1, last_fetched_epoch=0))


@scenario
def fetch_last_fetched_epoch_unknown(ask: Ask) -> None:
    """A last fetched epoch above all known ones is OFFSET_OUT_OF_RANGE."""
    topic = ask.topic()
    ask.fill(topic, 2)
    ask.fetch(topic, part(0, 1, last_fetched_epoch=9))


@scenario
def fetch_diverging_offset(ask: Ask) -> None:
    """An offset behind the end of its epoch is told where that epoch ends."""
    topic = ask.topic()
    ask.fill(topic, 2)
    ask.fetch(topic, part(0, 5, last_fetched_epoch=0))
    ask.fetch(topic, part(0, 5, last_fetched_epoch=0), isolation_level=1)


@scenario
def fetch_read_committed(ask: Ask) -> None:
    """read_committed without transactions sees all, with an empty list of aborted ones."""
    topic = ask.topic()
    ask.fill(topic, 2)
    ask.fetch(topic, isolation_level=1)
    ask.fetch(topic, part(0, 2), isolation_level=1)
    ask.fetch(topic, part(0, 9), part(3), isolation_level=1)


@scenario
def fetch_unknown_isolation(ask: Ask) -> None:
    """An isolation level that nobody knows."""
    topic = ask.topic()
    ask.fill(topic, 2)
    ask.fetch(topic, isolation_level=7)


@scenario
def fetch_as_a_stranger_replica(ask: Ask) -> None:
    """A replica id that is not a replica of the partition is refused."""
    topic = ask.topic()
    ask.fill(topic, 2)
    ask.fetch(topic, replica_id=99)
    ask.fetch(topic, version=15, replica_state=ReplicaState(99, 1))


@scenario
def fetch_as_a_debugging_consumer(ask: Ask) -> None:
    """Replica id -2 reads like a consumer."""
    topic = ask.topic()
    ask.fill(topic, 2)
    ask.fetch(topic, replica_id=-2)


@scenario
def fetch_with_a_rack(ask: Ask) -> None:
    """A rack that no replica is in changes nothing."""
    topic = ask.topic()
    ask.fill(topic, 2)
    ask.fetch(topic, rack_id="r1", version=11)
    ask.fetch(topic, rack_id="", version=11)


@scenario
def fetch_after_a_log_start(ask: Ask) -> None:
    """A consumer's own log_start_offset is not looked at."""
    topic = ask.topic()
    ask.fill(topic, 2)
    ask.fetch(topic, part(0, 0, log_start_offset=1))


@scenario
def fetch_of_deleted_topic(ask: Ask) -> None:
    """A deleted topic is unknown by its name and by its id."""
    topic = ask.topic()
    ask.fill(topic, 2)
    ask.delete(topic)
    ask.fetch(topic)
    ask.fetch(topic, version=13)


@scenario
def fetch_of_recreated_topic(ask: Ask) -> None:
    """A topic made again has another id: the old one is unknown, the name reads the new log."""
    old = ask.topic()
    ask.fill(old, 2)
    ask.delete(old)
    new = ask.topic()
    ask.fill(new, 1)
    ask.fetch(old, version=13)
    ask.fetch(new, version=13)
    ask.fetch(new)


@scenario
def fetch_internal_topic(ask: Ask) -> None:
    """The offsets topic may be read."""
    answer = ask.fetch(Topic("__consumer_offsets"), part(9))
    assert answer is not None
    request = FetchRequest(topics=[FetchTopic("__consumer_offsets", bytes(16), [part(0, 0, partition_max_bytes=1)])])
    read = ask.quiet(request, FetchResponse, 12).responses[0].partitions[0]
    ask.note("readable", read.error_code)


@scenario
def fetch_compressed_from_the_middle(ask: Ask) -> None:
    """A compressed batch comes whole for any offset inside."""
    topic = ask.topic()
    ask.produce(topic, several(5, ask.now, attributes=2))
    ask.fetch(topic, part(0, 3))


@scenario
def fetch_offsets_of_odd_deltas(ask: Ask) -> None:
    """A batch with gaps in its deltas moves the end by its last delta."""
    topic = ask.topic()
    ask.produce(topic, batch([Item(b"a"), Item(b"b", offset_delta=7)], ask.now, last_delta=1))
    ask.offsets(topic, (0, -1))


@scenario
def fetch_one_topic_by_the_zero_id(ask: Ask) -> None:
    """Several unknown ids in one request are answered each."""
    unknown = [FetchTopic("", bytes([number] * 16), [part(0), part(1)]) for number in (1, 2)]
    ask_for(ask, *unknown, version=13)
