"""The share coordinator's APIs for other brokers, and finding that coordinator."""

from __future__ import annotations

from random import Random
from typing import Any

from moldau.core.coordinators.share.operations import DELETE, INITIALIZE, READ, SUMMARIZE, WRITE, StateOperation
from moldau.core.coordinators.share.state import ACKNOWLEDGED, ARCHIVED, AVAILABLE
from moldau.core.protocol.messages import delete_share_group_state as delete
from moldau.core.protocol.messages import initialize_share_group_state as initialize
from moldau.core.protocol.messages import read_share_group_state as read
from moldau.core.protocol.messages import read_share_group_state_summary as summary
from moldau.core.protocol.messages import write_share_group_state as write
from tests.conformance.asking import Ask, scenario
from tests.conformance.scenarios.coordinators import find
from tests.conformance.sharing import SHARE_KEY, UNKNOWN_TOPIC, ShareGroup, noted

PARTITION_DATA = {
    READ: read.PartitionData,
    WRITE: write.PartitionData,
    SUMMARIZE: summary.PartitionData,
    DELETE: delete.PartitionData,
    INITIALIZE: initialize.PartitionData,
}


class State(ShareGroup):
    """The stored state of partition 0."""

    def run(self, operation: StateOperation, *parts: Any, version: int | None = None) -> None:
        noted(self.ask, operation.request(self.name, [operation.topic_data(self.topic.id, list(parts))]), version)

    def initialize(self, state_epoch: int, start_offset: int) -> None:
        self.run(INITIALIZE, initialize.PartitionData(0, state_epoch, start_offset))

    def write(self, start_offset: int, *ranges: tuple[int, ...], state_epoch: int = 1, leader_epoch: int = 0) -> None:
        batches = [write.StateBatch(*offsets) for offsets in ranges]
        self.run(WRITE, write.PartitionData(0, state_epoch, leader_epoch, start_offset, len(ranges), batches))

    def show(self, leader_epoch: int = 0) -> None:
        self.run(READ, read.PartitionData(0, leader_epoch))
        self.run(SUMMARIZE, summary.PartitionData(0, leader_epoch))


@scenario
def share_coordinator_found(ask: Ask) -> None:
    """The key of a share coordinator is a group, a topic id and a partition."""
    ShareGroup(ask)
    topic = "BwcHBwcHBwcHBwcHBwcHBw"
    find(ask, f"g:{topic}:0", f"with:colons:{topic}:7", f"g:{topic}:-1", kind=SHARE_KEY)
    for key in ("", "g", f"g:{topic}", f":{topic}:0", f" :{topic}:0", "g:short:0"):
        find(ask, key, kind=SHARE_KEY)
    for partition in ("x", "", " 1", "1_0", "2147483648"):
        find(ask, f"g:{topic}:{partition}", kind=SHARE_KEY)


@scenario
def share_state_life(ask: Ask) -> None:
    """Share state is initialized, written, reset and deleted."""
    state = State(ask)
    state.initialize(1, -1)
    state.show()
    state.write(2, (0, 4, AVAILABLE, 1), (7, 9, ACKNOWLEDGED, 1))
    state.write(-1, (3, 3, ARCHIVED, 2), (10, 12, ACKNOWLEDGED, 1))
    state.show()
    state.run(WRITE, write.PartitionData(0, 1, 0, 8), version=0)
    state.run(SUMMARIZE, summary.PartitionData(0), version=0)
    state.show()
    state.initialize(2, 1)
    state.show()
    state.run(DELETE, delete.PartitionData(0))
    state.show()


@scenario
def share_state_fenced(ask: Ask) -> None:
    """Older leader epochs and state epochs are fenced, and -1 is not checked."""
    state = State(ask)
    state.initialize(1, 0)
    state.initialize(0, 0)
    state.show(5)
    state.show(4)
    state.write(1, leader_epoch=4)
    state.write(2, leader_epoch=5, state_epoch=0)
    state.write(3, leader_epoch=6)
    state.write(4, leader_epoch=-1, state_epoch=-1)
    state.show(-1)
    state.initialize(2, 0)
    state.write(1, leader_epoch=4, state_epoch=2)


@scenario
def share_state_delayed_requests(ask: Ask) -> None:
    """A write of a deleted group, an outdated write and a repeated initialization arrive late."""
    state = State(ask)
    state.initialize(1, -1)
    state.write(5, state_epoch=9)
    state.write(5)
    state.write(3)
    state.run(READ, read.PartitionData(0))
    state.initialize(1, -1)
    state.run(READ, read.PartitionData(0))


@scenario
def share_state_unknown_partitions(ask: Ask) -> None:
    """Each partition of a request for share state has its own error."""
    state = State(ask)
    for topic in (state.topic, UNKNOWN_TOPIC):
        state.topic = topic
        for operation, data in PARTITION_DATA.items():
            state.run(operation, data(0), data(5), data(-1))


@scenario
def share_state_empty_requests(ask: Ask) -> None:
    """A request for share state without a group, topics or partitions has no results."""
    state = State(ask)
    for operation, data in PARTITION_DATA.items():
        state.run(operation)
        noted(ask, operation.request(state.name, []))
        noted(ask, operation.request("", [operation.topic_data(state.topic.id, [data(0)])]))


@scenario
def share_state_generated(ask: Ask) -> None:
    """Overlapping ranges of share state are merged, with the furthest delivery winning."""
    state = State(ask)
    random = Random(0)
    state.initialize(1, 0)
    for start_offset in range(0, 60, 2):
        first = start_offset + random.randrange(25)
        progress = random.choice([(AVAILABLE, 1), (AVAILABLE, 2), (AVAILABLE, 3), (ACKNOWLEDGED, 3), (ARCHIVED, 3)])
        state.write(start_offset, (first, first + random.randrange(8), *progress))
        state.show()
