"""Rows of an answer for what was taken out of a request."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from moldau.core.base.errors import ErrorCode, InvariantBroken
from moldau.core.protocol.messages.delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopic,
)
from moldau.core.protocol.messages.heartbeat import HeartbeatRequest
from moldau.core.server.guards.denied_topics import add_denied_topics, remove_denied_topics, topic_fields


def test_denied_topics_are_removed_from_the_request_and_added_as_errors() -> None:
    request = DeleteRecordsRequest(
        [DeleteRecordsTopic(name, [DeleteRecordsPartition(0, 5), DeleteRecordsPartition(3, 5)]) for name in "ab"]
    )
    ctx: Any = SimpleNamespace()
    refused = remove_denied_topics(ctx, request, lambda name: name == "b")
    assert [topic.name for topic in request.topics] == ["b"]
    answer = DeleteRecordsResponse()
    add_denied_topics(answer, DeleteRecordsRequest, refused, ErrorCode.TOPIC_AUTHORIZATION_FAILED, low_watermark=-1)
    assert [topic.name for topic in answer.topics] == ["a"]
    parts = answer.topics[0].partitions
    assert [(part.partition_index, part.error_code, part.low_watermark) for part in parts] == [(0, 29, -1), (3, 29, -1)]


def test_a_message_without_topic_fields_breaks_an_invariant() -> None:
    with pytest.raises(InvariantBroken):
        topic_fields(HeartbeatRequest)
