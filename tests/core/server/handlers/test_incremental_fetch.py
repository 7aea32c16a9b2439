"""Fetch sessions on the wire: what an incremental answer holds, errors, waiting. Runs on the oracle too."""

from __future__ import annotations

import uuid
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.log.config import LogConfig
from moldau.core.metadata.image.metadata_image import TopicImage
from moldau.core.protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicsResponse, DeleteTopicState
from moldau.core.protocol.messages.fetch import (
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
    ForgottenTopic,
    ReplicaState,
)
from moldau.core.protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from moldau.core.server.fetch.fetch_reader import FetchReader
from moldau.core.server.fetch.incremental_fetch import ALONE_MAX, ALONE_TRIES
from tests.core.server.handlers.conftest import Held
from tests.support.brokers.in_process import InProcessBroker
from tests.support.log.log_batches import make_batch
from tests.support.security.sasl_logins import SETTINGS, by_password
from tests.support.simulation.replica_simulation import TOPIC, TOPIC_ID, Simulation
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import Place, Topic, fetch_partition, fetch_request, new_topic, produce

SMALL = make_batch([b"x" * 100])
LONG_MS = 60_000  # longer than the socket timeout, so that a fetch that waits it out fails its test
SHORT_MS = 30
VERSION = 12

Part = tuple[int, int, int, int]  # partition, error, high watermark, bytes


class Answer(NamedTuple):
    code: int
    session_id: int
    parts: list[Part]


def seen(response: FetchResponse) -> Answer:
    parts = [
        (part.partition_index, part.error_code, part.high_watermark, len(part.records))
        for topic in response.responses
        for part in topic.partitions
    ]
    return Answer(response.error_code, response.session_id, parts)


class Reader:
    """The reader's side of a session on one topic."""

    def __init__(self, wire: Wire, topic: Topic, *offsets: int, version: int = VERSION) -> None:
        self.wire = wire
        self.topic = topic
        self.version = version
        asked = [fetch_partition(index, offset) for index, offset in enumerate(offsets or (0,))]
        self.first = seen(wire.call(self._request(0, 0, asked), FetchResponse, version))
        assert self.first.code == 0
        self.id = self.first.session_id
        self.epoch = 1
        assert self.id > 0

    def send(self, *asked: FetchPartition, gone: tuple[int, ...] = (), **more: Any) -> int:
        """An incremental fetch; its correlation id."""
        request = self._request(self.id, self.epoch, list(asked), **more)
        if gone:
            request.forgotten_topics_data = [ForgottenTopic(self.topic.name, self.topic.id, list(gone))]
        self.epoch += 1
        return self.wire.send(request, self.version)

    def take(self, correlation_id: int) -> Answer:
        return seen(self.wire.receive(correlation_id, FetchResponse, self.version))

    def ask(self, *asked: FetchPartition, gone: tuple[int, ...] = (), **more: Any) -> list[Part]:
        answer = self.take(self.send(*asked, gone=gone, **more))
        assert (answer.code, answer.session_id) == (0, self.id)
        return answer.parts

    def _request(self, session_id: int, epoch: int, asked: list[FetchPartition], **more: Any) -> FetchRequest:
        topics = [FetchTopic(self.topic.name, self.topic.id, asked)] if asked else []
        settings = {"max_wait_ms": 0, "min_bytes": 1, **more}
        return FetchRequest(topics=topics, session_id=session_id, session_epoch=epoch, **settings)


@pytest.fixture
def topic(wire: Wire) -> Topic:
    """Three partitions; one small batch in the first two."""
    made = new_topic(wire, 3)
    for index in (0, 1):
        assert produce(wire, Place(made, index), SMALL).error_code == 0
    return made


# -- what an answer holds


@pytest.mark.parametrize("version", [7, 12, 13, 18])
def test_unchanged_partitions_are_omitted_from_the_response(wire: Wire, topic: Topic, version: int) -> None:
    reader = Reader(wire, topic, 0, 0, 0, version=version)
    assert reader.first.parts == [(0, 0, 1, len(SMALL)), (1, 0, 1, len(SMALL)), (2, 0, 0, 0)]
    assert reader.ask(fetch_partition(0, 1), fetch_partition(1, 1)) == []
    produce(wire, Place(topic, 2), SMALL)
    assert reader.ask() == [(2, 0, 1, len(SMALL))]
    assert reader.ask() == [(2, 0, 1, len(SMALL))], "until it asks for what follows"
    assert reader.ask(fetch_partition(2, 1)) == []


def test_a_watermark_that_moved_is_told_without_records(wire: Wire, topic: Topic) -> None:
    reader = Reader(wire, topic, 1, 1)
    produce(wire, Place(topic, 1), SMALL)
    assert reader.ask(fetch_partition(1, 2)) == [(1, 0, 2, 0)]
    assert reader.ask() == []


def test_partitions_that_brought_records_go_behind_the_others(wire: Wire, topic: Topic) -> None:
    for index in (0, 1, 2):
        for _ in range(2):
            produce(wire, Place(topic, index), SMALL)
    reader = Reader(wire, topic, 0, 0, 0)
    offsets = {0: 0, 1: 0, 2: 0}
    order = []
    for _ in range(6):
        parts = reader.ask(*(fetch_partition(index, offset) for index, offset in offsets.items()), max_bytes=1)
        ((index, size),) = [(part[0], part[3]) for part in parts if part[3]]
        assert size == len(SMALL)
        offsets[index] += 1
        order.append(index)
    assert order == [0, 1, 2, 0, 1, 2]


def test_partitions_come_and_are_forgotten(wire: Wire, topic: Topic) -> None:
    reader = Reader(wire, topic, 1)
    assert reader.ask(fetch_partition(1, 0)) == [(1, 0, 1, len(SMALL))]
    assert reader.ask(fetch_partition(2, 0), gone=(1, 7)) == [(2, 0, 0, 0)]
    produce(wire, Place(topic, 1), SMALL)
    assert reader.ask() == []
    assert reader.ask(fetch_partition(1, 1)) == [(1, 0, 2, len(SMALL))], "it is new again, and behind"
    assert reader.ask(fetch_partition(1, 0), gone=(1,)) == [], "named and forgotten is forgotten"
    assert reader.ask(fetch_partition(0, 0), fetch_partition(0, 1)) == [], "the last position counts"


def test_an_error_is_repeated_until_the_partition_recovers(wire: Wire, topic: Topic) -> None:
    reader = Reader(wire, topic, 1, 1)
    refused = (0, int(ErrorCode.OFFSET_OUT_OF_RANGE), -1, 0)
    assert reader.ask(fetch_partition(0, 5)) == [refused]
    assert reader.ask(max_wait_ms=LONG_MS) == [refused]
    assert reader.ask(fetch_partition(0, 1)) == [(0, 0, 1, 0)]
    assert reader.ask() == []


@pytest.mark.parametrize("version", [12, 17])
def test_a_session_picks_up_a_topic_that_is_created_later(wire: Wire, topic: Topic, version: int) -> None:
    later = Topic(f"later-{uuid.uuid4().hex[:8]}", uuid.uuid4().bytes)
    asked = [
        FetchTopic(later.name, later.id, [fetch_partition()]),
        FetchTopic(topic.name, topic.id, [fetch_partition(0, 1)]),
    ]
    first = FetchRequest(topics=asked, max_wait_ms=LONG_MS, min_bytes=0, session_epoch=0)
    response = wire.call(first, FetchResponse, version)
    code = int(ErrorCode.UNKNOWN_TOPIC_ID if version >= 13 else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
    assert seen(response).parts == [(0, 0, 1, 0), (0, code, -1, 0)]
    nothing = FetchRequest(max_wait_ms=0, min_bytes=1, session_id=response.session_id, session_epoch=1)
    again = wire.call(nothing, FetchResponse, version)
    assert seen(again).parts == [(0, code, -1, 0)]
    if version < 13:
        new_topic(wire, name=later.name)
        nothing.session_epoch = 2
        assert seen(wire.call(nothing, FetchResponse, version)).parts == [(0, 0, 0, 0)]
        nothing.session_epoch = 3
        assert seen(wire.call(nothing, FetchResponse, version)).parts == []


def test_a_session_follows_a_topic_recreated_under_its_name(wire: Wire, second_wire: Wire, topic: Topic) -> None:
    reader = Reader(wire, topic, 1)
    deletion = DeleteTopicsRequest([DeleteTopicState(topic.name)], timeout_ms=30_000)
    assert second_wire.call(deletion, DeleteTopicsResponse, 6).responses[0].error_code == 0
    assert reader.ask() == [(0, int(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION), -1, 0)]
    new_topic(wire, name=topic.name)
    produce(wire, topic, SMALL)
    assert reader.ask(fetch_partition(0, 0)) == [(0, 0, 1, len(SMALL))]


def test_a_session_by_ids_tells_a_topic_that_is_gone_from_one_made_anew(wire: Wire, topic: Topic) -> None:
    reader = Reader(wire, topic, 1, version=17)
    deletion = DeleteTopicsRequest([DeleteTopicState(topic.name)], timeout_ms=30_000)
    assert wire.call(deletion, DeleteTopicsResponse, 6).responses[0].error_code == 0
    assert reader.ask() == [(0, int(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION), -1, 0)]
    new_topic(wire, name=topic.name)
    assert reader.ask(max_wait_ms=LONG_MS) == [(0, int(ErrorCode.INCONSISTENT_TOPIC_ID), -1, 0)]


# -- sessions come and go


def test_an_unknown_session_id_is_not_found(wire: Wire, topic: Topic) -> None:
    for session_id, epoch in ((0, 5), (9, 3), (0, 1), (0, -2), (-5, 7)):
        answer = wire.call(fetch_request(topic, session_id=session_id, session_epoch=epoch), FetchResponse, VERSION)
        assert seen(answer) == Answer(int(ErrorCode.FETCH_SESSION_ID_NOT_FOUND), 0, [])


def test_a_wrong_epoch_changes_nothing(wire: Wire, topic: Topic) -> None:
    reader = Reader(wire, topic, 1)
    for epoch in (2, 3, 1 << 30, -2):
        reader.epoch = epoch
        assert reader.take(reader.send(fetch_partition(0, 0))) == Answer(
            int(ErrorCode.INVALID_FETCH_SESSION_EPOCH), 0, []
        )
    reader.epoch = 1
    assert reader.ask() == []


def test_names_and_ids_do_not_mix(wire: Wire, topic: Topic) -> None:
    for made, used in ((12, 13), (13, 12), (18, 7)):
        reader = Reader(wire, topic, 1, version=made)
        reader.version = used
        assert reader.take(reader.send()) == Answer(int(ErrorCode.FETCH_SESSION_TOPIC_ID_ERROR), 0, [])
        reader.version = made
        reader.epoch = 1
        assert reader.ask() == []


def test_epoch_0_makes_a_new_session_and_minus_1_none(wire: Wire, topic: Topic) -> None:
    reader = Reader(wire, topic, 1)
    again = seen(wire.call(fetch_request(topic, session_id=reader.id, session_epoch=0), FetchResponse, VERSION))
    assert again.session_id not in (0, reader.id)
    assert reader.take(reader.send()).code == ErrorCode.FETCH_SESSION_ID_NOT_FOUND
    final = fetch_request(topic, session_id=again.session_id, session_epoch=-1)
    assert seen(wire.call(final, FetchResponse, VERSION)) == Answer(0, 0, [(0, 0, 1, len(SMALL))])
    reader.id = again.session_id
    reader.epoch = 1
    assert reader.take(reader.send()).code == ErrorCode.FETCH_SESSION_ID_NOT_FOUND


def test_an_emptied_session_ends(wire: Wire, topic: Topic) -> None:
    reader = Reader(wire, topic, 1, 1)
    assert reader.take(reader.send(gone=(0, 1), max_wait_ms=LONG_MS)) == Answer(0, 0, [])
    assert reader.take(reader.send()).code == ErrorCode.FETCH_SESSION_ID_NOT_FOUND
    # One whose partitions are all named and forgotten at once is read like none.
    reader = Reader(wire, topic, 1)
    assert reader.take(reader.send(fetch_partition(0, 0), gone=(0,))) == Answer(0, 0, [(0, 0, 1, len(SMALL))])


def test_a_session_may_start_without_partitions(wire: Wire, topic: Topic) -> None:
    first = wire.call(FetchRequest(max_wait_ms=LONG_MS, min_bytes=1, session_epoch=0), FetchResponse, VERSION)
    assert (first.error_code, first.responses) == (0, [])
    assert first.session_id > 0
    more = fetch_request(topic, fetch_partition(0, 1), session_id=first.session_id, session_epoch=1)
    assert seen(wire.call(more, FetchResponse, VERSION)) == Answer(0, first.session_id, [(0, 0, 1, 0)])


def test_sessions_belong_to_no_connection(wire: Wire, second_wire: Wire, topic: Topic) -> None:
    reader = Reader(wire, topic, 1)
    reader.wire = second_wire
    assert reader.ask() == []


# -- waiting


def test_an_answer_waits_for_the_first_byte(wire: Wire, second_wire: Wire, topic: Topic) -> None:
    reader = Reader(wire, topic, 1, 1, 0)
    for index, end in ((2, 1), (0, 2)):
        sent = reader.send(max_wait_ms=LONG_MS)
        produce(second_wire, Place(topic, index), SMALL)
        assert reader.take(sent).parts == [(index, 0, end, len(SMALL))]
        assert reader.ask(fetch_partition(index, end)) == []


def test_a_new_session_waits_too(wire: Wire, second_wire: Wire, topic: Topic) -> None:
    sent = wire.send(fetch_request(topic, fetch_partition(2, 0), max_wait_ms=LONG_MS, session_epoch=0), VERSION)
    produce(second_wire, Place(topic, 2), SMALL)
    answer = seen(wire.receive(sent, FetchResponse, VERSION))
    assert answer.session_id > 0
    assert answer.parts == [(2, 0, 1, len(SMALL))]


def test_an_answer_waits_for_min_bytes_of_all_its_partitions(wire: Wire, second_wire: Wire, topic: Topic) -> None:
    reader = Reader(wire, topic, 1, 1, 0)
    sent = reader.send(max_wait_ms=LONG_MS, min_bytes=3 * len(SMALL))
    for index in (0, 2, 0):
        produce(second_wire, Place(topic, index), SMALL)
    assert reader.take(sent).parts == [(0, 0, 3, 2 * len(SMALL)), (2, 0, 1, len(SMALL))]
    sent = reader.send(fetch_partition(0, 2), max_wait_ms=LONG_MS, min_bytes=4 * len(SMALL))
    for _ in range(2):
        produce(second_wire, Place(topic, 1), SMALL)
    assert {part[0]: part[3] // len(SMALL) for part in reader.take(sent).parts} == {0: 1, 1: 2, 2: 1}


def test_a_wait_without_news_ends_with_an_empty_response(wire: Wire, topic: Topic) -> None:
    reader = Reader(wire, topic, 1, 1, 0)
    for wait_ms in (SHORT_MS, 0, -1):
        assert reader.ask(max_wait_ms=wait_ms) == []


def test_available_records_are_returned_when_the_wait_ends(wire: Wire, topic: Topic) -> None:
    reader = Reader(wire, topic, 1, 0, 0)
    assert reader.ask(max_wait_ms=SHORT_MS, min_bytes=1 << 20) == [(1, 0, 1, len(SMALL))]


def test_an_error_ends_the_wait(wire: Wire, topic: Topic) -> None:
    reader = Reader(wire, topic, 1, 1, 0)
    refused = (1, int(ErrorCode.OFFSET_OUT_OF_RANGE), -1, 0)
    assert reader.ask(fetch_partition(1, 50), max_wait_ms=LONG_MS) == [refused]


def test_a_later_request_takes_the_place_of_one_that_waits(
    wire: Wire, second_wire: Wire, topic: Topic, oracle: bool
) -> None:
    reader = Reader(wire, topic, 1)
    waits = reader.send(max_wait_ms=1_000 if oracle else LONG_MS)  # Kafka answers it when its time is up
    reader.wire = second_wire
    while (answer := reader.take(reader.send())).code:  # until the first one was decided
        reader.epoch -= 1
    assert answer == Answer(0, reader.id, [])
    old = seen(wire.receive(waits, FetchResponse, VERSION))
    assert old == Answer(int(ErrorCode.INVALID_FETCH_SESSION_EPOCH), reader.id, [])


def waiter_of(held: Held, session_id: int) -> Any:
    services = held.broker.broker.listeners.clients.services
    return held.broker.on_loop(lambda: getattr(services.fetch_sessions.get(session_id), "waiter", None))


def test_a_closed_connection_ends_its_wait_and_keeps_the_session(held: Held) -> None:
    topic = new_topic(held.wire)
    with held.broker.connect() as connection:
        reader = Reader(connection, topic)
        reader.send(max_wait_ms=LONG_MS, min_bytes=1000)
        while waiter_of(held, reader.id) is None:
            pass
        produce(held.wire, topic, SMALL)
    while waiter_of(held, reader.id) is not None:
        pass
    reader.wire = held.wire
    assert reader.ask() == [(0, 0, 1, len(SMALL))], "the session goes on"


def test_quiet_partitions_are_not_looked_at(held: Held, monkeypatch: pytest.MonkeyPatch) -> None:
    topic = new_topic(held.wire, 50)
    looked: list[int] = []
    before = FetchReader.read_partition

    def read(self: FetchReader, partition: Any, part: Any) -> Any:
        looked.append(part.partition)
        return before(self, partition, part)

    monkeypatch.setattr(FetchReader, "read_partition", read)
    with held.broker.connect() as connection:
        reader = Reader(connection, topic, *[0] * 50)
        assert reader.ask() == []
        looked.clear()
        assert reader.ask() == []
        sent = reader.send(max_wait_ms=LONG_MS)
        held.broker.turns()
        assert looked == []
        produce(held.wire, Place(topic, 7), SMALL)
        assert reader.take(sent).parts == [(7, 0, 1, len(SMALL))]
        assert looked == [7]


def test_removing_a_session_responds_to_its_waiting_fetch(held: Held) -> None:
    topic = new_topic(held.wire)
    with held.broker.connect() as connection:
        reader = Reader(connection, topic)
        sent = reader.send(max_wait_ms=LONG_MS)
        while waiter_of(held, reader.id) is None:
            pass
        services = held.broker.broker.listeners.clients.services
        held.broker.on_loop(lambda: services.fetch_sessions.remove(reader.id))
        assert reader.take(sent) == Answer(0, reader.id, [])
        assert reader.take(reader.send()).code == ErrorCode.FETCH_SESSION_ID_NOT_FOUND


def test_a_reader_is_fenced_while_it_waits(held: Held) -> None:
    topic = new_topic(held.wire)
    partition = held.broker.broker.replicas.by_name[topic.name][0]
    assert partition is not None
    with held.broker.connect() as connection:
        reader = Reader(connection, topic)
        reader.ask(fetch_partition(0, 0, current_leader_epoch=partition.leader_epoch))
        sent = reader.send(max_wait_ms=LONG_MS)
        while waiter_of(held, reader.id) is None:
            pass

        def lead_anew() -> None:
            partition.leader_epoch += 1
            partition.notify_fetchers()

        held.broker.on_loop(lead_anew)
        assert reader.take(sent).parts == [(0, int(ErrorCode.FENCED_LEADER_EPOCH), -1, 0)]


def test_a_leaderless_partition_ends_the_wait_with_not_leader(held: Held) -> None:
    topic = new_topic(held.wire)
    reader = Reader(held.wire, topic, version=16)

    def resign() -> None:
        partition = held.broker.broker.replicas.by_name[topic.name][0]
        assert partition is not None
        held.broker.broker.replicas.by_name[topic.name][0] = None
        partition.close(ErrorCode.NOT_LEADER_OR_FOLLOWER)

    held.broker.on_loop(resign)
    assert reader.ask(max_wait_ms=LONG_MS) == [(0, int(ErrorCode.NOT_LEADER_OR_FOLLOWER), -1, 0)]


def test_an_invalid_request_fails_its_partitions_and_keeps_the_session(wire: Wire, topic: Topic) -> None:
    reader = Reader(wire, topic, 0, 0)
    assert reader.ask(max_bytes=-1) == [(0, -1, -1, 0), (1, 0, 1, len(SMALL))]
    assert reader.ask(fetch_partition(0, 1), fetch_partition(1, 1)) == [(0, 0, 1, 0)]
    assert reader.ask(max_bytes=-1) == []
    elsewhere = int(ErrorCode.NOT_LEADER_OR_FOLLOWER)
    assert reader.ask(replica_id=5) == [(0, elsewhere, -1, 0), (1, elsewhere, -1, 0)]
    assert reader.ask() == [(0, 0, 1, 0), (1, 0, 1, 0)]


def test_a_new_log_start_is_reported_but_does_not_end_a_wait(held: Held) -> None:
    topic = new_topic(held.wire)
    for _ in range(2):
        produce(held.wire, topic, SMALL)
    partition = held.broker.broker.replicas.by_name[topic.name][0]
    assert partition is not None
    reader = Reader(held.wire, topic, 2)
    assert reader.ask() == []
    held.broker.on_loop(lambda: partition.log.advance_start_offset(1))
    assert reader.ask() == [(0, 0, 2, 0)]
    sent = reader.send(max_wait_ms=LONG_MS)
    while waiter_of(held, reader.id) is None:
        pass
    held.broker.on_loop(lambda: partition.log.advance_start_offset(2))
    with held.broker.connect() as other:
        produce(other, topic, SMALL)
    assert reader.take(sent).parts == [(0, 0, 3, len(SMALL))]


def test_a_session_picks_up_a_topic_id_that_becomes_known_later(held: Held) -> None:
    later = Topic("", uuid.uuid4().bytes)
    reader = Reader(held.wire, later, version=17)
    unknown = (0, int(ErrorCode.UNKNOWN_TOPIC_ID), -1, 0)
    assert (reader.first.parts, reader.ask()) == ([unknown], [unknown])
    replicas = held.broker.broker.replicas
    made = new_topic(held.wire)
    held.broker.on_loop(lambda: replicas.by_id.update({later.id: replicas.by_name[made.name]}))
    assert reader.ask() == [(0, 0, 0, 0)]
    sent = reader.send(max_wait_ms=LONG_MS)
    with held.broker.connect() as other:
        produce(other, made, SMALL)
    assert reader.take(sent).parts == [(0, 0, 1, len(SMALL))]


def test_another_user_does_not_find_a_session(tmp_path: Path) -> None:
    """Ids are few enough to try them all, and an answer would name the topics that somebody else reads."""
    with InProcessBroker(tmp_path, SETTINGS) as broker, broker.connect() as of_alice, broker.connect() as of_bob:
        by_password(of_alice, "alice", "secret")
        by_password(of_bob, "bob", "b")
        reader = Reader(of_alice, new_topic(of_alice))
        for epoch in (1, -1):  # to go on with it, and to end it
            request = FetchRequest(session_id=reader.id, session_epoch=epoch, max_wait_ms=0)
            answer = seen(of_bob.call(request, FetchResponse, VERSION))
            assert answer.code == (ErrorCode.FETCH_SESSION_ID_NOT_FOUND if epoch > 0 else 0)
            assert answer.parts == []
        assert reader.ask() == []


class Followed:
    """A leader whose follower asks again whenever it has its answer."""

    def __init__(self) -> None:
        world = Simulation(1)
        world.heal()
        world.write()
        for _ in range(40):  # until the log's file is made, and all replicas have the record
            world.calm()
        self.leader = world.leader
        self.leader.log.reconfigure(LogConfig())  # one segment takes it all
        self.answers: list[FetchResponse] = []
        self._epoch = 0
        part = FetchPartition(0, fetch_offset=self.leader.log.end_offset, partition_max_bytes=1 << 20)
        self._fetch([FetchTopic(TOPIC, TOPIC_ID, [part])], 0)
        self._session = self.answers.pop().session_id
        self.ask()

    def _fetch(self, topics: list[FetchTopic], wait_ms: int, session: int = 0) -> None:
        request = FetchRequest(topics=topics, session_id=session, session_epoch=self._epoch, max_wait_ms=wait_ms)
        request.replica_state = ReplicaState(2, -1)
        request.min_bytes = 1
        request.max_bytes = 1 << 20
        self.leader.handle(request, self.answers.append)
        self._epoch += 1

    def ask(self) -> None:
        part = FetchPartition(0, fetch_offset=self.leader.log.end_offset, partition_max_bytes=1 << 20)
        self._fetch([FetchTopic(TOPIC, TOPIC_ID, [part])], 500, self._session)

    def ask_for_nothing_new(self) -> None:
        self._fetch([], 500, self._session)

    def write(self, value: bytes) -> int:
        batch = make_batch([value])
        log = self.leader.log
        log.append(batch, log.leader_epochs.latest, internal=True)
        return len(batch)

    def copied(self) -> int:
        """The size of what the one answer brought. Asks for more."""
        (answer,) = self.answers
        self.answers.clear()
        size = len(answer.responses[0].partitions[0].records)
        self.ask()
        return size

    def turns_to_copy(self) -> int:
        """Write one record and say after how many turns of the loop the follower has it."""
        size = self.write(b"alone")
        for turns in range(1, 20):
            self.leader.turn()
            if self.answers:
                assert self.copied() == size
                return turns
        raise AssertionError("no answer")


def test_concurrent_writes_reach_a_follower_in_one_response() -> None:
    followed = Followed()
    size = 0
    for value in (b"first", b"second"):
        size += followed.write(value)
        followed.leader.turn()
        assert not followed.answers
    for _ in range(4):
        followed.leader.turn()
    assert followed.copied() == size


def test_a_follower_of_a_lone_producer_does_not_wait_for_company() -> None:
    followed = Followed()
    waits = [followed.turns_to_copy() for _ in range(ALONE_TRIES + 1)]
    assert waits[0] > waits[ALONE_MAX]
    assert [number for number, turns in enumerate(waits) if turns == waits[0]] == [*range(ALONE_MAX), ALONE_TRIES]

    def waits_for_the_second() -> bool:
        followed.write(b"first")
        followed.leader.turn()
        waited = not followed.answers
        if not waited:
            followed.copied()
        followed.write(b"second")
        for _ in range(4):
            followed.leader.turn()
        followed.copied()
        return waited

    waited = [waits_for_the_second() for _ in range(2 * ALONE_TRIES)]
    assert (waited[0], waited[-1]) == (False, True)  # once it was found to pay


def test_a_follower_that_fetched_before_the_topic_existed_is_tracked() -> None:
    simulation = Simulation(1)
    simulation.heal()
    leader = simulation.leader
    answers = list[FetchResponse]()
    state = ReplicaState(2, simulation.controller.epochs[2])
    later = TopicImage("later", bytes(range(1, 17)), (simulation.controller.state,))

    def ask(topic_id: bytes, **more: Any) -> None:
        topics = [FetchTopic(topic_id=topic_id, partitions=[fetch_partition(0, 0)])]
        leader.handle(FetchRequest(replica_state=state, min_bytes=1, topics=topics, **more), answers.append)

    ask(TOPIC_ID, session_epoch=0, max_wait_ms=0)
    ask(later.id, session_id=answers[0].session_id, session_epoch=1, max_wait_ms=500)
    image = leader.image
    assert image is not None
    by_name = {**image.topics_by_name, later.name: later}
    by_id = {**image.topics_by_id, later.id: later}
    leader.see(replace(image, topics_by_name=by_name, topics_by_id=by_id))
    simulation.pass_time(600)
    leader.turn()
    assert [topic.topic_id for topic in answers[1].responses] == [later.id]
    partition = leader.replicas.get("later", 0)
    assert partition is not None
    assert partition.in_sync is not None
    assert partition.in_sync.followers[2].end_offset == 0


def test_positions_count_for_the_epoch_in_which_a_follower_registers_anew() -> None:
    """Its next requests name no position: none has changed."""
    simulation = Simulation(1)
    simulation.heal()
    leader = simulation.leader
    answers = list[FetchResponse]()
    epoch = simulation.controller.epochs[2]

    def ask(registered: int, **more: Any) -> None:
        state = ReplicaState(2, registered)
        leader.handle(FetchRequest(replica_state=state, min_bytes=1, max_wait_ms=0, **more), answers.append)

    ask(epoch, session_epoch=0, topics=[FetchTopic(topic_id=TOPIC_ID, partitions=[fetch_partition(0, 0)])])
    ask(epoch, session_epoch=1, session_id=answers[0].session_id)
    ask(epoch + 7, session_epoch=2, session_id=answers[0].session_id)
    partition = leader.replicas.get(TOPIC, 0)
    assert partition is not None
    assert partition.in_sync is not None
    assert partition.in_sync.broker_epoch(2) == epoch + 7


def test_a_follower_position_beyond_the_written_offset_counts_once_written() -> None:
    """Both had the batch from the last leader. The follower's next requests name no position: none has changed."""
    followed = Followed()
    leader = followed.leader
    assert leader.partition is not None
    assert leader.partition.in_sync is not None
    followed.write(b"from the last leader")
    followed.ask()
    assert leader.log.written_offset < leader.log.end_offset
    for _ in range(20):
        leader.turn()
    for _ in range(2):
        leader.world.pass_time(600)
        leader.turn()
        followed.ask_for_nothing_new()
    assert leader.partition.in_sync.followers[2].end_offset == leader.log.written_offset == leader.log.end_offset


def test_an_old_request_that_comes_late_does_not_set_a_follower_back() -> None:
    """Its next requests name no position: none has changed since the session began."""
    simulation = Simulation(1)
    simulation.heal()
    leader = simulation.leader
    answers = list[FetchResponse]()
    epoch = simulation.controller.epochs[2]
    partition = leader.partition
    assert partition is not None
    assert partition.in_sync is not None
    simulation.write()
    for _ in range(40):
        simulation.calm()
    end = leader.log.written_offset
    assert end > 0

    def ask(offset: int | None, **more: Any) -> None:
        parts = [] if offset is None else [fetch_partition(0, offset)]
        topics = [FetchTopic(topic_id=TOPIC_ID, partitions=parts)] if parts else []
        request = FetchRequest(replica_state=ReplicaState(2, epoch), min_bytes=1, max_wait_ms=0, topics=topics, **more)
        leader.handle(request, answers.append)

    ask(end, session_epoch=0)
    session = answers[0].session_id
    ask(None, session_epoch=1, session_id=session)
    ask(0, session_epoch=0)
    assert partition.in_sync.followers[2].end_offset == 0
    ask(None, session_epoch=2, session_id=session)
    assert partition.in_sync.followers[2].end_offset == end


@pytest.mark.parametrize("replica_id", [-1, 2], ids=["consumer", "follower"])
@pytest.mark.parametrize("bytes_min", [1, 1000])
@pytest.mark.parametrize("new_leader", [3, -1])
def test_a_waiting_session_is_told_when_the_broker_loses_leadership(
    replica_id: int, bytes_min: int, new_leader: int
) -> None:
    simulation = Simulation(1)
    simulation.heal()
    leader = simulation.leader
    answers = list[FetchResponse]()
    state = simulation.controller.state
    part = fetch_partition(0, leader.log.end_offset, current_leader_epoch=state.leader_epoch)

    def fetch(**more: Any) -> None:
        request = FetchRequest(replica_state=ReplicaState(replica_id, -1), min_bytes=bytes_min, **more)
        leader.handle(request, answers.append)

    fetch(session_epoch=0, max_wait_ms=0, topics=[FetchTopic(topic_id=TOPIC_ID, partitions=[part])])
    session_id = answers.pop().session_id
    fetch(session_epoch=1, session_id=session_id, max_wait_ms=LONG_MS)
    assert not answers

    simulation.controller.change(new_leader, state.isr, raise_epoch=True)
    leader.see(simulation.controller.image())
    simulation.pass_time(100)
    leader.turn()
    fetch(session_epoch=2, session_id=session_id, max_wait_ms=LONG_MS)  # a client that ignores the error
    waiting, later = (seen(answer).parts for answer in answers)
    assert waiting[0][1] in (ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.FENCED_LEADER_EPOCH)
    assert later[0][1] in (ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.FENCED_LEADER_EPOCH)


@pytest.mark.parametrize("in_session", [False, True])
def test_a_waiting_fetch_gets_all_partitions_of_one_sync(held: Held, *, in_session: bool) -> None:
    topic = new_topic(held.wire, 3)
    if in_session:
        sent = Reader(held.wire, topic, 0, 0, 0).send(max_wait_ms=LONG_MS)
    else:
        sent = held.wire.send(fetch_request(topic, *map(fetch_partition, range(3)), max_wait_ms=LONG_MS), VERSION)
    data = TopicProduceData(topic.name, topic.id, [PartitionProduceData(index, SMALL) for index in range(3)])
    held.wire.send(ProduceRequest(acks=0, topic_data=[data]), VERSION)
    parts = seen(held.wire.receive(sent, FetchResponse, VERSION)).parts
    assert parts == [(index, 0, 1, len(SMALL)) for index in range(3)]
