"""What a broker asks for itself while another node decides: the same answers as from its own controller."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.metadata.topics.topic_creation import CreatedTopic, NewTopic
from moldau.core.net.node_client import RequestFailure
from moldau.core.protocol.messages.create_topics import CreatableTopicResult, CreateTopicsResponse
from tests.support.metadata.broker_requests import joined
from tests.support.metadata.direct_channel import DirectChannel
from tests.support.metadata.handler_context import answer, context, started
from tests.support.metadata.manual_log import Node


def cluster() -> tuple[Node, Node, DirectChannel]:
    """The active controller, and a node that is broker 2."""
    active = joined(started(), 2)
    other = started()
    channel = DirectChannel(context(active), active.log.sync)
    other.controller.writer.follow(5, 1)
    other.controller.channel = channel
    other.controller.broker_id = 2
    other.controller.broker_epoch = active.controller.image.brokers[2].epoch
    return active, other, channel


def test_producer_ids_come_from_the_active_controller() -> None:
    _active, other, _channel = cluster()
    assert [other.controller.allocate_producer_ids().value for _ in range(2)] == [range(1000), range(1000, 2000)]


def test_topics_are_created_on_the_active_controller() -> None:
    active, other, _channel = cluster()
    assert isinstance(other.controller.ensure_topics(["t"]).value["t"], CreatedTopic)
    assert other.controller.ensure_topics(["t"]).value["t"].code == ErrorCode.TOPIC_ALREADY_EXISTS
    made = other.controller.ensure_topics(["__consumer_offsets", "bad name"]).value
    assert isinstance(made, dict)
    assert isinstance(made["__consumer_offsets"], CreatedTopic)
    assert isinstance(made["bad name"], Refusal)
    assert set(active.controller.image.topics_by_name) == {"t", "__consumer_offsets"}


def test_the_log_says_once_which_right_the_nodes_lack(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    _active, other, channel = cluster()
    denied = CreatableTopicResult("__consumer_offsets", error_code=ErrorCode.TOPIC_AUTHORIZATION_FAILED)
    monkeypatch.setattr(channel, "ask", lambda _request, heard, _ms: heard(CreateTopicsResponse(topics=[denied])))
    for _ in range(2):
        assert isinstance(other.controller.ensure_topics(["__consumer_offsets"]).value["__consumer_offsets"], Refusal)
    assert caplog.text.count("__consumer_offsets: grant the nodes' user the permission Create on the cluster") == 1


def test_directories_are_assigned_on_the_active_controller() -> None:
    active, other, _channel = cluster()
    answer(active, active.controller.create_topics([NewTopic("t", assignments=[(0, [2]), (1, [2])])]))
    topic = active.controller.image.topics_by_name["t"].id
    elsewhere = bytes([2] * 16)
    assert other.controller.assign_directories({(topic, 1): elsewhere, (b"gone" * 4, 0): elsewhere}).value is True
    assert active.controller.image.topics_by_name["t"].partitions[1].directories == (elsewhere,)


def test_a_controller_that_cannot_be_reached_is_a_refusal() -> None:
    _active, other, channel = cluster()
    channel.failure = RequestFailure.TIMED_OUT
    refused = other.controller.allocate_producer_ids().value
    assert isinstance(refused, Refusal)
    assert refused.code == ErrorCode.REQUEST_TIMED_OUT
    channel.failure = None
    other.controller.broker_epoch = 0
    assert other.controller.allocate_producer_ids().value == Refusal(ErrorCode.STALE_BROKER_EPOCH)
