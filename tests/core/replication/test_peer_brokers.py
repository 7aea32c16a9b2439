"""Three brokers and one partition, in thousands of orders, with crashes, power losses and elections.

A failing seed is replayed by `Simulation(seed)`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from typing import Any

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.batch import RecordBatch, read_batches
from moldau.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic
from moldau.core.replication.config import RACK_AWARE
from moldau.core.replication.fetcher.follower import Follower
from moldau.core.replication.isr.isr_state import IsrChange, IsrState, IsrTimeouts
from moldau.core.replication.partition import Partition
from tests.support.scale import amount, seed_range, slow_after_first
from tests.support.simulation.replica_simulation import Simulation

STEPS = 1200


def simulate(seed: int) -> Simulation:
    simulation = Simulation(seed, durable=seed % 4 != 3, min_isr=1 + seed % 2)
    simulation.run(STEPS, fault_rate=0.01)
    simulation.check()
    return simulation


def simulate_all(seeds: Iterable[int]) -> int:
    """How many batches were acknowledged in all of them."""
    return sum(len(simulate(seed).acknowledged) for seed in seeds)


@pytest.mark.slow
@pytest.mark.parametrize("first", slow_after_first(range(0, amount("replica_seeds", test=10, prove=2000), 10)))
def test_nothing_acknowledged_is_lost(first: int) -> None:
    assert simulate_all(range(first, first + 10)) > 50


def test_without_faults_everything_is_acknowledged() -> None:
    simulation = Simulation(1)
    simulation.run(STEPS, fault_rate=0)
    simulation.check()
    assert set(simulation.refused) == {"NONE"}


def test_acknowledgements_wait_two_seconds_at_most_for_a_broker_that_hangs() -> None:
    simulation = Simulation(1)
    simulation.heal()
    simulation.cut_off = {3}
    simulation.write()
    begun = simulation.clock.monotonic_ms()
    while not simulation.acknowledged:
        simulation.calm()
    assert 1500 < simulation.clock.monotonic_ms() - begun < 2500
    assert set(simulation.controller.state.isr) == {1, 2}
    simulation.heal()
    assert set(simulation.controller.state.isr) == {1, 2, 3}


# Bugs that the simulation has to find. Which of its checks is the first to fail depends on the seed.
LOSS = "committed|another record|lost|doubled|does not know the producer"


class Racks(Simulation):
    """With a consumer that reads from the replica in its rack (KIP-392), as client libraries do."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed, durable=seed % 4 != 3, min_isr=1 + seed % 2, selector=RACK_AWARE)
        self.rack = self.dice.choice("abc")
        self.follower_reads = 0
        self.reset()

    def reset(self) -> None:
        super().reset()
        self.content: dict[int, bytes] = {}  # what was read, by base offset
        self.position = 0
        self.reads_from = -1  # -1: whoever leads
        self.asked = object()

    def step(self) -> None:
        if self.dice.random() < 0.15:
            self.read()
        super().step()

    def calm(self) -> None:
        self.read()
        super().calm()

    def read(self) -> None:
        """Ask once more: an answer that has not come by now is not waited for."""
        node = self.nodes.get(self.controller.state.leader if self.reads_from < 0 else self.reads_from)
        if node is None or not node.alive or node.image is None:
            self.reads_from = -1
            return
        part = FetchPartition(0, fetch_offset=self.position, partition_max_bytes=1500)
        topics = [FetchTopic(topic_id=self.controller.topic_id, partitions=[part])]
        request = FetchRequest(max_wait_ms=0, max_bytes=2000, topics=topics, rack_id=self.rack)
        self.asked = asked = object()
        node.loop.calls.append(lambda: node.handle(request, lambda answer: self.take(answer, asked)))

    def take(self, answer: FetchResponse, asked: object) -> None:
        if asked is not self.asked:
            return
        (part,) = answer.responses[0].partitions
        if part.error_code or part.preferred_read_replica >= 0:
            lost = part.error_code == ErrorCode.OFFSET_OUT_OF_RANGE and self.reads_from < 0
            assert not lost, f"the leader does not have offset {self.position}, which was read before"
            self.reads_from = part.preferred_read_replica
            return
        self.follower_reads += bool(part.records) and self.reads_from >= 0
        for batch in read_batches(bytes(part.records), cut_tail=True):
            if batch.next_offset > self.position:
                assert batch.base_offset <= self.position, "records are missing"
                self.content[batch.base_offset] = bytes(batch.data())
                self.position = batch.next_offset

    def in_harmony(self) -> bool:
        return super().in_harmony() and self.position == self.leader.log.end_offset

    def check(self) -> None:
        super().check()
        log = self.leader.log
        held = {RecordBatch(batch).base_offset: batch for batch in log.batches(0, log.written_offset)}
        assert all(held.get(base) == batch for base, batch in self.content.items()), "what was read is gone"


@pytest.mark.slow
def test_consumers_read_all_that_is_committed_and_nothing_else_in_their_rack() -> None:
    follower_reads = 0
    for seed in seed_range("rack_seeds", test=2, prove=300):
        racks = Racks(seed)
        racks.run(STEPS, fault_rate=0.01)
        racks.check()
        follower_reads += racks.follower_reads
    assert follower_reads, "every read went to the leader"


def commit_alone(_self: IsrState, own_end: int, _now_ms: int, _patience: IsrTimeouts) -> int:
    """The leader does not wait for its followers."""
    return own_end


def remove_at_once(self: IsrState, isr: tuple[int, ...]) -> IsrChange:
    """A follower stops to count before the controller has agreed."""
    self.maximal = frozenset(isr)
    self.pending = IsrChange(isr, self.leader_epoch, self.partition_epoch)
    return self.pending


def ask_without_epoch(self: Follower, bytes_max: int) -> FetchPartition:
    """A follower does not say what its last batch is, so that nobody sees that the logs differ."""
    return FetchPartition(self.index, self.leader_epoch, self.log.end_offset, partition_max_bytes=bytes_max)


def move_back(self: Partition, offset: int) -> None:
    """The high watermark follows the slowest replica down, too."""
    self.high_watermark = offset


def count_unsynced(self: Follower) -> bool:
    """A follower asks for the next records as soon as the last are written."""
    return self.log.written_offset == self.log.end_offset and self.log.writes.in_flight is None


def lose_leaders(seed: int) -> None:
    """One leader after the other loses power while records are on their way."""
    simulation = Simulation(seed)
    for _ in range(3):
        for _ in range(200):
            simulation.step()
        simulation.lose_leaders()
        simulation.heal()
    simulation.check()


@pytest.mark.slow
def test_records_are_on_the_disks_of_all_replicas_in_sync() -> None:
    for seed in seed_range("lost_leader_seeds", test=12, prove=1000):
        lose_leaders(seed)


@pytest.mark.prove
def test_a_loss_is_found_if_followers_report_unsynced_records(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Follower, "settled", property(count_unsynced))
    monkeypatch.setattr(
        "moldau.core.replication.replica_manager.is_successor", lambda *_: False
    )  # it would save the records
    with pytest.raises(AssertionError, match=LOSS):
        deque(map(lose_leaders, range(40)))


@pytest.mark.prove
@pytest.mark.parametrize(
    ("where", "name", "bug", "found"),
    [
        (IsrState, "committed", commit_alone, LOSS),
        (IsrState, "_propose", remove_at_once, LOSS),
        (Follower, "ask", ask_without_epoch, f"the replicas|{LOSS}"),
        (Partition, "_advance", move_back, "the high watermark moved back"),
    ],
)
def test_planted_bugs_are_found(
    where: type[Any], name: str, bug: Callable[..., Any], found: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(where, name, bug)
    with pytest.raises(AssertionError, match=found):
        simulate_all(range(40))
