"""Reassignments as plain values, and plans as files; against brokers: tests/interop/commands."""

from __future__ import annotations

from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any

import pytest

from moldau.client.config import Connection
from moldau.client.net import broker_pool
from moldau.client.reassignment import reassignments
from moldau.client.reassignment.reassignments import (
    constrained_topics,
    decode_plan,
    encode_plan,
    list_reassignments,
    reassign,
)
from moldau.core.base.errors import KafkaError
from moldau.core.protocol.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsResponse,
    ReassignablePartitionResponse,
    ReassignableTopicResponse,
)
from moldau.core.protocol.messages.describe_configs import (
    DescribeConfigsResourceResult,
    DescribeConfigsResponse,
    DescribeConfigsResult,
)
from moldau.core.protocol.messages.list_partition_reassignments import (
    ListPartitionReassignmentsResponse,
    OngoingPartitionReassignment,
    OngoingTopicReassignment,
)

NOWHERE = Connection("localhost:1", {})


def answering(monkeypatch: pytest.MonkeyPatch, answer: Any) -> list[Any]:
    asked: list[Any] = []

    def ask(request: Any, _response: Any) -> Any:
        asked.append(request)
        return answer

    link = SimpleNamespace(ask=ask)
    brokers = SimpleNamespace(any=link, node=lambda _id: link, nodes=lambda: {1: None, 2: None})
    monkeypatch.setattr(broker_pool, "BrokerPool", lambda _: nullcontext(brokers))
    return asked


def told(code: int, text: str | None = None) -> AlterPartitionReassignmentsResponse:
    rows = [ReassignableTopicResponse("t", [ReassignablePartitionResponse(0, code, text)])]
    return AlterPartitionReassignmentsResponse(responses=rows)


def test_a_plan_is_a_file_of_apache_kafkas_tool() -> None:
    assert decode_plan(encode_plan({("t", 0): [1, 2], ("u", 3): (4,)})) == {("t", 0): [1, 2], ("u", 3): [4]}
    theirs = '{"version":1,"partitions":[{"topic":"t","partition":0,"replicas":[1],"log_dirs":["any"]}]}'
    assert decode_plan(theirs) == {("t", 0): [1]}


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("{", "not valid JSON"),
        ("[]", "no list of partitions"),
        ('{"partitions": null}', "no list of partitions"),
        ('{"partitions": [{"topic": "t", "partition": 2147483648, "replicas": [1]}]}', "needs topic"),
        ('{"partitions": [{"topic": "t", "partition": 0, "replicas": [2147483648]}]}', "needs topic"),
        ('{"partitions": [{"topic": "t", "partition": 0}]}', "needs topic, partition and replicas"),
        ('{"partitions": [{"topic": "t", "partition": 0, "replicas": ["1"]}]}', "needs topic"),
        ('{"partitions": [{"topic": "t", "partition": 0, "replicas": []}]}', "needs topic"),
    ],
)
def test_a_broken_plan_says_what_is_wrong(text: str, words: str) -> None:
    with pytest.raises(ValueError, match=words):
        decode_plan(text)


def test_reassignments_are_sent_and_rejections_raised(monkeypatch: pytest.MonkeyPatch) -> None:
    asked = answering(monkeypatch, told(0))
    reassign(NOWHERE, {("t", 0): [1, 2], ("t", 1): None})
    (topic,) = asked[0].topics
    assert [(part.partition_index, part.replicas) for part in topic.partitions] == [(0, [1, 2]), (1, None)]
    answering(monkeypatch, told(39, "no such broker"))
    with pytest.raises(KafkaError, match="t-0: no such broker"):
        reassign(NOWHERE, {("t", 0): [9]})
    answering(monkeypatch, told(85))
    reassign(NOWHERE, {("t", 0): None})  # it was complete a moment before


def test_ongoing_reassignments_are_listed(monkeypatch: pytest.MonkeyPatch) -> None:
    ongoing = OngoingTopicReassignment("t", [OngoingPartitionReassignment(0, [3, 1], [3], [1])])
    answering(monkeypatch, ListPartitionReassignmentsResponse(topics=[ongoing]))
    assert list_reassignments(NOWHERE) == [reassignments.PartitionReassignment("t", 0, (3, 1), (3,), (1,))]


def test_topics_with_settings_of_moldau_stay_on_its_brokers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Broker 1 is Moldau's; broker 2 knows no such settings and does not show them."""

    def link(id: int) -> Any:
        def ask(request: Any, _response: Any) -> DescribeConfigsResponse:
            results = []
            for each in request.resources:
                source = 1 if each.resource_name == "special" else 5
                configs = [DescribeConfigsResourceResult("moldau.durability", "synced", config_source=source)]
                configs = configs if id == 1 else []
                results.append(DescribeConfigsResult(0, "", each.resource_type, each.resource_name, configs))
            return DescribeConfigsResponse(results=results)

        return SimpleNamespace(ask=ask)

    for ids, found in (((1, 2), {"special": [1]}), ((1,), {}), ((2,), {})):
        brokers = SimpleNamespace(node=link, nodes=lambda ids=ids: dict.fromkeys(ids))
        monkeypatch.setattr(reassignments, "BrokerPool", lambda _, brokers=brokers: nullcontext(brokers))
        assert constrained_topics(NOWHERE, ["plain", "special"]) == found
