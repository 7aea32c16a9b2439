"""What a Fetch names, and what ends its wait; reading itself is tested on the wire in test_fetch.py."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.log.producer_state.transactions import build_marker
from moldau.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic, PartitionData
from moldau.core.replication.config import RACK_AWARE
from moldau.core.replication.partition import Partition
from moldau.core.replication.throttle import LEADER_RATE
from moldau.core.server.fetch.fetch_reader import (
    READ_COMMITTED,
    FetchReader,
    deduplicate_partitions,
    ends_wait,
    partition_error,
)
from moldau.core.server.handlers.fetch import fetch
from tests.support.log.log_batches import Sender, make_batch
from tests.support.log.log_rig import LogRig
from tests.support.simulation.replica_simulation import TOPIC, TOPIC_ID, Simulation


def test_each_partition_is_named_once_with_its_last_position() -> None:
    def asked(*positions: tuple[int, int]) -> list[FetchPartition]:
        return [FetchPartition(index, fetch_offset=offset) for index, offset in positions]

    topics = [FetchTopic("a", partitions=asked((0, 1), (1, 1), (0, 2))), FetchTopic("b", partitions=asked((0, 3)))]
    request = FetchRequest(topics=[*topics, FetchTopic("a", partitions=asked((1, 4)))])
    deduplicate_partitions(request)
    assert [
        (topic.topic, [(part.partition, part.fetch_offset) for part in topic.partitions]) for topic in request.topics
    ] == [("a", [(0, 2), (1, 4)]), ("b", [(0, 3)])]


def test_deduplication_keeps_the_order_of_a_split_topic() -> None:
    names = [("a", 1), ("b", 0), ("b", 2), ("a", 0), ("a", 1), ("a", 2)]
    request = FetchRequest(topics=[FetchTopic(name, partitions=[FetchPartition(index)]) for name, index in names])
    deduplicate_partitions(request)
    assert [(topic.topic, [part.partition for part in topic.partitions]) for topic in request.topics] == [
        ("a", [1]),
        ("b", [0, 2]),
        ("a", [0, 2]),
    ]


@pytest.mark.parametrize(
    ("closed", "offline", "epoch", "ends"),
    [
        (False, False, -1, False),
        (False, False, 4, False),
        (False, False, 3, True),
        (False, True, -1, True),
        (True, False, -1, True),
    ],
)
def test_a_closed_offline_or_fenced_partition_ends_the_wait(
    closed: bool, offline: bool, epoch: int, ends: bool
) -> None:
    partition = SimpleNamespace(closed=closed, log=SimpleNamespace(offline=offline), leader_epoch=4)
    assert ends_wait(cast(Any, partition), FetchPartition(0, epoch)) == ends


def test_a_partition_error_has_no_offsets() -> None:
    part = partition_error(3, ErrorCode.OFFSET_OUT_OF_RANGE)
    assert (part.partition_index, part.error_code, part.high_watermark, part.log_start_offset) == (3, 1, -1, -1)
    assert (part.records, part.aborted_transactions) == (b"", None)


def test_read_committed_stops_at_open_transactions_and_lists_aborted_ones() -> None:
    rig = LogRig()
    partition = Partition(rig.log(), 0, internal=False)
    for batch in (
        make_batch(sender=Sender(7, 0, 0), attributes=0x10),
        make_batch(sender=Sender(8, 0, 0), attributes=0x10),
        build_marker((7, 0), 0, 1_700_000_000_000, commit=False),
    ):
        assert isinstance(partition.log.append(batch, 0, internal=True), int)
    rig.settle()
    services = SimpleNamespace(config=SimpleNamespace(fetch_max_bytes=1 << 20))

    def read(level: int, offset: int = 0) -> tuple[int, int, int, Any]:
        request = FetchRequest(max_bytes=1 << 20, isolation_level=level)
        reading = FetchReader(cast(Any, SimpleNamespace(services=services)), request, 12)
        answer = reading.read_partition(partition, FetchPartition(0, fetch_offset=offset, partition_max_bytes=1 << 20))
        size = len(answer.records)
        if size:
            answer.records.release()
        aborted = answer.aborted_transactions
        named = None if aborted is None else [(each.producer_id, each.first_offset) for each in aborted]
        return answer.high_watermark, answer.last_stable_offset, size, named

    assert (partition.last_stable_offset, partition.high_watermark) == (1, 3)
    one = partition.log.segments[0].find(1, 1 << 20)
    assert read(0) == (3, 1, partition.log.size, None)
    assert read(READ_COMMITTED) == (3, 1, one, [(7, 0)])
    assert read(READ_COMMITTED, offset=1) == (3, 1, 0, [])
    partition.log.append(build_marker((8, 0), 0, 1_700_000_000_000, commit=True), 0, internal=True)
    rig.settle()
    assert read(READ_COMMITTED) == (4, 4, partition.log.size, [(7, 0)])


class Racks(Simulation):
    """Three replicas in racks a, b and c, led by the first."""

    def __init__(self) -> None:
        super().__init__(1, selector=RACK_AWARE)
        self.heal()
        self.write()
        for _ in range(40):  # the followers hear of the high watermark with their next long poll
            self.calm()

    def fetch(self, node: int, offset: int = 0, rack: str = "b", version: int = 18, **asked: Any) -> PartitionData:
        """What a node answers a consumer at once."""
        part = FetchPartition(0, fetch_offset=offset, partition_max_bytes=1000)
        topic = FetchTopic(TOPIC, TOPIC_ID, [part])
        request = FetchRequest(topics=[topic], max_bytes=1000, rack_id=rack, **asked)
        answer = fetch(self.nodes[node].context, request, version)
        assert isinstance(answer, FetchResponse), "it waits"
        (found,) = answer.responses[0].partitions
        return found


def test_consumers_are_sent_to_the_replica_in_their_rack_and_read_there() -> None:
    racks = Racks()
    sent = racks.fetch(1, max_wait_ms=500, min_bytes=100)
    assert (sent.preferred_read_replica, bytes(sent.records), sent.error_code) == (2, b"", 0)
    there = racks.fetch(2)
    assert there.preferred_read_replica == -1
    assert there.records.read() == next(racks.leader.log.batches(0, there.high_watermark))


def test_consumers_of_other_racks_and_those_ahead_of_all_followers_stay() -> None:
    racks = Racks()
    for answer in (racks.fetch(1, rack="a"), racks.fetch(1, rack="d"), racks.fetch(1, rack="")):
        assert answer.preferred_read_replica == -1
        assert len(answer.records)
    assert racks.fetch(1, offset=1000).error_code == ErrorCode.OFFSET_OUT_OF_RANGE


def test_a_follower_names_the_leader_to_a_consumer_with_an_old_epoch() -> None:
    context = Racks().nodes[2].context
    context.services.replicas.followed[TOPIC_ID, 0].leader_epoch += 1
    request = FetchRequest(topics=[FetchTopic(TOPIC, TOPIC_ID, [FetchPartition(0, 0)])], rack_id="b")
    (answer,) = fetch(context, request, 18).responses[0].partitions
    assert (answer.error_code, answer.current_leader.leader_id) == (ErrorCode.FENCED_LEADER_EPOCH, 1)


def test_only_consumers_that_know_of_racks_read_from_a_follower() -> None:
    racks = Racks()
    for version in (11, 12, 13):
        assert len(racks.fetch(2, version=version).records)
    assert racks.fetch(2, version=10).error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert racks.fetch(2, replica_id=3, version=14).error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER


def test_a_broker_without_the_partition_is_no_follower_of_it() -> None:
    racks = Racks()
    assert racks.fetch(1, replica_id=9, version=14).error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER


@pytest.mark.slow
def test_a_follower_that_is_throttled_gets_nothing_for_a_while_unless_it_is_in_sync() -> None:
    simulation = Simulation(1, min_isr=1, throttled=("0:1",))
    simulation.heal()
    simulation.cut_off = {3}
    simulation.controller.fence(3)
    for _ in range(12):
        simulation.write()
    for _ in range(60):
        simulation.calm()
    assert simulation.nodes[2].log.end_offset == simulation.leader.log.end_offset
    simulation.controller.rates[LEADER_RATE] = "100"
    simulation.cut_off = set()
    simulation.controller.unfence(3)
    begun = simulation.clock.monotonic_ms()
    behind = simulation.nodes[3].log.size
    missing = simulation.leader.log.size - behind
    simulation.heal()
    assert simulation.clock.monotonic_ms() - begun > (missing - simulation.replication.fetch_max_bytes) * 1000 // 100
