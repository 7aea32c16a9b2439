"""ConsumerGroupHeartbeat on the wire's side."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.consumer_group_heartbeat import (
    Assignment,
    ConsumerGroupHeartbeatRequest,
    TopicPartitions,
)
from moldau.core.server.handlers.consumer_group_heartbeat import consumer_group_heartbeat
from tests.support.coordinators.consumer_groups import Consumers
from tests.support.coordinators.group_context import Broker

JOIN: dict[str, Any] = {
    "group_id": "g",
    "member_id": "one",
    "member_epoch": 0,
    "rebalance_timeout_ms": 1000,
    "subscribed_topic_names": ["t"],
    "topic_partitions": [],
}


def made() -> Broker:
    consumers = Consumers()
    return Broker(consumers, replace(consumers.image, features={"group.version": 1}))


def ask(broker: Broker, version: int = 1, **how: Any) -> Any:
    return broker.ask(consumer_group_heartbeat, ConsumerGroupHeartbeatRequest(**{**JOIN, **how}), version)


@pytest.mark.parametrize("version", [0, 1])
def test_a_member_joins_and_leaves(version: int) -> None:
    broker = made()
    answer = ask(broker, version)
    assert (answer.error_code, answer.error_message, answer.member_id, answer.member_epoch) == (0, None, "one", 2)
    assert answer.heartbeat_interval_ms == 5000
    assert answer.assignment == Assignment([TopicPartitions(broker.topic_id("t"), [0, 1, 2, 3])])
    gone = ask(broker, version, member_epoch=-1)
    assert (gone.error_code, gone.member_epoch, gone.assignment) == (0, -1, None)


def test_version_0_gives_members_their_ids() -> None:
    broker = made()
    assert ask(broker, 0, member_id="").member_id
    assert ask(broker, 1, member_id="").error_message == "MemberId can't be empty."


@pytest.mark.parametrize(
    ("how", "message"),
    [
        ({"group_id": " "}, "GroupId can't be empty."),
        ({"instance_id": ""}, "InstanceId can't be empty."),
        ({"rack_id": ""}, "RackId can't be empty."),
        ({"rebalance_timeout_ms": -1}, "RebalanceTimeoutMs must be provided in first request."),
        ({"topic_partitions": None}, "TopicPartitions must be empty when (re-)joining."),
        (
            {"subscribed_topic_names": None},
            "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining.",
        ),
        ({"member_epoch": -2}, "InstanceId can't be null."),
        ({"member_epoch": -3}, "MemberEpoch is invalid."),
    ],
)
def test_malformed_heartbeats_get_invalid_request(how: dict[str, Any], message: str) -> None:
    answer = ask(made(), **how)
    assert (answer.error_code, answer.error_message) == (ErrorCode.INVALID_REQUEST, message)


def test_an_unknown_assignor_is_rejected() -> None:
    answer = ask(made(), server_assignor="mine")
    assert answer.error_code == ErrorCode.UNSUPPORTED_ASSIGNOR
    assert answer.error_message.startswith("ServerAssignor mine is not supported. Supported assignors: ")


def test_a_cluster_without_the_feature_does_not_serve_it() -> None:
    assert ask(Broker(Consumers())).error_code == ErrorCode.UNSUPPORTED_VERSION
