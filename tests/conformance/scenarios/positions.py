"""ListOffsets and OffsetForLeaderEpoch: places in a log by time, by name, by epoch."""

from __future__ import annotations

from moldau.core.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from moldau.core.protocol.messages.offset_for_leader_epoch import (
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
)
from tests.conformance.asking import Ask, Topic, scenario
from tests.conformance.forge import Item, batch, one, several

LATEST = -1
EARLIEST = -2
MAX_TIMESTAMP = -3
EARLIEST_LOCAL = -4
LATEST_TIERED = -5
PENDING_UPLOAD = -6


def epoch_end(ask: Ask, topic: Topic, *asked: tuple[int, int, int], version: int = 4, replica: int = -1) -> None:
    """`asked`: partition, the epoch asked for, the current epoch as the client knows it."""
    parts = [OffsetForLeaderPartition(index, current, epoch) for index, epoch, current in asked]
    topics = [OffsetForLeaderTopic(topic.name, parts)]
    request = OffsetForLeaderEpochRequest(replica, topics) if version >= 3 else OffsetForLeaderEpochRequest(-2, topics)
    ask.call(request, OffsetForLeaderEpochResponse, version)


@scenario
def positions_of_an_empty_log(ask: Ask) -> None:
    """An empty log begins and ends at 0; no time is found in it."""
    topic = ask.topic()
    for asked in (LATEST, EARLIEST, MAX_TIMESTAMP, 0, ask.now):
        ask.offsets(topic, (0, asked))


@scenario
def positions_latest_and_earliest(ask: Ask) -> None:
    """LATEST is the end, EARLIEST the start; neither has a timestamp."""
    topic = ask.topic()
    ask.fill(topic, 3, 2)
    for version in range(1, 12):
        ask.offsets(topic, (0, LATEST), version=version)
        ask.offsets(topic, (0, EARLIEST), version=version)


@scenario
def positions_by_time(ask: Ask) -> None:
    """A time finds the first record at or after it."""
    topic = ask.topic()
    ask.produce(topic, several(3, ask.now))
    ask.produce(topic, several(3, ask.now + 10))
    for later in (-1000, 0, 1, 2, 3, 10, 11, 12):
        ask.offsets(topic, (0, ask.now + later))


@scenario
def positions_by_time_beyond_the_newest(ask: Ask) -> None:
    """A time after the newest record finds nothing: -1 without an error."""
    topic = ask.topic()
    ask.produce(topic, several(3, ask.now))
    ask.offsets(topic, (0, ask.now + 3))
    ask.offsets(topic, (0, 2**63 - 1))


@scenario
def positions_by_time_out_of_order(ask: Ask) -> None:
    """The first record in the log's order counts, not the one nearest in time."""
    topic = ask.topic()
    for later in (50, 10, 90, 20):
        ask.produce(topic, one(ask.now + later))
    for later in (0, 11, 20, 51, 90):
        ask.offsets(topic, (0, ask.now + later))


@scenario
def positions_by_time_inside_a_compressed_batch(ask: Ask) -> None:
    """The record is found inside compressed batches too."""
    topic = ask.topic()
    for codec in range(5):
        ask.produce(topic, several(5, ask.now + 100 * codec, attributes=codec))
    for codec in range(5):
        ask.offsets(topic, (0, ask.now + 100 * codec + 3))


@scenario
def positions_by_time_across_segments(ask: Ask) -> None:
    """A time is found in whatever segment it is."""
    topic = ask.topic(segment_bytes=str(1 << 20))
    for number in range(4):
        ask.produce(topic, one(ask.now + number, b"x" * 600_000))
    for number in range(5):
        ask.offsets(topic, (0, ask.now + number))


@scenario
def positions_max_timestamp(ask: Ask) -> None:
    """MAX_TIMESTAMP is the record with the newest time, with that time."""
    topic = ask.topic()
    ask.produce(topic, batch([Item(b"a"), Item(b"b", later_ms=70), Item(b"c", later_ms=5)], ask.now))
    ask.produce(topic, several(2, ask.now + 20))
    for version in (7, 8, 11):
        ask.offsets(topic, (0, MAX_TIMESTAMP), version=version)


@scenario
def positions_max_timestamp_of_equals(ask: Ask) -> None:
    """Of several records with the newest time the first one counts."""
    topic = ask.topic()
    ask.produce(topic, batch([Item(b"a", later_ms=9), Item(b"b", later_ms=9)], ask.now))
    ask.produce(topic, one(ask.now + 9))
    ask.offsets(topic, (0, MAX_TIMESTAMP))


@scenario
def positions_max_timestamp_in_old_version(ask: Ask) -> None:
    """MAX_TIMESTAMP below version 7 is UNSUPPORTED_VERSION for the partition."""
    topic = ask.topic()
    ask.offsets(topic, (0, MAX_TIMESTAMP), version=6)
    ask.offsets(topic, (0, MAX_TIMESTAMP), version=1)


@scenario
def positions_earliest_local(ask: Ask) -> None:
    """EARLIEST_LOCAL is the log's start where nothing is tiered, from version 8 on."""
    topic = ask.topic()
    ask.fill(topic, 2)
    for version in (7, 8, 11):
        ask.offsets(topic, (0, EARLIEST_LOCAL), version=version)


@scenario
def positions_latest_tiered(ask: Ask) -> None:
    """LATEST_TIERED is nothing where nothing is tiered, from version 9 on."""
    topic = ask.topic()
    ask.fill(topic, 2)
    for version in (8, 9, 11):
        ask.offsets(topic, (0, LATEST_TIERED), version=version)


@scenario
def positions_pending_upload(ask: Ask) -> None:
    """EARLIEST_PENDING_UPLOAD is nothing where nothing is tiered, from version 11 on."""
    topic = ask.topic()
    ask.fill(topic, 2)
    for version in (10, 11):
        ask.offsets(topic, (0, PENDING_UPLOAD), version=version)


@scenario
def positions_unknown_special(ask: Ask) -> None:
    """A negative timestamp without a meaning is UNSUPPORTED_VERSION."""
    topic = ask.topic()
    ask.offsets(topic, (0, -7), version=11)
    ask.offsets(topic, (0, -(2**63)), version=11)


@scenario
def positions_append_time(ask: Ask) -> None:
    """On a LogAppendTime topic the broker's times count."""
    topic = ask.topic(message_timestamp_type="LogAppendTime")
    ask.produce(topic, several(3, ask.now))
    ask.offsets(topic, (0, ask.now))
    ask.offsets(topic, (0, MAX_TIMESTAMP))


@scenario
def positions_unknown_places(ask: Ask) -> None:
    """Unknown topics and partitions are answered 3 each, beside good ones."""
    topic = ask.topic()
    missing = Topic(ask.name("absent"))
    parts = [ListOffsetsPartition(index, -1, LATEST) for index in (0, 1, -1)]
    topics = [ListOffsetsTopic(each.name, parts) for each in (topic, missing, Topic("a b"))]
    for version in (1, 7, 11):
        ask.call(ListOffsetsRequest(-1, 0, topics), ListOffsetsResponse, version)
    ask.note("made by it", ask.exists(missing.name))


@scenario
def positions_duplicate_partition(ask: Ask) -> None:
    """A partition that comes twice is answered once, INVALID_REQUEST, even where it is unknown."""
    topic = ask.topic(2)
    ask.offsets(topic, (0, LATEST), (0, EARLIEST), (1, LATEST))
    ask.offsets(Topic(ask.name("absent")), (0, LATEST), (0, LATEST))


@scenario
def positions_of_nothing(ask: Ask) -> None:
    """ListOffsets of no topics, and of no partitions, is answered empty."""
    topic = ask.topic()
    ask.call(ListOffsetsRequest(-1, 0, []), ListOffsetsResponse, 7)
    ask.offsets(topic)


@scenario
def positions_epochs(ask: Ask) -> None:
    """A leader epoch that is not known yet is UNKNOWN_LEADER_EPOCH; the current one is good."""
    topic = ask.topic()
    ask.fill(topic, 2)
    for epoch in (0, 5):
        ask.offsets(topic, (0, LATEST), epoch=epoch)
        ask.offsets(topic, (0, ask.now), epoch=epoch)


@scenario
def positions_read_committed(ask: Ask) -> None:
    """Without transactions read_committed sees the same end."""
    topic = ask.topic()
    ask.fill(topic, 2)
    for asked in (LATEST, EARLIEST, MAX_TIMESTAMP, ask.now):
        ask.offsets(topic, (0, asked), isolation=1)


@scenario
def positions_unknown_isolation(ask: Ask) -> None:
    """ListOffsets with an isolation level that nobody knows."""
    topic = ask.topic()
    ask.offsets(topic, (0, LATEST), isolation=9)


@scenario
def positions_of_a_replica(ask: Ask) -> None:
    """The replica id is not checked."""
    topic = ask.topic()
    ask.fill(topic, 2)
    parts = [ListOffsetsPartition(0, -1, LATEST)]
    for replica in (1, 99, -2):
        ask.call(ListOffsetsRequest(replica, 0, [ListOffsetsTopic(topic.name, parts)]), ListOffsetsResponse, 7)


@scenario
def positions_topic_named_twice(ask: Ask) -> None:
    """A topic that comes in pieces is answered for all its partitions."""
    topic = ask.topic(2)
    topics = [ListOffsetsTopic(topic.name, [ListOffsetsPartition(index, -1, LATEST)]) for index in (1, 0)]
    ask.call(ListOffsetsRequest(-1, 0, topics), ListOffsetsResponse, 7)


# OffsetForLeaderEpoch


@scenario
def epoch_end_of_the_current(ask: Ask) -> None:
    """The current epoch ends where the log ends."""
    topic = ask.topic()
    ask.fill(topic, 3)
    for version in (2, 3, 4):
        epoch_end(ask, topic, (0, 0, -1), version=version)


@scenario
def epoch_end_of_a_future_one(ask: Ask) -> None:
    """An epoch above all known ones has no end."""
    topic = ask.topic()
    ask.fill(topic, 3)
    epoch_end(ask, topic, (0, 7, -1))


@scenario
def epoch_end_of_a_negative_one(ask: Ask) -> None:
    """Nor has a negative one."""
    topic = ask.topic()
    ask.fill(topic, 3)
    epoch_end(ask, topic, (0, -1, -1))
    epoch_end(ask, topic, (0, -2, -1))


@scenario
def epoch_end_of_an_empty_log(ask: Ask) -> None:
    """What an empty log says about its epoch."""
    topic = ask.topic()
    epoch_end(ask, topic, (0, 0, -1))


@scenario
def epoch_end_with_a_wrong_current_epoch(ask: Ask) -> None:
    """A current epoch that is not known yet is UNKNOWN_LEADER_EPOCH."""
    topic = ask.topic()
    ask.fill(topic, 3)
    epoch_end(ask, topic, (0, 0, 4))
    epoch_end(ask, topic, (0, 0, 0))


@scenario
def epoch_end_of_unknown_places(ask: Ask) -> None:
    """Unknown topics and partitions are answered 3."""
    topic = ask.topic()
    epoch_end(ask, topic, (1, 0, -1), (0, 0, -1))
    epoch_end(ask, Topic(ask.name("absent")), (0, 0, -1))
    epoch_end(ask, Topic("a b"), (0, 0, -1))


@scenario
def epoch_end_for_a_replica(ask: Ask) -> None:
    """The replica id does not matter."""
    topic = ask.topic()
    ask.fill(topic, 1)
    for replica in (-2, 1, 99):
        epoch_end(ask, topic, (0, 0, -1), replica=replica)


@scenario
def epoch_end_of_nothing(ask: Ask) -> None:
    """No topics, and no partitions, are answered empty."""
    topic = ask.topic()
    ask.call(OffsetForLeaderEpochRequest(-1, []), OffsetForLeaderEpochResponse, 4)
    epoch_end(ask, topic)


@scenario
def epoch_end_of_a_partition_twice(ask: Ask) -> None:
    """A partition that comes twice is answered as often."""
    topic = ask.topic()
    epoch_end(ask, topic, (0, 0, -1), (0, 5, -1))
