"""ElectLeaders on the wire."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from moldau.core.protocol.messages.elect_leaders import ElectLeadersRequest, ElectLeadersResponse, TopicPartitions
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import new_name, new_topic

PREFERRED = 0
UNCLEAN = 1
NOT_NEEDED = (84, "Leader election not needed for topic partition.")

Told = list[tuple[str, list[tuple[int, int, str | None]]]]


def ask(
    wire: Wire,
    wanted: Sequence[tuple[str, list[int]]] | None,
    kind: int = PREFERRED,
    *,
    version: int = 2,
    timeout_ms: int = 30_000,
) -> tuple[int, Told]:
    asked = None if wanted is None else [TopicPartitions(name, indexes) for name, indexes in wanted]
    answer = wire.call(ElectLeadersRequest(kind, asked, timeout_ms), ElectLeadersResponse, version)
    told = [
        (topic.topic, [(part.partition_id, part.error_code, part.error_message) for part in topic.partition_result])
        for topic in answer.replica_election_results
    ]
    return answer.error_code, told


@pytest.mark.parametrize(("version", "kind"), [(0, PREFERRED), (1, PREFERRED), (1, UNCLEAN), (2, UNCLEAN)])
def test_a_single_node_responds_election_not_needed(wire: Wire, version: int, kind: int) -> None:
    topic = new_topic(wire, 2).name
    nothing = new_name()
    assert ask(wire, [(topic, [0, 9]), (nothing, [0]), (topic, [1]), (topic, [])], kind, version=version) == (
        0,
        [
            (topic, [(0, *NOT_NEEDED), (9, 3, f"No such partition as {topic}-9")]),
            (nothing, [(0, 3, f"No such topic as {nothing}")]),
            (topic, [(1, *NOT_NEEDED)]),
            (topic, []),
        ],
    )


def test_an_election_for_all_partitions_omits_those_that_need_none(wire: Wire) -> None:
    topic = new_topic(wire, 2).name
    code, told = ask(wire, None)
    assert code == 0
    assert (topic, []) in told
    assert all(parts == [] for _, parts in told)
    assert ask(wire, []) == (0, [])


def test_an_unknown_election_type_or_a_zero_timeout_fails_the_request(wire: Wire) -> None:
    topic = new_topic(wire).name
    for kind in (2, -1):
        assert ask(wire, [(topic, [0])], kind) == (42, [(topic, [(0, 42, f"Unknown election type {kind}")])])
        assert ask(wire, None, kind) == (42, [])
    assert ask(wire, [(topic, [0])], timeout_ms=0) == (7, [(topic, [(0, 7, None)])])
    assert ask(wire, [(topic, [0])], version=0, timeout_ms=0) == (0, [(topic, [(0, 7, None)])])
