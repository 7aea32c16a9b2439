"""Committed offsets are read through a coordinator's temporary errors."""

import pytest
from confluent_kafka import KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.client.groups import committed_offsets, group_admin
from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.offset_fetch import (
    OffsetFetchResponse,
    OffsetFetchResponsePartition,
    OffsetFetchResponseTopic,
)

MOVED = OffsetFetchResponse(error_code=ErrorCode.NOT_COORDINATOR)
PENDING = OffsetFetchResponsePartition(0, -1, error_code=ErrorCode.UNSTABLE_OFFSET_COMMIT)
UNSTABLE = OffsetFetchResponse(topics=[OffsetFetchResponseTopic("fetched-offsets", [PENDING])])


def respond_first(monkeypatch, responses):
    ask = group_admin.BrokerConnection.ask

    def replaced(self, request, kind, *more, **options):
        is_replaced = responses and kind is OffsetFetchResponse
        return responses.pop() if is_replaced else ask(self, request, kind, *more, **options)

    monkeypatch.setattr(group_admin.BrokerConnection, "ask", replaced)
    monkeypatch.setattr(committed_offsets, "COORDINATOR_WAIT_S", 0)


def test_a_moving_coordinator_and_an_open_transaction_are_waited_for(shared_connection, brokers, monkeypatch):
    admin, responses = Admin(shared_connection), [UNSTABLE, MOVED]
    admin.create_topic("fetched-offsets", 2, 1, {})
    group_admin.commit(brokers, "fetching", {("fetched-offsets", 0): 5})
    respond_first(monkeypatch, responses)
    assert admin.committed_with_metadata("fetching", stable=True) == {("fetched-offsets", 0): (5, "")}
    assert responses == []


def test_another_error_is_not_taken_for_missing_offsets(shared_connection, monkeypatch):
    respond_first(monkeypatch, [OffsetFetchResponse(error_code=ErrorCode.GROUP_AUTHORIZATION_FAILED)])
    with pytest.raises(KafkaException, match="describe"):
        Admin(shared_connection).committed("fetching")
