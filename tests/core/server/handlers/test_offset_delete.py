"""OffsetDelete on the wire."""

from __future__ import annotations

import uuid
from collections.abc import Iterator
from typing import NamedTuple

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.offset_delete import (
    OffsetDeleteRequest,
    OffsetDeleteRequestPartition,
    OffsetDeleteRequestTopic,
    OffsetDeleteResponse,
)
from tests.core.server.handlers.conftest import Reachable
from tests.support.wire.connection import Wire
from tests.support.wire.group_transcript import TranscriptRecorder
from tests.support.wire.simple_requests import new_name, new_topic

READ = ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC
UNKNOWN = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION

Told = tuple[int, list[tuple[str, list[tuple[int, int]]]]]


class Story(NamedTuple):
    """Somebody who commits and joins, and two topics."""

    teller: TranscriptRecorder
    wire: Wire
    t: str
    u: str

    def subscription(self, topic: str) -> tuple[tuple[str, bytes], ...]:
        name = topic.encode()
        return (("range", b"\0\0\0\0\0\1" + len(name).to_bytes(2, "big") + name + b"\xff\xff\xff\xff"),)

    def delete(self, group: str, *topics: tuple[str, list[int]]) -> Told:
        asked = [
            OffsetDeleteRequestTopic(name, [OffsetDeleteRequestPartition(i) for i in parts]) for name, parts in topics
        ]
        answer = self.wire.call(OffsetDeleteRequest(group, asked), OffsetDeleteResponse, 0)
        told = [
            (topic.name, [(part.partition_index, part.error_code) for part in topic.partitions])
            for topic in answer.topics
        ]
        return answer.error_code, told

    def committed(self, group: str) -> dict[tuple[str, int], int]:
        self.teller.fetch(5, group, None)
        answer = self.teller.transcript[-1][1]
        return {
            (topic["name"], part["partition_index"]): part["committed_offset"]
            for topic in answer["topics"]
            for part in topic["partitions"]
        }


@pytest.fixture
def story(shared: Reachable, wire: Wire) -> Iterator[Story]:
    t = new_topic(wire, 2)
    u = new_topic(wire, 1)
    teller = TranscriptRecorder(shared.host, shared.port, t.name, t.id)
    teller.find(4, "any")
    teller.wait_for_all_shards()
    yield Story(teller, wire, t.name, u.name)
    teller.close()


def new_group() -> str:
    return f"group-{uuid.uuid4().hex[:12]}"


def test_an_unknown_or_empty_group_id_fails_the_request(story: Story) -> None:
    nobody = new_group()
    for topics in ([(story.t, [0])], [("nothing", [0])], []):
        assert story.delete(nobody, *topics) == (ErrorCode.GROUP_ID_NOT_FOUND, [])
    assert story.delete("", (story.t, [0])) == (ErrorCode.INVALID_GROUP_ID, [])


def test_offsets_of_a_group_without_members_are_deleted(story: Story) -> None:
    group = new_group()
    t = story.t
    u = story.u
    nothing = new_name()
    story.teller.commit(8, group, (t, 0, 5, "m"), (t, 1, 6, ""), (u, 0, 7, ""))
    assert story.delete(group, (t, [0, 9, -1, 0]), (nothing, [0, 1])) == (
        0,
        [(t, [(9, UNKNOWN), (-1, UNKNOWN), (0, 0), (0, 0)]), (nothing, [(0, UNKNOWN), (1, UNKNOWN)])],
    )
    assert story.committed(group) == {(t, 1): 6, (u, 0): 7}
    # What is not there can be deleted, too; topics stand as often as they were asked.
    assert story.delete(group, (t, [1]), (t, [1]), (t, [0])) == (0, [(t, [(1, 0)]), (t, [(1, 0)]), (t, [(0, 0)])])
    assert story.delete(group) == (0, [])
    assert story.delete(group, (t, [])) == (0, [])
    assert story.delete(group, (nothing, [3])) == (0, [(nothing, [(3, UNKNOWN)])])
    assert story.committed(group) == {(u, 0): 7}


def test_offsets_of_subscribed_topics_cannot_be_deleted(story: Story) -> None:
    teller = story.teller
    group = new_group()
    t = story.t
    u = story.u
    member = teller.enter(5, group, protocols=story.subscription(t)).member_id
    assert story.delete(group, (t, [0]), (u, [0])) == (0, [(t, [(0, READ)]), (u, [(0, 0)])])
    teller.sync(4, group, 1, member, assignments={member: b"all"})
    teller.commit(8, group, (t, 0, 5, ""), (u, 0, 1, ""), generation=1, member=member)
    assert story.delete(group, (t, [0, 1]), (u, [0]), ("nothing", [3])) == (
        0,
        [("nothing", [(3, UNKNOWN)]), (t, [(0, READ), (1, READ)]), (u, [(0, 0)])],
    )
    assert story.committed(group) == {(t, 0): 5}
    # Who joins for the next generation changes nothing yet.
    newcomer = teller.join(5, group).member_id
    teller.waiting_join(5, group, newcomer, protocols=story.subscription(u))
    while teller.beat(0, group, 1, member) or teller.transcript[-1][1]["error_code"] != 27:
        pass
    assert story.delete(group, (t, [0]), (u, [0])) == (0, [(t, [(0, READ)]), (u, [(0, 0)])])
    teller.leave(3, group, (member, None), (newcomer, None))
    assert story.delete(group, (t, [0])) == (0, [(t, [(0, 0)])])
    assert story.committed(group) == {}


def test_groups_of_other_types_or_with_unreadable_subscriptions_keep_their_offsets(story: Story) -> None:
    teller = story.teller
    connect = new_group()
    rubbish = new_group()
    member = teller.enter(5, connect, kind="connect").member_id
    assert story.delete(connect, (story.t, [0]), ("nothing", [1])) == (ErrorCode.NON_EMPTY_GROUP, [])
    teller.leave(3, connect, (member, None))
    assert story.delete(connect, (story.t, [0])) == (0, [(story.t, [(0, 0)])])
    teller.enter(5, rubbish, protocols=(("range", b"\0"),))
    assert story.delete(rubbish, (story.t, [0])) == (0, [(story.t, [(0, READ)])])
