"""Groups, and the topics in their positions."""

from __future__ import annotations

from moldau.core.protocol.messages.find_coordinator import FindCoordinatorRequest, FindCoordinatorResponse
from moldau.core.protocol.messages.heartbeat import HeartbeatRequest, HeartbeatResponse
from moldau.core.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetCommitResponse,
)
from moldau.core.protocol.messages.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchResponse,
)
from moldau.security.acl import AclOperation, AclResourceType
from tests.support.security.authorized_broker import STRANGER, TOPIC_DENIED, allow
from tests.support.wire.connection import Wire


def test_group_requests_need_access_to_the_group(me: Wire, stranger: Wire) -> None:
    allow(me, STRANGER, AclResourceType.GROUP, "mine", AclOperation.READ)
    assert stranger.call(HeartbeatRequest("theirs", 1, "m"), HeartbeatResponse, 4).error_code == 30
    assert stranger.call(HeartbeatRequest("mine", 1, "m"), HeartbeatResponse, 4).error_code != 30
    found = stranger.call(FindCoordinatorRequest("", 0, ["theirs", "mine"]), FindCoordinatorResponse, 4)
    assert {row.key: row.error_code for row in found.coordinators}["theirs"] == 30
    assert {row.key: row.error_code for row in found.coordinators}["mine"] != 30
    parts = [OffsetCommitRequestPartition(0, 5, committed_metadata="")]
    topics = [OffsetCommitRequestTopic(name, partitions=parts) for name in ("secret", "open")]

    def commit(group: str) -> dict[str, int]:
        answer = stranger.call(OffsetCommitRequest(group, topics=topics), OffsetCommitResponse, 8)
        return {row.name: row.partitions[0].error_code for row in answer.topics}

    assert commit("theirs") == {"secret": 30, "open": 30}
    assert commit("mine")["secret"] == TOPIC_DENIED
    groups = [OffsetFetchRequestGroup("theirs", topics=None), OffsetFetchRequestGroup("mine", topics=None)]
    fetched = stranger.call(OffsetFetchRequest(groups=groups), OffsetFetchResponse, 8)
    assert fetched.groups[0].error_code == 30
    assert [topic.name for topic in fetched.groups[1].topics] in ([], ["open"])
