"""A consumer of the classic protocol as a client runs it: joins when it is told to, assigns when it leads."""

from __future__ import annotations

from typing import Any

from moldau.core.base.errors import ErrorCode
from moldau.core.coordinators.group.assignors import AssignorMember
from moldau.core.coordinators.group.assignors.ranges import RangeAssignor
from moldau.core.coordinators.group.consumer import consumer_protocol
from moldau.core.coordinators.group.requests import JoinedMember, JoinResult, SyncResult
from moldau.core.protocol import codec
from moldau.core.protocol.messages.consumer_protocol import (
    ConsumerProtocolAssignment,
    ConsumerProtocolSubscription,
    OwnedPartitions,
)
from tests.support.coordinators.classic_groups import Asked
from tests.support.coordinators.consumer_groups import Consumers

PROTOCOL = "range"


class ClassicConsumer:
    """`partitions` is what it reads. An eager one gives all up before it joins, a cooperative one what it has lost."""

    def __init__(self, consumers: Consumers, *topics: str, is_cooperative: bool = False, **how: Any) -> None:
        self.consumers = consumers
        self.is_cooperative = is_cooperative
        self.topics = list(topics or ("t",))
        self.how = how
        self.member_id = ""
        self.generation = -1
        self.partitions: list[tuple[str, int]] = []
        self.next = "join"
        self.asked: Asked | None = None
        self.assignments: dict[str, bytes] = {}

    def live(self) -> None:
        """Whatever it takes until it reads, or waits for others."""
        self.act()
        for _ in range(4):
            if self.next != "beat" or (self.asked is not None and not self.asked.waits):
                self.act()

    def act(self) -> None:
        """Hear the last answer, if it is there, and ask the next question."""
        if self.asked is not None:
            if self.asked.waits:
                return
            asked = self.asked
            self.asked = None
            self.hear(asked)
        if self.next == "join":
            if not self.is_cooperative:
                self.partitions = []
            protocols = ((PROTOCOL, self.subscription()),)
            self.asked = self.consumers.join(self.member_id, protocols=protocols, **self.how)
        elif self.next == "sync":
            instance = self.how.get("instance")
            self.asked = self.consumers.sync(
                self.member_id, self.generation, self.assignments, instance=instance, protocol=PROTOCOL
            )
        else:
            beat = self.consumers.coordinator.heartbeat("g", self.member_id, self.how.get("instance"), self.generation)
            self.asked = Asked(beat)

    def hear(self, asked: Asked) -> None:
        answer = asked.answer
        if isinstance(answer, JoinResult) and asked.error is ErrorCode.NONE:
            self.member_id = answer.member_id
            self.generation = answer.generation
            self.assignments = self.assign(answer.members)
            self.next = "sync"
        elif isinstance(answer, SyncResult):
            assignment = consumer_protocol.read(
                ConsumerProtocolAssignment, answer.assignment or b"\0\0\0\0\0\0\xff\xff\xff\xff"
            )
            before = set(self.partitions)
            self.partitions = sorted(
                (topic.topic, index) for topic in assignment.assigned_partitions for index in topic.partitions
            )
            self.next = "join" if before - set(self.partitions) else "beat"  # others may have what it gives up
        elif asked.error is ErrorCode.MEMBER_ID_REQUIRED:
            self.member_id = asked.join.member_id
        elif asked.error in (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.FENCED_INSTANCE_ID):
            self.member_id = ""
            self.next = "join"
            self.partitions = []
        elif asked.error is ErrorCode.ILLEGAL_GENERATION:
            self.next = "join"
            self.partitions = []
        elif asked.error is not ErrorCode.NONE and not (asked.error.retriable and self.next == "beat"):
            self.next = "join"

    def beat(self) -> ErrorCode:
        """One heartbeat outside its life."""
        return self.consumers.beat(self.member_id, self.generation, instance=self.how.get("instance"))

    def subscription(self) -> bytes:
        topics = dict.fromkeys(topic for topic, _ in self.partitions)
        owned = [OwnedPartitions(each, [index for topic, index in self.partitions if topic == each]) for each in topics]
        said = ConsumerProtocolSubscription(self.topics, owned_partitions=owned)
        return b"\0\1" + codec.encoder(ConsumerProtocolSubscription, 1)(said)

    def assign(self, members: tuple[JoinedMember, ...]) -> dict[str, bytes]:
        """As the leader; nobody else is told the members."""
        image = self.consumers.image
        wanted = {
            each.member_id: consumer_protocol.read(ConsumerProtocolSubscription, each.metadata) for each in members
        }
        readers = {
            member_id: AssignorMember(
                topics=frozenset(image.topics_by_name[name].id for name in each.topics if name in image.topics_by_name)
            )
            for member_id, each in wanted.items()
        }
        counts = {topic_id: len(topic.partitions) for topic_id, topic in image.topics_by_id.items()}
        owned = {member_id: consumer_protocol.owned_of(each, image) for member_id, each in wanted.items()}
        assignments = {}
        for member_id, given in RangeAssignor().assign(readers, counts).items():
            # What another still has is given with the next generation.
            others = [owned[other] for other in owned if other != member_id]
            taken = {(t, index) for each in others for t in each for index in each[t]}
            free = {t: frozenset(index for index in each if (t, index) not in taken) for t, each in given.items()}
            assignments[member_id] = consumer_protocol.write_assignment(
                {t: each for t, each in free.items() if each}, image, 1
            )
        return assignments
