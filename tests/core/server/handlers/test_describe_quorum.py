"""DescribeQuorum on the wire."""

from __future__ import annotations

import time

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.describe_quorum import (
    AskedPartition,
    AskedTopic,
    DescribeQuorumRequest,
    DescribeQuorumResponse,
)
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import new_topic

METADATA = "__cluster_metadata"
ELSEWHERE = "This server does not host this topic-partition."


def ask(wire: Wire, *topics: tuple[str, list[int]], version: int = 2) -> DescribeQuorumResponse:
    asked = [AskedTopic(name, [AskedPartition(index) for index in indexes]) for name, indexes in topics]
    answer = wire.call(DescribeQuorumRequest(asked), DescribeQuorumResponse, version)
    assert (answer.error_code, answer.error_message) == (0, "")
    return answer


@pytest.mark.parametrize("version", range(3))
def test_a_single_node_describes_itself_as_the_only_voter(wire: Wire, version: int, oracle: bool) -> None:
    answer = ask(wire, (METADATA, [0]), version=version)
    ((part,),) = [topic.partitions for topic in answer.topics]
    assert (part.error_code, part.error_message, part.leader_id, part.observers) == (0, "", 1, [])
    assert part.leader_epoch > 0
    assert part.high_watermark > 0
    (voter,) = part.current_voters
    assert voter.replica_id == 1
    assert voter.log_end_offset >= part.high_watermark
    now_ms = time.time() * 1000
    for told_ms in (voter.last_fetch_timestamp, voter.last_caught_up_timestamp):
        assert (told_ms == -1) if version == 0 else (abs(told_ms - now_ms) < 60_000)
    # The oracle of these tests has static voters, which have no directories.
    assert any(voter.replica_directory_id) == (version >= 2 and not oracle)
    assert [(node.node_id, len(node.listeners)) for node in answer.nodes] == ([(1, 1)] if version >= 2 else [])


def test_its_offsets_move_with_the_metadata(wire: Wire) -> None:
    before = ask(wire, (METADATA, [0])).topics[0].partitions[0].high_watermark
    new_topic(wire)
    assert ask(wire, (METADATA, [0])).topics[0].partitions[0].high_watermark > before


@pytest.mark.parametrize(
    "asked",
    [
        [("t", [0])],
        [(METADATA, [1])],
        [(METADATA, [0, 1])],
        [(METADATA, [0]), ("t", [0, 1])],
        [(METADATA, [0]), (METADATA, [0])],
        [(METADATA, [])],
        [],
    ],
)
def test_other_partitions_than_the_metadata_log_get_empty_results(
    wire: Wire, asked: list[tuple[str, list[int]]]
) -> None:
    answer = ask(wire, *asked)
    told = [(topic.topic_name, [part.partition_index for part in topic.partitions]) for topic in answer.topics]
    assert told == asked
    for topic in answer.topics:
        for part in topic.partitions:
            assert (part.error_code, part.error_message) == (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ELSEWHERE)
            assert (part.leader_id, part.leader_epoch, part.high_watermark) == (0, 0, 0)
            assert (part.current_voters, part.observers) == ([], [])
    assert answer.nodes == []
