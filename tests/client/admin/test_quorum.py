"""How the responses to our own admin requests are decoded. tests/interop/commands runs them against brokers."""

from __future__ import annotations

from typing import Any, Self

import pytest

from moldau.client import model
from moldau.client.admin import features, log_dirs, quorum
from moldau.client.admin.features import ApiVersionRange
from moldau.client.admin.log_dirs import LogDirDescription
from moldau.client.admin.quorum import QuorumNodeInfo
from moldau.client.config import Connection
from moldau.client.groups import group_admin
from moldau.client.net import broker_pool
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.base.ids import uuid_text
from moldau.core.protocol.codec import encoder
from moldau.core.protocol.messages.consumer_group_describe import (
    Assignment,
    ConsumerGroupDescribeRequest,
    ConsumerGroupDescribeResponse,
    DescribedGroup,
    Member,
    TopicPartitions,
)
from moldau.core.protocol.messages.consumer_protocol import AssignedPartitions, ConsumerProtocolAssignment
from moldau.core.protocol.messages.describe_groups import DescribedGroup as DescribedClassicGroup
from moldau.core.protocol.messages.describe_groups import (
    DescribedGroupMember,
    DescribeGroupsRequest,
    DescribeGroupsResponse,
)
from moldau.core.protocol.messages.describe_log_dirs import (
    DescribeLogDirsPartition,
    DescribeLogDirsRequest,
    DescribeLogDirsResponse,
    DescribeLogDirsResult,
    DescribeLogDirsTopic,
)
from moldau.core.protocol.messages.describe_quorum import (
    DescribeQuorumRequest,
    DescribeQuorumResponse,
    PartitionData,
    ReplicaState,
    TopicData,
)
from moldau.core.protocol.messages.find_coordinator import Coordinator, FindCoordinatorRequest, FindCoordinatorResponse
from moldau.core.protocol.messages.list_groups import ListedGroup, ListGroupsRequest, ListGroupsResponse
from moldau.core.protocol.messages.offset_delete import (
    OffsetDeleteRequest,
    OffsetDeleteResponse,
    OffsetDeleteResponsePartition,
    OffsetDeleteResponseTopic,
)

CONNECTION = Connection.build("x:1", "")


class FakeBrokers:
    """Every broker at once: answers by the class of the request, and keeps what was asked."""

    def __init__(self, answers: dict[type[Any], Any]) -> None:
        self.answers = answers
        self.asked: list[Any] = []
        self.any = self

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None: ...

    def ask(self, request: Any, _response: type[Any]) -> Any:
        self.asked.append(request)
        return self.answers[type(request)]

    def node(self, node_id: int) -> FakeBrokers:
        self.asked.append(node_id)
        return self

    def nodes(self) -> dict[int, tuple[str, int]]:
        return {1: ("a", 1), 2: ("b", 1)}

    def versions(self) -> dict[int, tuple[int, int]]:
        return {0: (3, 13), 9999: (0, 0)}


def answering(monkeypatch: pytest.MonkeyPatch, answers: dict[type[Any], Any]) -> FakeBrokers:
    made = FakeBrokers(answers)
    for module in (broker_pool, features, group_admin, log_dirs, quorum):
        monkeypatch.setattr(module, "BrokerPool", lambda _connection: made)
    return made


def test_log_directories_are_collected_from_every_broker(monkeypatch: pytest.MonkeyPatch) -> None:
    topic = DescribeLogDirsTopic("t", [DescribeLogDirsPartition(0, 100), DescribeLogDirsPartition(1, 50)])
    result = DescribeLogDirsResult(0, "/d", [topic], total_bytes=1000, usable_bytes=700)
    fake = answering(monkeypatch, {DescribeLogDirsRequest: DescribeLogDirsResponse(results=[result])})
    found = log_dirs.log_directories(CONNECTION)
    assert found == [
        LogDirDescription(broker=node, path="/d", error=0, partitions=2, bytes=150, total_bytes=1000, usable_bytes=700)
        for node in (1, 2)
    ]
    assert [each for each in fake.asked if isinstance(each, int)] == [1, 2]
    answering(monkeypatch, {DescribeLogDirsRequest: DescribeLogDirsResponse(error_code=31)})
    with pytest.raises(KafkaError):
        log_dirs.log_directories(CONNECTION)


def test_the_quorum_lists_each_replica_with_its_role_and_lag(monkeypatch: pytest.MonkeyPatch) -> None:
    voter = ReplicaState(1, b"\1" * 16, 90)
    behind = ReplicaState(2, b"\2" * 16, 80)
    observer = ReplicaState(3, b"\3" * 16, 70)
    part = PartitionData(
        0, leader_id=1, leader_epoch=5, high_watermark=88, current_voters=[voter, behind], observers=[observer]
    )
    answer = DescribeQuorumResponse(topics=[TopicData("__cluster_metadata", [part])])
    answering(monkeypatch, {DescribeQuorumRequest: answer})
    found = quorum.quorum(CONNECTION)
    assert (found.leader, found.epoch, found.high_watermark) == (1, 5, 88)
    assert found.replicas == (
        QuorumNodeInfo(id=1, directory_id=uuid_text(b"\1" * 16), role="leader", end_offset=90, lag=0),
        QuorumNodeInfo(id=2, directory_id=uuid_text(b"\2" * 16), role="voter", end_offset=80, lag=10),
        QuorumNodeInfo(id=3, directory_id=uuid_text(b"\3" * 16), role="observer", end_offset=70, lag=20),
    )


def test_committed_offsets_are_deleted_at_the_coordinator(monkeypatch: pytest.MonkeyPatch) -> None:
    found = FindCoordinatorResponse(coordinators=[Coordinator("g", 2)])
    parts = [OffsetDeleteResponsePartition(0), OffsetDeleteResponsePartition(1)]
    deleted = OffsetDeleteResponse(topics=[OffsetDeleteResponseTopic("t", parts)])
    fake = answering(monkeypatch, {FindCoordinatorRequest: found, OffsetDeleteRequest: deleted})
    group_admin.delete_offsets(fake, "g", [("t", 0), ("t", 1)])
    assert fake.asked[1] == 2
    request = fake.asked[2]
    assert [(topic.name, [part.partition_index for part in topic.partitions]) for topic in request.topics] == [
        ("t", [0, 1])
    ]
    parts[1].error_code = ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC
    with pytest.raises(KafkaError, match="t-1 cannot be deleted"):
        group_admin.delete_offsets(fake, "g", [("t", 0)])


def test_classic_member_assignments_are_decoded_in_any_version(monkeypatch: pytest.MonkeyPatch) -> None:
    assignment = ConsumerProtocolAssignment([AssignedPartitions("b", [1, 0]), AssignedPartitions("a", [2])])
    newer = b"\0\x07" + encoder(ConsumerProtocolAssignment, 3)(assignment) + b"what a later version adds"
    members = [
        DescribedGroupMember("m-1", None, "me", "/10.0.0.1", b"", newer),
        DescribedGroupMember("m-2", "two", "you", "/10.0.0.2", b"", b""),
    ]
    described = DescribeGroupsResponse(0, [DescribedClassicGroup(0, None, "g", "Stable", "consumer", "range", members)])
    found = FindCoordinatorResponse(coordinators=[Coordinator("g", 2)])
    answering(monkeypatch, {FindCoordinatorRequest: found, DescribeGroupsRequest: described})
    assert list(group_admin.describe_group(CONNECTION, "g", "classic").members) == [
        model.MemberDescription("m-1", "me", "/10.0.0.1", None, (("a", 2), ("b", 0), ("b", 1))),
        model.MemberDescription("m-2", "you", "/10.0.0.2", "two", ()),
    ]


def test_supported_apis_include_unknown_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    answering(monkeypatch, {})
    assert features.supported_apis(CONNECTION) == [
        ApiVersionRange(key=0, name="Produce", min_version=3, max_version=13),
        ApiVersionRange(key=9999, name="", min_version=0, max_version=0),
    ]


def test_a_consumer_protocol_group_is_described_with_its_members(monkeypatch: pytest.MonkeyPatch) -> None:
    assignment = Assignment([TopicPartitions(b"1" * 16, "b", [1, 0]), TopicPartitions(b"2" * 16, "a", [2])])
    members = [
        Member("m-1", member_epoch=3, subscribed_topic_names=["b", "a"], target_assignment=assignment, member_type=1),
        Member("m-2", member_epoch=2, subscribed_topic_regex="a.*", member_type=0),
    ]
    group = DescribedGroup(0, None, "g", "Reconciling", 3, 3, "uniform", members)
    found = FindCoordinatorResponse(coordinators=[Coordinator("g", 2, "b", 1)])
    answers = {FindCoordinatorRequest: found, ConsumerGroupDescribeRequest: ConsumerGroupDescribeResponse(0, [group])}
    fake = answering(monkeypatch, answers)
    first = model.MemberDescription("m-1", "", "", None, (), (("a", 2), ("b", 0), ("b", 1)), epoch=3, classic=False)
    second = model.MemberDescription("m-2", "", "", None, (), (), epoch=2, classic=True, pattern="a.*")
    expected = model.GroupDescription(
        "g", "reconciling", "consumer", 2, "uniform", (first, second), epoch=3, assignment_epoch=3
    )
    assert group_admin.describe_group(CONNECTION, "g", "consumer") == expected
    assert 2 in fake.asked
    group.error_code = 69
    group.error_message = "Group g not found."
    with pytest.raises(KafkaError, match="not found"):
        group_admin.describe_group(CONNECTION, "g", "consumer")


def test_group_states_are_listed_in_lower_case(monkeypatch: pytest.MonkeyPatch) -> None:
    listed = ListGroupsResponse(0, 0, [ListedGroup("g", "consumer", "Assigning", "consumer")])
    answering(monkeypatch, {ListGroupsRequest: listed})
    assert group_admin.group_states(CONNECTION) == {"g": "assigning"}
