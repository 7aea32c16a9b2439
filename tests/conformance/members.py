"""Group requests in short, for the scenarios about groups, members and their offsets."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from moldau.core.base.ids import ZERO_UUID
from moldau.core.protocol.messages.describe_groups import DescribeGroupsRequest, DescribeGroupsResponse
from moldau.core.protocol.messages.heartbeat import HeartbeatRequest, HeartbeatResponse
from moldau.core.protocol.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse
from moldau.core.protocol.messages.leave_group import LeaveGroupRequest, LeaveGroupResponse, MemberIdentity
from moldau.core.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetCommitResponse,
)
from moldau.core.protocol.messages.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopic,
    OffsetFetchRequestTopics,
    OffsetFetchResponse,
)
from moldau.core.protocol.messages.sync_group import SyncGroupRequest, SyncGroupRequestAssignment, SyncGroupResponse
from tests.conformance.asking import Ask, Topic
from tests.support.wire.connection import Wire

RANGE = (("range", b"\0\0\0\0\0\1\0\1t\xff\xff\xff\xff"),)
STICKY = (("sticky", b"\0\0\0\0\0\0\xff\xff\xff\xff"),)
MEMBER_ID_REQUIRED = 79
REBALANCE_IN_PROGRESS = 27


class Group:
    """One group of a scenario, asked about in its own words. Every method notes its answer unless it says otherwise."""

    def __init__(self, ask: Ask, name: str = "", topic: Topic | None = None) -> None:
        self.ask = ask
        self.name = ask.name(name)
        self.topic = topic or Topic("t")

    def join_request(self, member: str = "", **how: Any) -> JoinGroupRequest:
        """`how`: session, rebalance, instance, kind, protocols."""
        return JoinGroupRequest(
            group_id=how.get("group", self.name),
            session_timeout_ms=how.get("session", 30_000),
            rebalance_timeout_ms=how.get("rebalance", 30_000),
            member_id=member,
            group_instance_id=how.get("instance"),
            protocol_type=how.get("kind", "consumer"),
            protocols=[JoinGroupRequestProtocol(*protocol) for protocol in how.get("protocols", RANGE)],
        )

    def join(self, member: str = "", version: int = 9, *, wire: Wire | None = None, **how: Any) -> JoinGroupResponse:
        answer: JoinGroupResponse = self.ask.call(
            self.join_request(member, **how), JoinGroupResponse, version, wire=wire
        )
        return answer

    def enter(self, version: int = 9, **how: Any) -> JoinGroupResponse:
        """A member's way in, with the id it is given, unnoted up to that."""
        if version < 4 or "instance" in how:
            return self.join("", version, **how)
        given = self.ask.quiet(self.join_request(**how), JoinGroupResponse, version)
        assert given.error_code == MEMBER_ID_REQUIRED, given
        return self.join(given.member_id, version, **how)

    def later(self, request: Any, response: type[Any], version: int, label: str) -> Callable[[], Any]:
        """A request on a connection of its own; call the result for its answer, which is noted then."""
        wire = self.ask.another()
        sent = wire.send(request, version)

        def answer() -> Any:
            got = wire.receive(sent, response, version)
            self.ask.note(f"{label} v{version}", got)
            return got

        return answer

    def join_later(self, member: str = "", version: int = 9, **how: Any) -> Callable[[], JoinGroupResponse]:
        return self.later(self.join_request(member, **how), JoinGroupResponse, version, "waiting JoinGroup")

    def newcomer(self, version: int = 9, **how: Any) -> tuple[str, Callable[[], JoinGroupResponse]]:
        """A member that joins with an id and waits for the rebalance it caused: its id, and its answer to come."""
        given = self.ask.quiet(self.join_request(**how), JoinGroupResponse, version)
        assert given.error_code == MEMBER_ID_REQUIRED, given
        self.ask.meet(given.member_id)
        return given.member_id, self.join_later(given.member_id, version, **how)

    def until_rebalance(self, member: str, generation: int) -> None:
        """Wait until the group rebalances (unnoted)."""
        request = HeartbeatRequest(self.name, generation, member)

        def rebalances() -> bool:
            return bool(self.ask.quiet(request, HeartbeatResponse, 0).error_code == REBALANCE_IN_PROGRESS)

        self.ask.until(f"{self.name} rebalances", rebalances)

    def until_state(self, state: str) -> None:
        """Wait until the group is in a state (unnoted)."""
        request = DescribeGroupsRequest([self.name])

        def there() -> bool:
            return bool(self.ask.quiet(request, DescribeGroupsResponse, 5).groups[0].group_state == state)

        self.ask.until(f"{self.name} is {state}", there)

    def sync_request(self, generation: int, member: str, version: int = 5, **how: Any) -> SyncGroupRequest:
        """`how`: instance, kind, protocol, assignments."""
        return SyncGroupRequest(
            group_id=how.get("group", self.name),
            generation_id=generation,
            member_id=member,
            group_instance_id=how.get("instance"),
            protocol_type=how.get("kind", "consumer") if version >= 5 else None,
            protocol_name=how.get("protocol", "range") if version >= 5 else None,
            assignments=[SyncGroupRequestAssignment(*each) for each in how.get("assignments", {}).items()],
        )

    def sync(self, generation: int, member: str, version: int = 5, **how: Any) -> SyncGroupResponse:
        request = self.sync_request(generation, member, version, **how)
        answer: SyncGroupResponse = self.ask.call(request, SyncGroupResponse, version)
        return answer

    def sync_later(self, generation: int, member: str, **how: Any) -> Callable[[], SyncGroupResponse]:
        request = self.sync_request(generation, member, 5, **how)
        return self.later(request, SyncGroupResponse, 5, "waiting SyncGroup")

    def stable(self, **how: Any) -> str:
        """One member with everything, in generation 1: its id (unnoted)."""
        given = self.ask.quiet(self.join_request(**how), JoinGroupResponse, 9)
        if given.error_code == MEMBER_ID_REQUIRED:
            given = self.ask.quiet(self.join_request(given.member_id, **how), JoinGroupResponse, 9)
        assert given.error_code == 0, given
        protocol = how.get("protocols", RANGE)[0][0]
        settled = {"kind": how.get("kind", "consumer"), "protocol": protocol, "instance": how.get("instance")}
        request = self.sync_request(1, given.member_id, assignments={given.member_id: b"all"}, **settled)
        assert self.ask.quiet(request, SyncGroupResponse, 5).error_code == 0
        self.ask.meet(given.member_id)
        member: str = given.member_id
        return member

    def beat(self, generation: int, member: str, version: int = 4, *, instance: str | None = None) -> Any:
        request = HeartbeatRequest(self.name, generation, member, instance)
        return self.ask.call(request, HeartbeatResponse, version)

    def leave(self, *members: tuple[str, str | None], version: int = 5) -> Any:
        if version >= 3:
            request = LeaveGroupRequest(self.name, members=[MemberIdentity(*each) for each in members])
        else:
            request = LeaveGroupRequest(self.name, members[0][0])
        return self.ask.call(request, LeaveGroupResponse, version)

    def describe(self, version: int = 6, *, operations: bool = False) -> Any:
        request = DescribeGroupsRequest([self.name], operations)
        return self.ask.call(request, DescribeGroupsResponse, version)

    def commit(
        self, *parts: tuple[int, int, str | None], version: int = 9, topic: Topic | None = None, **who: Any
    ) -> Any:
        """`parts`: partition, offset, metadata. `who`: generation, member, instance, epoch."""
        place = topic or self.topic
        epoch = who.get("epoch", 3) if version >= 6 else -1
        positions = [OffsetCommitRequestPartition(index, offset, epoch, text) for index, offset, text in parts]
        named = version < 10
        asked = OffsetCommitRequestTopic(place.name if named else "", ZERO_UUID if named else place.id, positions)
        request = OffsetCommitRequest(
            group_id=self.name,
            generation_id_or_member_epoch=who.get("generation", -1),
            member_id=who.get("member", ""),
            group_instance_id=who.get("instance"),
            topics=[asked],
        )
        return self.ask.call(request, OffsetCommitResponse, version)

    def committed(
        self, *indexes: int, version: int = 9, topic: Topic | None = None, everything: bool = False, **more: Any
    ) -> Any:
        """OffsetFetch of partitions of one topic, or of everything. `more`: member, epoch, require_stable."""
        place = topic or self.topic
        request = OffsetFetchRequest(require_stable=more.get("require_stable", False))
        if version < 8:
            request.group_id = self.name
            request.topics = None if everything else [OffsetFetchRequestTopic(place.name, list(indexes))]
        else:
            named = version < 10
            asked = OffsetFetchRequestTopics(
                place.name if named else "", ZERO_UUID if named else place.id, list(indexes)
            )
            group = OffsetFetchRequestGroup(self.name, topics=None if everything else [asked])
            if version >= 9:
                group.member_id, group.member_epoch = more.get("member"), more.get("epoch", -1)
            request.groups = [group]
        return self.ask.call(request, OffsetFetchResponse, version)
