"""AddPartitionsToTxn on the wire: all partitions or none, and what a broker asks for several transactions."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.add_partitions_to_txn import (
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    AddPartitionsToTxnTopic,
    AddPartitionsToTxnTransaction,
)
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import new_name, new_topic
from tests.support.wire.transactional_producer import Producer, errors


@pytest.mark.parametrize("version", range(4))
def test_partitions_come_into_a_transaction(wire: Wire, version: int) -> None:
    topic = new_topic(wire, 2)
    me = Producer(wire.call, new_name())
    me.begin()
    assert errors(me.add(topic.name, 0, 1, version=version)) == [0, 0]
    (described,) = me.describe().topics
    assert (described.topic, sorted(described.partitions)) == (topic.name, [0, 1])
    me.epoch += 1
    fenced = ErrorCode.PRODUCER_FENCED if version >= 2 else ErrorCode.INVALID_PRODUCER_EPOCH
    assert errors(me.add(topic.name, version=version)) == [fenced]


def test_an_unknown_partition_keeps_the_others_out(wire: Wire) -> None:
    topic = new_topic(wire)
    me = Producer(wire.call, new_name())
    me.begin()
    assert errors(me.add(topic.name, 0, 7)) == [
        ErrorCode.OPERATION_NOT_ATTEMPTED,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    ]
    assert me.describe().transaction_state == "Empty"


@pytest.mark.parametrize("verify_only", [False, True])
def test_a_topic_with_another_id_is_unknown(wire: Wire, verify_only: bool) -> None:
    topic = new_topic(wire)
    me = Producer(wire.call, new_name())
    me.begin()
    me.add(topic.name)
    for topic_id, error in ((new_topic(wire).id, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION), (topic.id, ErrorCode.NONE)):
        topics = [AddPartitionsToTxnTopic(topic.name, [0], topic_id)]
        asked = AddPartitionsToTxnTransaction(me.name, me.id, me.epoch, verify_only, topics)
        (result,) = wire.call(AddPartitionsToTxnRequest([asked]), AddPartitionsToTxnResponse, 5).results_by_transaction
        assert result.topic_results[0].results_by_partition[0].partition_error_code == error


def test_verify_only_reports_partitions_outside_the_transaction(wire: Wire) -> None:
    topic = new_topic(wire, 2)
    me = Producer(wire.call, new_name())
    me.begin()
    me.add(topic.name, 0)
    asked = AddPartitionsToTxnTransaction(
        me.name, me.id, me.epoch, verify_only=True, topics=[AddPartitionsToTxnTopic(topic.name, [0, 1])]
    )
    request = AddPartitionsToTxnRequest([asked])
    for version, error in ((4, ErrorCode.TRANSACTION_ABORTABLE), (5, ErrorCode.TRANSACTION_ABORTABLE)):
        answer = wire.call(request, AddPartitionsToTxnResponse, version)
        ((result,),) = [each.topic_results for each in answer.results_by_transaction]
        assert {part.partition_index: part.partition_error_code for part in result.results_by_partition} == {
            0: 0,
            1: error,
        }
