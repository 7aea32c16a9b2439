"""Members of KIP-848 groups in short, for the scenarios about them."""

from __future__ import annotations

from typing import Any

from moldau.core.coordinators.shard import java_hash, partition_of_hash
from moldau.core.protocol.messages.consumer_group_describe import (
    ConsumerGroupDescribeRequest,
    ConsumerGroupDescribeResponse,
)
from moldau.core.protocol.messages.consumer_group_heartbeat import (
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
    TopicPartitions,
)
from moldau.core.protocol.messages.create_partitions import (
    CreatePartitionsRequest,
    CreatePartitionsResponse,
    CreatePartitionsTopic,
)
from moldau.core.protocol.messages.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)
from moldau.core.protocol.messages.join_group import JoinGroupResponse
from moldau.core.protocol.messages.sync_group import SyncGroupResponse
from tests.conformance.asking import Ask, Topic
from tests.conformance.members import MEMBER_ID_REQUIRED, Group
from tests.conformance.running import SETTINGS

LEAVES = -1
AWAY = -2
GROUP_RESOURCE = 32
ME = "member-a"

Owned = dict[Topic, list[int]]


class Consumers(Group):
    """One KIP-848 group of a scenario with a topic. Member ids are made up here, as clients do.

    Every method notes its answer unless it says otherwise.
    """

    def __init__(self, ask: Ask, name: str = "", partitions: int = 4) -> None:
        super().__init__(ask, name)
        self.topic = self.new_topic(partitions, name)

    def new_topic(self, partitions: int, suffix: str) -> Topic:
        """A topic that the group's coordinator knows of, which on Apache Kafka may be later than others know."""
        topic = self.ask.topic(partitions, suffix)
        self.ask.meet(topic.id)
        probe = self.first("probe", group=self._neighbour(), topics=[topic.name])

        def known() -> bool:
            answer = self.ask.quiet(probe, ConsumerGroupHeartbeatResponse, 1)
            return bool(answer.assignment.topic_partitions)

        self.ask.until(f"the coordinator knows {topic.name}", known)
        self.silently("probe", LEAVES, group=probe.group_id)
        return topic

    def _neighbour(self) -> str:
        """Another group on the same partition of the offsets topic."""
        count = int(SETTINGS["offsets.topic.num.partitions"])
        names = (f"beside-{number}-{self.name}" for number in range(1_000))
        return next(name for name in names if place(name, count) == place(self.name, count))

    def request(self, member: str, epoch: int, **how: Any) -> ConsumerGroupHeartbeatRequest:
        """`how`: topics, regex, owned, assignor, instance, rack, rebalance, group."""
        owned: Owned | None = how.get("owned")
        return ConsumerGroupHeartbeatRequest(
            group_id=how.get("group", self.name),
            member_id=member,
            member_epoch=epoch,
            instance_id=how.get("instance"),
            rack_id=how.get("rack"),
            rebalance_timeout_ms=how.get("rebalance", -1),
            subscribed_topic_names=how.get("topics"),
            subscribed_topic_regex=how.get("regex"),
            server_assignor=how.get("assignor"),
            topic_partitions=None if owned is None else [TopicPartitions(each.id, owned[each]) for each in owned],
        )

    def alive(self, member: str, epoch: int, version: int = 1, **how: Any) -> ConsumerGroupHeartbeatResponse:
        """One heartbeat as it stands."""
        answer: ConsumerGroupHeartbeatResponse = self.ask.call(
            self.request(member, epoch, **how), ConsumerGroupHeartbeatResponse, version
        )
        return answer

    def come(self, member: str = ME, version: int = 1, **how: Any) -> ConsumerGroupHeartbeatResponse:
        """A member's first heartbeat, with all that belongs there."""
        answer: ConsumerGroupHeartbeatResponse = self.ask.call(
            self.first(member, **how), ConsumerGroupHeartbeatResponse, version
        )
        return answer

    def first(self, member: str, **how: Any) -> ConsumerGroupHeartbeatRequest:
        return self.request(member, 0, **{"topics": [self.topic.name], "owned": {}, "rebalance": 30_000, **how})

    def silently(self, member: str, epoch: int, **how: Any) -> ConsumerGroupHeartbeatResponse:
        """A heartbeat without a note."""
        answer: ConsumerGroupHeartbeatResponse = self.ask.quiet(
            self.request(member, epoch, **how), ConsumerGroupHeartbeatResponse, 1
        )
        return answer

    def settled(self, *members: str, **how: Any) -> dict[str, int]:
        """Members who have what is theirs, and their epochs (unnoted)."""
        epochs = {
            member: self.ask.quiet(self.first(member, **how), ConsumerGroupHeartbeatResponse, 1).member_epoch
            for member in members
        }
        owned: dict[str, list[TopicPartitions]] = {member: [] for member in members}

        def at_rest() -> bool:
            for member, epoch in epochs.items():
                request = self.request(member, epoch, instance=how.get("instance"))
                request.topic_partitions = owned[member]
                answer = self.ask.quiet(request, ConsumerGroupHeartbeatResponse, 1)
                assert answer.error_code == 0, answer
                epochs[member] = answer.member_epoch
                if answer.assignment is not None:
                    owned[member] = answer.assignment.topic_partitions
            (group,) = self.seen().groups
            return bool(group.group_state == "Stable")

        self.ask.until(f"{self.name} is at rest", at_rest)
        return epochs

    def changed(self, epoch: int, owned: Owned, **wishes: Any) -> int:
        """One member wants something else and has it: its new epoch (unnoted)."""
        request = self.request(ME, epoch, owned=owned, **wishes)

        def later() -> bool:
            answer = self.ask.quiet(request, ConsumerGroupHeartbeatResponse, 1)
            assert answer.error_code == 0, answer
            request.member_epoch = answer.member_epoch
            if answer.assignment is not None:
                request.topic_partitions = answer.assignment.topic_partitions
            return bool(answer.member_epoch > epoch and self.seen().groups[0].group_state == "Stable")

        self.ask.until("the member has what it wants now", later)
        return request.member_epoch

    def classic(self, **how: Any) -> JoinGroupResponse:
        """A classic member joins; it is met before its answer is noted, for its id is made up."""
        how.setdefault("protocols", self.protocols())
        request = self.join_request(**how)
        answer: JoinGroupResponse = self.ask.quiet(request, JoinGroupResponse, 9)
        if answer.error_code == MEMBER_ID_REQUIRED:
            request.member_id = answer.member_id
            answer = self.ask.quiet(request, JoinGroupResponse, 9)
        self.ask.meet(answer.member_id)
        self.ask.note("JoinGroup v9", answer)
        return answer

    def protocols(self) -> tuple[tuple[str, bytes], ...]:
        """What a classic member brings that wants the topic."""
        name = self.topic.name.encode()
        return (("range", b"\0\0\0\0\0\1" + len(name).to_bytes(2) + name + b"\xff\xff\xff\xff"),)

    def settled_classic(self, **how: Any) -> str:
        """The only member of a classic group, with the whole topic: its id (unnoted)."""
        how["protocols"] = self.protocols()
        answer = self.ask.quiet(self.join_request(**how), JoinGroupResponse, 9)
        if answer.error_code == MEMBER_ID_REQUIRED:
            answer = self.ask.quiet(self.join_request(answer.member_id, **how), JoinGroupResponse, 9)
        self.ask.meet(answer.member_id)
        name = self.topic.name.encode()
        parts = b"".join(index.to_bytes(4) for index in range(4))
        mine = b"\0\0\0\0\0\1" + len(name).to_bytes(2) + name + b"\0\0\0\4" + parts + b"\xff\xff\xff\xff"
        request = self.sync_request(1, answer.member_id, assignments={answer.member_id: mine}, **how)
        assert self.ask.quiet(request, SyncGroupResponse, 5).error_code == 0
        member: str = answer.member_id
        return member

    def configure(self, member: str, epoch: int, **configs: str) -> None:
        """Settings of the group, with '_' for '.', heard of by its member (unnoted)."""
        wanted = [AlterableConfig(key.replace("_", "."), 0, value) for key, value in configs.items()]
        request = IncrementalAlterConfigsRequest([AlterConfigsResource(GROUP_RESOURCE, self.name, wanted)])
        (answer,) = self.ask.quiet(request, IncrementalAlterConfigsResponse, 1).responses
        assert answer.error_code == 0, answer
        interval = int(configs["consumer_heartbeat_interval_ms"])
        self.ask.until("it is heard of", lambda: self.silently(member, epoch).heartbeat_interval_ms == interval)

    def grow(self, count: int) -> None:
        """More partitions for the topic."""
        request = CreatePartitionsRequest([CreatePartitionsTopic(self.topic.name, count, None)], 30_000)
        (answer,) = self.ask.quiet(request, CreatePartitionsResponse, 3).results
        assert answer.error_code == 0, answer
        self.ask.served(self.topic.name, count)

    def seen(self) -> ConsumerGroupDescribeResponse:
        """The group's description, unnoted."""
        request = ConsumerGroupDescribeRequest([self.name])
        answer: ConsumerGroupDescribeResponse = self.ask.quiet(request, ConsumerGroupDescribeResponse, 1)
        return answer

    def describe_consumers(self, version: int = 1, *, operations: bool = False) -> ConsumerGroupDescribeResponse:
        request = ConsumerGroupDescribeRequest([self.name], operations)
        answer: ConsumerGroupDescribeResponse = self.ask.call(request, ConsumerGroupDescribeResponse, version)
        return answer


def place(group_id: str, count: int) -> int:
    """The partition of the offsets topic that a group falls on."""
    return partition_of_hash(java_hash(group_id), count)
