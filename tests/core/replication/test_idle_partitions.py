"""A connection that remembers its idle partitions gets the same responses, at the same time, as one that reads all."""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable
from copy import copy
from itertools import groupby
from types import SimpleNamespace
from typing import Any

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.config.broker_config import BrokerConfig
from moldau.core.coordinators.pending_results import when_complete
from moldau.core.log.config import LogConfig
from moldau.core.log.log_dirs.log_manager import LogManager
from moldau.core.log.producer_state.transactions import build_marker
from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.protocol import codec
from moldau.core.protocol.batch import TRANSACTIONAL
from moldau.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic
from moldau.core.replication.fetch_sessions import FetchSessionCache
from moldau.core.replication.partition import Partition
from moldau.core.replication.replica_manager import ReplicaManager
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.fetch.fetch_reader import FetchReader
from moldau.core.server.handlers.fetch import fetch
from tests.support.log.log_batches import Sender, make_batch
from tests.support.log.log_rig import LogRig
from tests.support.metadata.images import with_topics
from tests.support.scale import seed_range

IMAGE = with_topics(NewTopic("a", 5, 1), NewTopic("b", 2, 1))


class Connection:
    """One consumer's connection to a broker of its own, which may remember `room` results. It is also the loop."""

    def __init__(self, room: int) -> None:
        self.rig = LogRig()
        replicas = ReplicaManager(1, LogManager([self.rig.directory]), lambda _image, _name: LogConfig())
        replicas.apply(IMAGE, None)
        self.partitions: list[Any] = [*replicas.by_name["a"], *replicas.by_name["b"]]
        sessions = FetchSessionCache(0, 0, bytes)
        self.budget = sessions.idle_results
        self.budget.free = room
        services: Any = SimpleNamespace(
            config=BrokerConfig(),
            controller=SimpleNamespace(image=IMAGE),
            replicas=replicas,
            fetch_sessions=sessions,
            authorizer=None,
            loop=self,
        )
        self.ctx = RequestContext(services, "PLAINTEXT", "127.0.0.1", ("127.0.0.1", 9092))
        self.responses: list[bytes | None] = []  # None while the fetch waits
        self._timers: deque[Callable[[], None]] = deque()

    def call_soon(self, call: Callable[[], None]) -> Any:
        return self.call_later(0, call)

    def call_later(self, delay_s: float, call: Callable[[], None]) -> Any:
        due = [call]
        (self.rig.calls if delay_s < 0.01 else self._timers).append(lambda: due.pop()() if due else None)
        return SimpleNamespace(cancel=due.clear)

    def time_out(self) -> None:
        while self._timers:
            self._timers.popleft()()

    def fetch(self, request: FetchRequest, version: int) -> None:
        number = len(self.responses)
        self.responses.append(None)

        def respond(response: FetchResponse) -> None:
            chunks = codec.chunk_encoder(FetchResponse, version)(response)
            self.responses[number] = b"".join(chunk if isinstance(chunk, bytes) else chunk.read() for chunk in chunks)

        data = codec.encoder(FetchRequest, version)(request)
        when_complete(fetch(self.ctx, codec.decoder(FetchRequest, version)(data, 0, len(data))[0], version), respond)


def request_for(partitions: list[Partition], offset_of: Callable[[Partition], int], **options: int) -> FetchRequest:
    request = FetchRequest(**{"max_wait_ms": 500, "min_bytes": 1, **options})
    for (name, topic_id), run in groupby(partitions, lambda partition: (partition.topic, partition.topic_id)):
        parts = [FetchPartition(partition.index, -1, offset_of(partition), -1, -1, 1000) for partition in run]
        request.topics.append(FetchTopic(name, topic_id, parts))
    return request


def random_fetch(connection: Connection, rng: random.Random, usual_isolation: int) -> None:
    if rng.random() < 0.8:
        connection.time_out()
    isolation = usual_isolation ^ (rng.random() < 0.1)

    def offset_of(partition: Partition) -> int:
        end = partition.last_stable_offset if isolation else partition.high_watermark
        return end if rng.random() < 0.95 else rng.randrange(end + 2)

    partitions = rng.sample(connection.partitions, rng.choice([2, 5, 7, 7]))
    if rng.random() < 0.1:
        partitions.append(partitions[0])
    options = rng.choice([{}, {}, {}, {"max_wait_ms": 0}, {"min_bytes": 100}, {"max_bytes": 1}, {"max_bytes": -1}])
    version = 15 if rng.random() < 0.9 else rng.choice([4, 12])
    connection.fetch(request_for(partitions, offset_of, isolation_level=isolation, **options), version)


def random_change(connection: Connection, rng: random.Random) -> None:
    partition = rng.choice(connection.partitions)
    choice = rng.random()
    if choice < 0.4:
        partition.append(make_batch())
    elif choice < 0.6:
        partition.append(make_batch(sender=Sender(7, 0, -1), attributes=TRANSACTIONAL))
    elif choice < 0.8:
        partition.append(build_marker((7, 0), 0, 1_700_000_000_000, commit=choice < 0.7))
    elif choice < 0.99:
        partition.delete_records(partition.high_watermark)
    else:
        partition.close(ErrorCode.NOT_LEADER_OR_FOLLOWER)
    connection.rig.turn()
    if rng.random() < 0.6:
        connection.rig.settle()


def history(seed: int, room: int) -> list[list[bytes | None]]:
    """Run random steps, and return the responses that had arrived after each."""
    connection = Connection(room)
    rng = random.Random(seed)
    states = []
    for _ in range(150):
        if rng.random() < 0.5:
            random_fetch(connection, rng, seed % 2)
        else:
            random_change(connection, rng)
        states.append(copy(connection.responses))
    connection.time_out()
    connection.ctx.detach()
    assert connection.budget.free == room
    assert not any(partition.fetch_waiters for partition in connection.partitions)
    return states


@pytest.mark.slow
def test_responses_are_those_of_reading_every_partition() -> None:
    for seed in seed_range("idle_partition_seeds", test=12, prove=3000):
        assert history(seed, room=100 if seed % 3 else 3) == history(seed, room=0), seed


def test_only_a_changed_partition_is_read_although_the_order_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    connection = Connection(100)
    partitions = connection.partitions
    connection.fetch(request_for(partitions, lambda _: 0, max_wait_ms=0), 15)
    read = []
    original = FetchReader.read_partition

    def counting(self: FetchReader, partition: Partition, part: FetchPartition) -> Any:
        read.append(partition)
        return original(self, partition, part)

    monkeypatch.setattr(FetchReader, "read_partition", counting)
    connection.fetch(request_for(partitions[2:] + partitions[:2], lambda _: 0), 15)
    partitions[3].append(make_batch([b"news"]))
    connection.rig.settle()
    assert b"news" in (connection.responses[-1] or b"")
    assert read == [partitions[3]]


def test_nothing_is_remembered_right_after_most_partitions_had_records() -> None:
    connection = Connection(100)
    for partition in connection.partitions:
        partition.append(make_batch())
    connection.rig.settle()
    connection.fetch(request_for(connection.partitions, lambda _: 0), 15)
    connection.fetch(request_for(connection.partitions, lambda partition: partition.high_watermark), 15)
    assert connection.budget.free == 100
    connection.time_out()
    assert connection.budget.free == 100 - len(connection.partitions)
