"""Leaders' wishes reach the controller, one request at a time."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any

from moldau.core.base.errors import ErrorCode
from moldau.core.metadata.image.metadata_image import PartitionImage
from moldau.core.net.node_client import RequestFailure
from moldau.core.protocol.messages.alter_partition import (
    AlterPartitionRequest,
    AlterPartitionResponse,
    PartitionData,
    TopicData,
)
from moldau.core.replication.isr.alter_partition_manager import AlterPartitionManager
from moldau.core.replication.isr.isr_state import IsrChange, IsrState, IsrTimeouts
from moldau.core.replication.partition import Partition
from tests.support.log.log_rig import TOPIC_ID, LogRig, append


class World:
    """Two partitions with a follower that may join, and a controller that is the test."""

    now_ms = 0
    isr_timeouts = IsrTimeouts(1000, 1000)

    def __init__(self) -> None:
        self.rig = LogRig()
        self.sent: deque[tuple[AlterPartitionRequest, Callable[[Any], None]]] = deque()
        self.changes = AlterPartitionManager(1, self, lambda: 11)
        self.partitions = [self.lead(index) for index in range(2)]

    def ask(self, request: Any, then: Callable[[Any], None], timeout_ms: int) -> None:
        assert timeout_ms > 0
        self.sent.append((request, then))

    def propose(self, partition: Partition, change: IsrChange) -> None:
        self.changes.propose(partition, change)

    def lead(self, index: int) -> Partition:
        log = self.rig.log("orders", index)
        append(log, [b"value"], 4)
        self.rig.settle()
        partition = Partition(log, 4, internal=False)
        state = PartitionImage(leader=1, leader_epoch=4, partition_epoch=9, replicas=(1, 2), isr=(1,))
        partition.start_replication(
            IsrState(me=1, state=state, epoch_start=1, now_ms=0, eligible=lambda _id, _epoch: True), self, 0
        )
        return partition

    def join(self, index: int) -> None:
        self.partitions[index].fetched_by(follower=2, broker_epoch=22, offset=1, start_offset=0)

    def isr(self, index: int) -> tuple[int, ...]:
        in_sync = self.partitions[index].in_sync
        assert in_sync is not None
        return in_sync.isr


def agreed(*indexes: int) -> AlterPartitionResponse:
    parts = [PartitionData(index, 0, 1, 4, [1, 2], 0, 10) for index in indexes]
    return AlterPartitionResponse(topics=[TopicData(TOPIC_ID, parts)])


def test_a_change_is_sent_with_the_brokers_epochs_and_takes_effect_once_agreed() -> None:
    world = World()
    world.join(0)
    request, answer = world.sent.popleft()
    assert (request.broker_id, request.broker_epoch) == (1, 11)
    (part,) = request.topics[0].partitions
    assert [(each.broker_id, each.broker_epoch) for each in part.new_isr_with_epochs] == [(1, 11), (2, 22)]
    assert (part.partition_index, part.leader_epoch, part.partition_epoch) == (0, 4, 9)
    assert world.isr(0) == (1,)
    answer(agreed(0))
    assert world.isr(0) == (1, 2)


def test_a_follower_that_lost_committed_records_is_taken_out_at_once() -> None:
    world = World()
    world.join(0)
    world.sent.popleft()[1](agreed(0))
    assert world.partitions[0].high_watermark == 1
    world.partitions[0].fetched_by(follower=2, broker_epoch=22, offset=0, start_offset=0)
    ((request, _),) = world.sent
    (part,) = request.topics[0].partitions
    assert [each.broker_id for each in part.new_isr_with_epochs] == [1]


def test_changes_are_counted_once_they_took_effect() -> None:
    world = World()
    world.join(0)
    _, answer = world.sent.popleft()
    assert (world.changes.expansions, world.changes.shrinks) == (0, 0)
    answer(agreed(0))
    assert (world.changes.expansions, world.changes.shrinks) == (1, 0)


def test_a_change_during_a_request_goes_with_the_next_one() -> None:
    world = World()
    world.join(0)
    world.join(1)
    assert len(world.sent) == 1
    world.sent.popleft()[1](agreed(0))
    world.changes.send()
    request, answer = world.sent.popleft()
    assert [part.partition_index for topic in request.topics for part in topic.partitions] == [1]
    answer(agreed(1))
    assert world.isr(1) == (1, 2)


def test_a_request_that_fails_is_sent_again() -> None:
    world = World()
    world.join(0)
    for failure in (RequestFailure.LOST, AlterPartitionResponse(error_code=ErrorCode.STALE_BROKER_EPOCH)):
        world.sent.popleft()[1](failure)
        assert not world.sent
        world.changes.send()
    world.sent.popleft()[1](AlterPartitionResponse())  # it says nothing of the partition
    world.changes.send()
    world.sent.popleft()[1](agreed(0))
    assert world.isr(0) == (1, 2)


def test_rejected_and_outdated_changes_are_dropped() -> None:
    world = World()
    world.join(0)
    world.join(1)
    part = PartitionData(0, ErrorCode.INELIGIBLE_REPLICA)
    world.partitions[1].close(ErrorCode.NOT_LEADER_OR_FOLLOWER)
    world.sent.popleft()[1](AlterPartitionResponse(topics=[TopicData(TOPIC_ID, [part])]))
    world.changes.send()
    assert not world.sent
    assert world.isr(0) == (1,)
