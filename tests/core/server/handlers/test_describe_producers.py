"""DescribeProducers on the wire."""

from __future__ import annotations

import time

from moldau.core.log.producer_state.state_manager import EndTxnMarker, ProducerStateManager
from moldau.core.protocol.messages.describe_producers import (
    DescribeProducersRequest,
    DescribeProducersResponse,
    PartitionResponse,
    ProducerState,
    TopicRequest,
)
from moldau.core.server.handlers.describe_producers import _producers
from tests.support.log.log_batches import Sender, make_batch
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import new_name, new_topic, produce

ELSEWHERE = "This server does not host this topic-partition."


def ask(wire: Wire, *asked: tuple[str, list[int]]) -> list[tuple[str, list[PartitionResponse]]]:
    request = DescribeProducersRequest([TopicRequest(name, indexes) for name, indexes in asked])
    answer = wire.call(request, DescribeProducersResponse, 0)
    return [(topic.name, topic.partitions) for topic in answer.topics]


def test_each_producer_is_described_by_its_newest_batch(wire: Wire) -> None:
    topic = new_topic(wire, 2)
    now = int(time.time() * 1000)
    for batch in (
        make_batch([b"a", b"b"], timestamp=now, sender=Sender(7001, 0, 0)),
        make_batch([b"c", b"d", b"e"], timestamp=now - 5000, step_ms=3, sender=Sender(7001, 0, 2)),
        make_batch([b"f"], timestamp=now + 1, sender=Sender(7002, 4, 0)),
        make_batch([b"g"]),
    ):
        assert produce(wire, topic, batch).error_code == 0
    ((_, (part, other)),) = ask(wire, (topic.name, [0, 1]))
    assert (part.error_code, part.error_message) == (0, None)
    assert sorted(part.active_producers, key=lambda state: state.producer_id) == [
        ProducerState(7001, 0, 4, now - 4994, -1, -1),
        ProducerState(7002, 4, 0, now + 1, -1, -1),
    ]
    assert (other.error_code, other.active_producers) == (0, [])


def test_unknown_and_invalid_topics_get_their_errors(wire: Wire) -> None:
    topic = new_topic(wire)
    nothing = new_name()
    bad = (
        "Topic name is invalid: 'a b' contains one or more characters other than ASCII alphanumerics, '.', '_' and '-'"
    )
    assert ask(wire, (topic.name, [7, -1]), (nothing, [0]), ("a b", [0]), (topic.name, []), (topic.name, [0])) == [
        (topic.name, [PartitionResponse(7, 3), PartitionResponse(-1, 3)]),
        (nothing, [PartitionResponse(0, 3, ELSEWHERE)]),
        ("a b", [PartitionResponse(0, 17, bad)]),
        (topic.name, []),
        (topic.name, [PartitionResponse(0)]),
    ]
    assert ask(wire) == []


def test_replayed_transactions_appear_in_the_producer_states() -> None:
    states = ProducerStateManager()
    states.replay(1, 0, 0, 1, 10, 500)
    states.replay_txn_begin(producer_id=1, epoch=0, base_offset=10, timestamp=500)
    states.replay_txn_end(2, 7, EndTxnMarker(20, 600))
    assert _producers(states) == [ProducerState(1, 0, 1, 500, -1, 10), ProducerState(2, 7, -1, 600, -1, -1)]
