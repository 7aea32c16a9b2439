"""DescribeTransactions on the wire."""

from __future__ import annotations

import time

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.describe_transactions import (
    DescribeTransactionsRequest,
    DescribeTransactionsResponse,
    TopicData,
)
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import new_name, new_topic
from tests.support.wire.transactional_producer import Producer


def test_the_state_of_a_transactional_id_is_described(wire: Wire) -> None:
    topic = new_topic(wire)
    me = Producer(wire.call, new_name())
    me.begin(timeout_ms=12_345)
    state = me.describe()
    assert (state.error_code, state.transaction_state, state.transaction_start_time_ms) == (0, "Empty", -1)
    assert (state.producer_id, state.producer_epoch, state.transaction_timeout_ms) == (me.id, me.epoch, 12_345)
    me.add(topic.name)
    state = me.describe()
    assert (state.transaction_state, state.topics) == ("Ongoing", [TopicData(topic.name, [0])])
    assert abs(state.transaction_start_time_ms - time.time() * 1000) < 60_000


def test_unknown_and_empty_transactional_ids_get_errors(wire: Wire) -> None:
    unknown = Producer(wire.call, new_name())
    unknown.ready()
    answer = wire.call(DescribeTransactionsRequest([unknown.name, ""]), DescribeTransactionsResponse, 0)
    assert [state.error_code for state in answer.transaction_states] == [
        ErrorCode.TRANSACTIONAL_ID_NOT_FOUND,
        ErrorCode.INVALID_REQUEST,
    ]
