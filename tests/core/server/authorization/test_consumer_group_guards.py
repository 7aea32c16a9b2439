"""Groups of KIP-848: who may join, and who is told what their members read."""

from __future__ import annotations

from moldau.core.protocol.messages.consumer_group_describe import (
    ConsumerGroupDescribeRequest,
    ConsumerGroupDescribeResponse,
)
from moldau.core.protocol.messages.consumer_group_heartbeat import (
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
)
from moldau.core.protocol.messages.find_coordinator import FindCoordinatorRequest, FindCoordinatorResponse
from moldau.security.acl import AclOperation, AclResourceType
from tests.support.security.authorized_broker import STRANGER, TOPIC_DENIED, allow
from tests.support.wire.connection import Wire


def join(wire: Wire, group: str, topic: str) -> int:
    wire.call(FindCoordinatorRequest(group), FindCoordinatorResponse, 3)
    beat = ConsumerGroupHeartbeatRequest(group, "m", 0, None, None, 60_000, [topic], topic_partitions=[])
    return wire.call(beat, ConsumerGroupHeartbeatResponse, 1).error_code


def test_joining_and_describing_need_access_to_the_group_and_its_topics(me: Wire, stranger: Wire) -> None:
    allow(me, STRANGER, AclResourceType.GROUP, "new", AclOperation.READ)
    assert join(stranger, "other", "open") == 30
    assert join(stranger, "new", "secret") == TOPIC_DENIED
    assert join(me, "new", "secret") == 0
    request = ConsumerGroupDescribeRequest(["other", "new"], True)
    told = {row.group_id: row for row in stranger.call(request, ConsumerGroupDescribeResponse, 1).groups}
    assert {name: (row.error_code, row.members) for name, row in told.items()} == {
        "other": (30, []),
        "new": (TOPIC_DENIED, []),
    }
    (mine,) = me.call(ConsumerGroupDescribeRequest(["new"], True), ConsumerGroupDescribeResponse, 1).groups
    assert mine.members[0].subscribed_topic_names == ["secret"]
    assert mine.authorized_operations > 0
