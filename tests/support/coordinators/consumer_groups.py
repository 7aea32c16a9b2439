"""KIP-848 groups for tests: a coordinator with topics, and members that do as clients do."""

from __future__ import annotations

from typing import Any

from moldau.core.base.errors import ErrorCode
from moldau.core.coordinators.group.assignors import Partitions
from moldau.core.coordinators.group.consumer.group import ConsumerGroup
from moldau.core.coordinators.group.consumer.requests import (
    ConsumerGroupDescription,
    ConsumerHeartbeatParams,
    ConsumerHeartbeatResult,
)
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.topics.topic_creation import NewTopic
from tests.support.coordinators.classic_groups import GROUP, Asked, Groups
from tests.support.metadata.images import with_topics

REBALANCE_MS = 60_000


class Consumers(Groups):
    """One shard and its topics, `t` with four partitions unless others are given."""

    def __init__(self, *topics: NewTopic, **options: Any) -> None:
        self.image = with_topics(*(topics or (NewTopic("t", 4, 1),)))
        options.setdefault("consumer_assignment_interval_ms", 0)
        super().__init__(**options)

    def _start(self) -> None:
        super()._start()
        self.learn(self.image)

    def learn(self, image: MetadataImage) -> None:
        """The metadata is another."""
        before = self.image
        self.image = image
        self.coordinator.on_image(image, before)
        self.coordinator.partitions = len(self.logs)

    def topic_id(self, name: str = "t") -> bytes:
        return self.image.topics_by_name[name].id

    def ask(self, member_id: str, epoch: int, **how: Any) -> Asked:
        """One heartbeat; `how` are fields of `ConsumerHeartbeatParams`."""
        how.setdefault("group_id", GROUP)
        how.setdefault("client_id", "client")
        how.setdefault("client_host", "/127.0.0.1")
        return Asked(
            self.coordinator.consumer_heartbeat(ConsumerHeartbeatParams(member_id=member_id, epoch=epoch, **how))
        )

    def group(self, group_id: str = GROUP) -> ConsumerGroup:
        return self.shard(self.coordinator.partition_for(group_id)).consumers.by_id[group_id]

    def described(self, group_id: str = GROUP) -> ConsumerGroupDescription:
        answer = Asked(self.coordinator.describe_consumers(group_id)).answer
        assert isinstance(answer, ConsumerGroupDescription), answer
        return answer

    def settle(self, *members: Member, rounds: int = 10) -> None:
        """Heartbeats until nobody has anything to do."""
        for _ in range(rounds):
            for member in members:
                member.beat()
        assert self.described().state.value == "Stable"


class Member:
    """A consumer: joins with its first heartbeat, gives up what it is told to with the next."""

    def __init__(self, consumers: Consumers, member_id: str, *topics: str, **how: Any) -> None:
        self.consumers = consumers
        self.member_id = member_id
        self.epoch = 0
        self.owned: Partitions = {}
        self.how = {"topics": frozenset(topics or ("t",)), "rebalance_timeout_ms": REBALANCE_MS, **how}

    def beat(self, **how: Any) -> ConsumerHeartbeatResult:
        """One heartbeat, with everything where the member joins, and what came back."""
        said = {**(self.how if self.epoch == 0 else {}), "owned": self.owned, **how}
        if "instance_id" in self.how:
            said.setdefault("instance_id", self.how["instance_id"])
        answer = self.consumers.ask(self.member_id, self.epoch, **said).answer
        assert isinstance(answer, ConsumerHeartbeatResult), answer
        self.hear(answer)
        return answer

    def hear(self, answer: ConsumerHeartbeatResult) -> None:
        if answer.error in (ErrorCode.FENCED_MEMBER_EPOCH, ErrorCode.UNKNOWN_MEMBER_ID):
            self.epoch = 0
            self.owned = {}
        elif answer.error is ErrorCode.NONE:
            self.epoch = answer.epoch
            if answer.assignment is not None:
                self.owned = answer.assignment

    def leave(self, epoch: int = -1) -> ConsumerHeartbeatResult:
        answer: ConsumerHeartbeatResult = self.consumers.ask(
            self.member_id, epoch, instance_id=self.how.get("instance_id")
        ).answer
        return answer

    @property
    def partitions(self) -> list[tuple[str, int]]:
        """What it reads, by the topics' names."""
        names = {topic.id: name for name, topic in self.consumers.image.topics_by_name.items()}
        return sorted((names[topic_id], index) for topic_id, each in self.owned.items() for index in each)
