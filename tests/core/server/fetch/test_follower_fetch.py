"""The short way gives a follower the same answers as the long one, in the same turns of the loop."""

from __future__ import annotations

from random import Random
from typing import Any

import msgspec
import pytest

from moldau.core.log.config import PAGE_CACHE, LogConfig
from moldau.core.protocol.batch import read_batches
from moldau.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic, ReplicaState
from moldau.core.server.fetch import follower_fetch
from moldau.core.server.handlers import fetch
from tests.support.log.log_batches import make_batch
from tests.support.scale import amount
from tests.support.simulation.replica_simulation import TOPIC, TOPIC_ID, Simulation


class Copier:
    """A follower that asks again for what follows its last answer. Now and then it says something wrong."""

    def __init__(self, simulation: Simulation, id: int, dice: Random) -> None:
        self.leader = simulation.leader
        self.dice = dice
        self.state = ReplicaState(id, simulation.controller.epochs[id])
        self.session = self.epoch = 0
        self.offset = self.leader.log.end_offset
        self.heard: list[FetchResponse] = []
        self.waits = False

    def ask(self, log_start: int) -> None:
        log = self.leader.log
        dice = self.dice
        epoch = log.leader_epochs.latest
        part = FetchPartition(0, epoch, self.offset, epoch, log_start, 1 << 20)
        if dice.random() < 0.1:
            wrong = dice.choice(("current_leader_epoch", "last_fetched_epoch", "fetch_offset", "partition_max_bytes"))
            part = msgspec.structs.replace(part, **{wrong: dice.choice((-1, 0, 1, 50))})
        topics = [FetchTopic(topic_id=TOPIC_ID, partitions=[part])] if dice.random() < 0.95 else []
        request = FetchRequest(
            topics=topics, session_id=self.session, session_epoch=self.epoch, replica_state=self.state
        )
        request.max_wait_ms, request.min_bytes = 500, dice.choice((1, 1, 1, 200))
        request.max_bytes = dice.choice((1 << 20, 1 << 20, 90))
        self.waits = True
        self.epoch += 1
        self.leader.handle(request, self._answered)

    def _answered(self, answer: FetchResponse) -> None:
        self.waits = False
        self.heard.append(answer)
        self.session = answer.session_id
        if answer.error_code or not self.session:
            self.session = self.epoch = 0
        for topic in answer.responses:
            for part in topic.partitions:
                batches = list(read_batches(bytes(part.records or b""), cut_tail=True))
                self.offset = batches[-1].next_offset if batches else self.leader.log.written_offset


def told(seed: int) -> list[Any]:
    """Everything that two followers heard, with the number of the step."""
    dice = Random(seed)
    simulation = Simulation(1, durable=False)
    simulation.heal()
    simulation.write()
    for _ in range(40):  # until the log's file is made, and all replicas have the record
        simulation.calm()
    leader = simulation.leader
    leader.log.reconfigure(LogConfig(durability=PAGE_CACHE))
    copiers = [Copier(simulation, id, dice) for id in (2, 3)]
    found: list[Any] = []
    for step in range(500):
        at = dice.random()
        if at < 0.3:
            batch = make_batch([bytes(dice.choice((10, 10, 10, 400)))])
            leader.log.append(batch, leader.log.leader_epochs.latest, internal=True)
        elif at < 0.35:
            simulation.pass_time(dice.choice((10, 600)))
        elif at < 0.4:
            throttled = ("*",) if dice.random() < 0.2 else ()
            leader.log.reconfigure(LogConfig(durability=PAGE_CACHE, leader_replication_throttled_replicas=throttled))
        elif at < 0.42:
            leader.log.advance_start_offset(leader.partition.high_watermark)  # type: ignore[union-attr]
        for _ in range(dice.randrange(4)):
            leader.turn()
        for copier in copiers:
            if not copier.waits and dice.random() < 0.8:
                copier.ask(leader.log.start_offset)
            found += [(step, copier.state.replica_id, answer, _watermark(simulation)) for answer in copier.heard]
            copier.heard.clear()
    return found


def _watermark(simulation: Simulation) -> int:
    partition = simulation.leader.replicas.get(TOPIC, 0)
    assert partition is not None
    return partition.high_watermark


@pytest.mark.slow
def test_the_fast_path_responds_like_the_general_path(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(follower_fetch, "COPY_MAX", 300)  # more is too large for it
    taken: list[int] = []
    make = follower_fetch.encode_response

    def counted(*given: Any) -> Any:
        taken.append(1)
        return make(*given)

    monkeypatch.setattr(follower_fetch, "encode_response", counted)
    short = [told(seed) for seed in range(amount("follower_fetch_seeds", test=8, prove=200))]
    assert len(taken) > 10 * len(short)
    monkeypatch.setattr(fetch, "try_follower_fast_path", lambda *_: None)
    for seed, found in enumerate(short):
        assert found == told(seed), f"seed {seed}"


@pytest.mark.parametrize(("replica_id", "gets_session"), [(2, True), (9, False), (-1, False)])
def test_only_a_real_follower_gets_a_session_from_a_full_cache(replica_id: int, gets_session: bool) -> None:
    simulation = Simulation(1, durable=False)
    simulation.heal()
    leader = simulation.leader
    sessions = leader.context.services.fetch_sessions
    while sessions.create([("", TOPIC_ID, FetchPartition())], leader.replicas.now_ms, by_id=True):
        pass
    topic = FetchTopic(topic_id=TOPIC_ID, partitions=[FetchPartition(partition_max_bytes=100)])
    responses: list[FetchResponse] = []
    request = FetchRequest(topics=[topic], session_epoch=0, replica_state=ReplicaState(replica_id))
    leader.handle(request, responses.append)
    assert [response.session_id != 0 for response in responses] == [gets_session]
