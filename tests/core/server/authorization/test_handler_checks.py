"""Fetch looks at each read, in a session and without."""

from __future__ import annotations

import pytest

from moldau.core.protocol.messages import delete_acls
from moldau.core.protocol.messages.consumer_group_heartbeat import (
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
)
from moldau.core.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest, CreateTopicsResponse
from moldau.core.protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicsResponse, DeleteTopicState
from moldau.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic, ReplicaState
from moldau.core.protocol.messages.find_coordinator import FindCoordinatorRequest, FindCoordinatorResponse
from moldau.core.server.fetch import fetch_reader
from moldau.security.acl import AclOperation, AclResourceType, PatternType
from tests.support.security.authorized_broker import STRANGER, TOPIC_DENIED, allow, topic_id
from tests.support.wire.connection import Wire


@pytest.mark.parametrize("version", [12, 18])
def test_fetches_with_and_without_a_session_follow_changes_of_access(
    me: Wire, stranger: Wire, version: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fetch_reader, "IDLE_PARTITIONS_MIN", 1)
    ids = {name: topic_id(me, name) for name in ("secret", "open")}
    rows = [FetchTopic(name, ids[name], [FetchPartition(0, partition_max_bytes=1000)]) for name in ids]

    def fetch(session: int, epoch: int, topics: list[FetchTopic]) -> FetchResponse:
        request = FetchRequest(max_wait_ms=0, min_bytes=0, session_id=session, session_epoch=epoch, topics=topics)
        return stranger.call(request, FetchResponse, version)

    def codes(answer: FetchResponse) -> dict[str, int]:
        names = {value: name for name, value in ids.items()}
        return {row.topic or names[row.topic_id]: row.partitions[0].error_code for row in answer.responses}

    first = fetch(0, 0, rows)
    assert codes(first) == {"secret": 29, "open": 0}
    assert first.session_id
    assert codes(fetch(first.session_id, 1, [])).get("secret") == TOPIC_DENIED
    allow(me, STRANGER, AclResourceType.TOPIC, "secret", AclOperation.READ)
    assert codes(fetch(first.session_id, 2, [])).get("secret", 0) == 0
    assert codes(fetch(0, -1, rows)) == {"secret": 0, "open": 0}
    meant = delete_acls.DeleteAclsFilter(AclResourceType.TOPIC, "secret", PatternType.LITERAL, None, STRANGER, 1, 1)
    gone = me.call(delete_acls.DeleteAclsRequest([meant]), delete_acls.DeleteAclsResponse, 3)
    assert len(gone.filter_results[0].matching_acls) == 1
    assert codes(fetch(first.session_id, 3, [])) == {"secret": 29}
    assert codes(fetch(0, -1, rows)) == {"secret": 29, "open": 0}
    assert codes(fetch(0, 0, rows)) == {"secret": 29, "open": 0}


@pytest.mark.parametrize("version", [12, 18])
def test_read_access_does_not_allow_fetching_as_a_follower(me: Wire, stranger: Wire, version: int) -> None:
    """A follower gets records that are not committed, and its position moves the high watermark."""
    rows = [FetchTopic("open", topic_id(me, "open"), [FetchPartition(0, partition_max_bytes=1000)])]
    request = FetchRequest(max_wait_ms=0, topics=rows)
    if version < 15:
        request.replica_id = 2
    else:
        request.replica_state = ReplicaState(2, 1)
    assert stranger.call(request, FetchResponse, version).responses[0].partitions[0].error_code == TOPIC_DENIED
    assert me.call(request, FetchResponse, version).responses[0].partitions[0].error_code != TOPIC_DENIED


def test_a_session_does_not_tell_a_stranger_that_a_topic_went(me: Wire, stranger: Wire) -> None:
    made = me.call(CreateTopicsRequest([CreatableTopic("passing", 1, 1)], 5000), CreateTopicsResponse, 7).topics[0]
    asked = [FetchTopic("", made.topic_id, [FetchPartition(0, partition_max_bytes=1000)])]
    first = stranger.call(FetchRequest(max_wait_ms=0, session_epoch=0, topics=asked), FetchResponse, 18)
    me.call(DeleteTopicsRequest([DeleteTopicState("passing")], timeout_ms=5000), DeleteTopicsResponse, 6)
    request = FetchRequest(max_wait_ms=0, session_id=first.session_id, session_epoch=1)
    for answer in (first, stranger.call(request, FetchResponse, 18)):
        assert answer.responses[0].partitions[0].error_code == TOPIC_DENIED


def test_a_regular_expression_matches_what_its_sender_may_describe(me: Wire, stranger: Wire) -> None:
    me.call(FindCoordinatorRequest("by-pattern"), FindCoordinatorResponse, 3)
    allow(me, STRANGER, AclResourceType.GROUP, "by-pattern", AclOperation.READ)
    beat = ConsumerGroupHeartbeatRequest("by-pattern", "m", 0, subscribed_topic_regex=".*", topic_partitions=[])
    beat.rebalance_timeout_ms = 1000
    joined = stranger.call(beat, ConsumerGroupHeartbeatResponse, 1)
    assert [topic.topic_id for topic in joined.assignment.topic_partitions] == [topic_id(me, "open")]
