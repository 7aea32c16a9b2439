"""What the leader of a metadata quorum says of it, asked at the controllers' listeners."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.describe_quorum import (
    AskedPartition,
    AskedTopic,
    DescribeQuorumRequest,
    DescribeQuorumResponse,
    PartitionData,
)
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire


def describe(ports: Iterable[int]) -> PartitionData | None:
    """The quorum of these controllers; None while nobody leads it."""
    answer = _leaders_answer(ports)
    return None if answer is None else answer.topics[0].partitions[0]


def ports_of_voters(ports: Iterable[int]) -> dict[int, int]:
    """Where the leader takes each voter to listen; empty while nobody leads."""
    answer = _leaders_answer(ports)
    return {} if answer is None else {node.node_id: node.listeners[0].port for node in answer.nodes}


def _leaders_answer(ports: Iterable[int]) -> DescribeQuorumResponse | None:
    request = DescribeQuorumRequest([AskedTopic("__cluster_metadata", [AskedPartition(0)])])
    for port in ports:
        with suppress(OSError), Wire("127.0.0.1", port) as wire:
            answer = wire.call(request, DescribeQuorumResponse, 2)
            if answer.topics[0].partitions[0].error_code == ErrorCode.NONE:
                return answer
    return None


def described(ports: Iterable[int]) -> PartitionData:
    """The quorum of these controllers, once somebody leads it."""
    found: list[PartitionData | None] = [None]

    def has_leader() -> bool:
        found[0] = describe(ports)
        return found[0] is not None

    wait_until(has_leader, "the quorum has a leader")
    assert found[0] is not None
    return found[0]


def wait_for_leader(ports: Iterable[int], other_than: int = 0) -> int:
    """Who leads, once somebody does that is not `other_than`."""
    found = [0]

    def has_leader() -> bool:
        state = describe(ports)
        found[0] = state.leader_id if state is not None else 0
        return found[0] not in (0, other_than)

    wait_until(has_leader, "the quorum has another leader")
    return found[0]


def wait_for_voters(ports: Iterable[int], *ids: int) -> None:
    """Until these nodes vote, and each has the whole log."""

    def all_vote() -> bool:
        state = describe(ports)
        if state is None or {voter.replica_id for voter in state.current_voters} != set(ids):
            return False
        return len({voter.log_end_offset for voter in state.current_voters}) == 1

    wait_until(all_vote, f"nodes {ids} vote and have everything")
