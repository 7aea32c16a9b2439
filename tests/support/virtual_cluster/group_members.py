"""Consumers of a simulated cluster, of both protocols: members of a group that take turns at one partition.

Whoever has it goes on where the last one stopped, and commits each position. So the positions of a group, in the order
of its log, rise in steps of one: a member that lost its partition and did not notice commits nothing any more.
"""

from __future__ import annotations

import asyncio
import itertools
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any

from moldau.core.base.errors import ErrorCode
from moldau.core.coordinators.group.consumer.consumer_protocol import read
from moldau.core.net.node_client import RequestFailure
from moldau.core.protocol import codec
from moldau.core.protocol.messages.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest, TopicPartitions
from moldau.core.protocol.messages.consumer_protocol import (
    AssignedPartitions,
    ConsumerProtocolAssignment,
    ConsumerProtocolSubscription,
)
from moldau.core.protocol.messages.heartbeat import HeartbeatRequest
from moldau.core.protocol.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from moldau.core.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from moldau.core.protocol.messages.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopics,
)
from moldau.core.protocol.messages.sync_group import SyncGroupRequest, SyncGroupRequestAssignment
from tests.support.virtual_cluster.clients import NOT_YET, RETRY_S, TOPIC, Client
from tests.support.virtual_cluster.network import ONCE

SESSION_MS = 2000
REBALANCE_MS = 1000
SILENCE_S = 3
SETTINGS = {
    "group.min.session.timeout.ms": "1000",
    "group.initial.rebalance.delay.ms": "100",
    "group.consumer.min.session.timeout.ms": "1000",
    "group.consumer.session.timeout.ms": str(SESSION_MS),
    "group.consumer.min.heartbeat.interval.ms": "100",
    "group.consumer.heartbeat.interval.ms": "300",
}
LEAVING = -1
STATIC_LEAVING = -2
SUBSCRIPTION = b"\0\1" + codec.encoder(ConsumerProtocolSubscription, 1)(ConsumerProtocolSubscription([TOPIC]))
MINE = b"\0\1" + codec.encoder(ConsumerProtocolAssignment, 1)(
    ConsumerProtocolAssignment([AssignedPartitions(TOPIC, [0])])
)


class Member(Client, ABC):
    """What both protocols share. `epoch_of`: as for a `Committer`."""

    epoch_of: Callable[[int], int | None]
    group: str

    async def live(self) -> None:
        self.instance = f"static-{self.id}" if self.random.random() < 0.5 else None
        for number in itertools.count():
            if self.ledger.stopping:
                return
            self.position: int | None = None
            await self.belong(f"{self.id}-{number}")
            await asyncio.sleep(self.random.choice((RETRY_S, 1)))

    @abstractmethod
    async def belong(self, name: str) -> None:
        """Be a member, until the coordinator says that this is none or nobody knows what became of a commit."""

    async def ask_coordinator(self, request: Any) -> Any:
        node = await self.coordinator(self.group, 0)
        return await self.ask(node, request, ONCE) if node else RequestFailure.REFUSED

    async def pause(self) -> None:
        await asyncio.sleep(self.random.choice((0.02, RETRY_S, 0.3)))

    async def work(self, member_id: str, epoch: int) -> ErrorCode | None:
        """Commit some positions; the first error, None where a commit may still arrive.

        Now and then it stands still for so long that the coordinator takes it for dead, and does not notice.
        """
        for _ in range(self.random.choice((1, 3))):
            if self.position is None:
                self.position = await self._committed()
                if self.position is None:
                    return ErrorCode.COORDINATOR_NOT_AVAILABLE
            if self.random.random() < 0.1:
                await asyncio.sleep(SILENCE_S)
            part = OffsetCommitRequestPartition(0, self.position + 1, committed_metadata="")
            topics = [OffsetCommitRequestTopic(topic_id=self.ledger.topic_id, partitions=[part])]
            node = await self.coordinator(self.group, 0)
            if not node:
                return ErrorCode.COORDINATOR_NOT_AVAILABLE
            answer = await self.ask(
                node, OffsetCommitRequest(self.group, epoch, member_id, self.instance, topics=topics), ONCE
            )
            if isinstance(answer, RequestFailure):
                return None
            error = ErrorCode(answer.topics[0].partitions[0].error_code)
            if error is not ErrorCode.NONE:
                return error
            self.position += 1
        return ErrorCode.NONE

    async def _committed(self) -> int | None:
        node = await self.coordinator(self.group, 0)
        epoch = self.epoch_of(node) if node else None
        if epoch is None:
            return None
        topics = [OffsetFetchRequestTopics(topic_id=self.ledger.topic_id, partition_indexes=[0])]
        request = OffsetFetchRequest(groups=[OffsetFetchRequestGroup(self.group, topics=topics)])
        answer = await self.ask(node, request, ONCE)
        if isinstance(answer, RequestFailure) or answer.groups[0].error_code or self.epoch_of(node) != epoch:
            return None
        part = answer.groups[0].topics[0].partitions[0]
        return None if part.error_code else max(int(part.committed_offset), 0)


class ConsumerMember(Member):
    """A member by KIP-848: the coordinator assigns."""

    group = "consumers"

    async def belong(self, name: str) -> None:
        epoch = 0
        owns = False
        leaving = LEAVING if self.instance is None else STATIC_LEAVING
        while not self.ledger.stopping:
            leaves = epoch > 0 and self.random.random() < 0.03
            owned = [TopicPartitions(self.ledger.topic_id, [0])] if owns else []
            answer = await self.ask_coordinator(
                ConsumerGroupHeartbeatRequest(
                    self.group,
                    name,
                    leaving if leaves else epoch,
                    self.instance,
                    rebalance_timeout_ms=REBALANCE_MS,
                    subscribed_topic_names=[TOPIC],
                    topic_partitions=owned,
                )
            )
            if leaves:
                return
            if not isinstance(answer, RequestFailure) and answer.error_code not in NOT_YET:
                if answer.error_code:
                    return
                epoch = answer.member_epoch
                if answer.assignment is not None:
                    owns = bool(answer.assignment.topic_partitions)
                    self.position = self.position if owns else None
            if owns:
                error = await self.work(name, epoch)
                if error is None or error not in (ErrorCode.NONE, ErrorCode.STALE_MEMBER_EPOCH, *NOT_YET):
                    return
            await self.pause()


class ClassicMember(Member):
    """A member of a classic group: one of them assigns."""

    group = "classics"

    async def belong(self, name: str) -> None:
        member_id = ""
        while not self.ledger.stopping:
            joined = await self.ask_coordinator(
                JoinGroupRequest(
                    self.group,
                    SESSION_MS,
                    REBALANCE_MS,
                    member_id,
                    self.instance,
                    protocol_type="consumer",
                    protocols=[JoinGroupRequestProtocol("range", SUBSCRIPTION)],
                )
            )
            if isinstance(joined, RequestFailure) or joined.error_code in (*NOT_YET, ErrorCode.REBALANCE_IN_PROGRESS):
                await asyncio.sleep(RETRY_S)
                continue
            member_id = joined.member_id
            if joined.error_code == ErrorCode.MEMBER_ID_REQUIRED:
                continue
            if joined.error_code or not await self._take_part(joined):
                return

    async def _take_part(self, joined: Any) -> bool:
        """One generation; whether to come for the next one."""
        assignments = []
        if joined.leader == joined.member_id:
            assignments = [SyncGroupRequestAssignment(self.random.choice(joined.members).member_id, MINE)]
        member_id = joined.member_id
        generation = joined.generation_id
        synced = await self.ask_coordinator(
            SyncGroupRequest(
                self.group,
                generation,
                member_id,
                self.instance,
                joined.protocol_type,
                joined.protocol_name,
                assignments,
            )
        )
        if isinstance(synced, RequestFailure) or synced.error_code:
            return isinstance(synced, RequestFailure) or synced.error_code in (
                *NOT_YET,
                ErrorCode.REBALANCE_IN_PROGRESS,
            )
        self.position = None
        owns = bool(synced.assignment) and bool(read(ConsumerProtocolAssignment, synced.assignment).assigned_partitions)
        while not self.ledger.stopping:
            answer = await self.ask_coordinator(HeartbeatRequest(self.group, generation, member_id, self.instance))
            error: ErrorCode | None = ErrorCode.NONE
            if not isinstance(answer, RequestFailure):
                error = ErrorCode(answer.error_code)
            if error is ErrorCode.NONE and owns:
                error = await self.work(member_id, generation)
            if error is None or error not in (ErrorCode.NONE, *NOT_YET):
                return error is ErrorCode.REBALANCE_IN_PROGRESS
            await self.pause()
        return False


class Migrant(ClassicMember, ConsumerMember):
    """Comes with one protocol or the other: its group changes its kind, or has members of both."""

    group = "migrants"

    async def belong(self, name: str) -> None:
        await self.random.choice((ClassicMember, ConsumerMember)).belong(self, name)
