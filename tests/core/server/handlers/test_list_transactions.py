"""ListTransactions on the wire: all filters."""

from __future__ import annotations

from typing import Any

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.list_transactions import ListTransactionsRequest, ListTransactionsResponse
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import new_name, new_topic
from tests.support.wire.transactional_producer import Producer


def test_transactions_are_listed_by_each_filter(wire: Wire) -> None:
    topic = new_topic(wire)
    resting, busy = (Producer(wire.call, new_name()) for _ in range(2))
    resting.begin()
    busy.begin()
    busy.add(topic.name)

    def listed(version: int = 2, **filters: Any) -> list[str]:
        answer = wire.call(ListTransactionsRequest(**filters), ListTransactionsResponse, version)
        assert answer.error_code == 0
        mine = {resting.name: "resting", busy.name: "busy"}
        return sorted(
            mine[state.transactional_id] for state in answer.transaction_states if state.transactional_id in mine
        )

    for version in range(3):
        assert listed(version) == ["busy", "resting"]
        assert listed(version, state_filters=["Ongoing"]) == ["busy"]
        assert listed(version, state_filters=["Empty", "nonsense"]) == ["resting"]
        assert listed(version, producer_id_filters=[resting.id, 1 << 40]) == ["resting"]
    assert listed(duration_filter=3_600_000) == ["resting"]  # it never began, and so counts as the longest
    assert listed(transactional_id_pattern=busy.name) == ["busy"]
    assert listed(transactional_id_pattern=busy.name[:-1]) == []


def test_unknown_states_and_broken_patterns_are_reported(wire: Wire) -> None:
    Producer(wire.call, new_name()).ready()
    answer = wire.call(ListTransactionsRequest(["nonsense"]), ListTransactionsResponse, 2)
    assert (answer.error_code, answer.unknown_state_filters, answer.transaction_states) == (0, ["nonsense"], [])
    broken = wire.call(ListTransactionsRequest(transactional_id_pattern="("), ListTransactionsResponse, 2)
    assert broken.error_code == ErrorCode.INVALID_REGULAR_EXPRESSION
