"""WriteTxnMarkers on the wire: an administrator ends a transaction that its coordinator does not."""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.write_txn_markers import (
    WritableTxnMarker,
    WritableTxnMarkerTopic,
    WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
)
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import fetch_one, new_name, new_topic
from tests.support.wire.transactional_producer import Producer


def write(wire: Wire, me: Producer, topic: str, *partitions: int, coordinator: int = 0) -> list[int]:
    marker = WritableTxnMarker(
        me.id, me.epoch, False, [WritableTxnMarkerTopic(topic, list(partitions))], coordinator_epoch=coordinator
    )
    (result,) = wire.call(WriteTxnMarkersRequest([marker]), WriteTxnMarkersResponse, 1).markers
    assert result.producer_id == me.id
    return [part.error_code for each in result.topics for part in each.partitions]


def test_a_transaction_ends_in_a_partition(wire: Wire) -> None:
    topic = new_topic(wire)
    me = Producer(wire.call, new_name())
    me.begin()
    me.add(topic.name)
    me.produce(topic, b"a")
    assert fetch_one(wire, topic).last_stable_offset == 0
    assert write(wire, me, topic.name, 0, 9) == [0, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION]
    assert fetch_one(wire, topic).last_stable_offset == 2


def test_markers_of_one_producer_are_answered_together(wire: Wire) -> None:
    """Apache Kafka's coordinator sends several when it tries again, and reads one answer for each producer."""
    places = [new_topic(wire), new_topic(wire)]
    me = Producer(wire.call, new_name())
    me.begin()
    for place in places:
        me.add(place.name)
        me.produce(place, b"a")
        me.sequence = 0
    markers = [WritableTxnMarker(me.id, me.epoch, True, [WritableTxnMarkerTopic(place.name, [0])]) for place in places]
    (result,) = wire.call(WriteTxnMarkersRequest(markers), WriteTxnMarkersResponse, 1).markers
    assert {(each.name, each.partitions[0].error_code) for each in result.topics} == {
        (place.name, 0) for place in places
    }


def test_a_late_marker_does_not_end_the_next_transaction(wire: Wire) -> None:
    """By KIP-890 that one's end has the epoch in which the next transaction is written."""
    topic = new_topic(wire)
    me = Producer(wire.call, new_name())
    me.begin()
    me.produce(topic, b"a", version=12)
    late = WritableTxnMarker(me.id, me.epoch, True, [WritableTxnMarkerTopic(topic.name, [0])], 0, 2)
    (result,) = wire.call(WriteTxnMarkersRequest([late]), WriteTxnMarkersResponse, 2).markers
    assert result.topics[0].partitions[0].error_code == ErrorCode.INVALID_PRODUCER_EPOCH
    assert fetch_one(wire, topic).last_stable_offset == 0


def test_an_older_epoch_ends_nothing(wire: Wire) -> None:
    topic = new_topic(wire)
    me = Producer(wire.call, new_name())
    me.begin()
    me.begin()
    me.add(topic.name)
    me.produce(topic, b"a")
    me.epoch -= 1
    assert write(wire, me, topic.name, 0) == [ErrorCode.INVALID_PRODUCER_EPOCH]
    assert fetch_one(wire, topic).last_stable_offset == 0
