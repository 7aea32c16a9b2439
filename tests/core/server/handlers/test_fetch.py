"""Fetch on the wire: bytes and limits, waiting, refusals, leader epochs, divergence."""

from __future__ import annotations

from pathlib import Path
from typing import Any, NamedTuple

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicsResponse, DeleteTopicState
from moldau.core.protocol.messages.fetch import FetchRequest, FetchResponse, FetchTopic, PartitionData, ReplicaState
from moldau.core.server.fetch.fetch_reader import FetchReader
from tests.core.server.handlers.conftest import Held
from tests.support.brokers.in_process import InProcessBroker
from tests.support.log.log_batches import make_batch
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import (
    Place,
    Topic,
    fetch,
    fetch_one,
    fetch_partition,
    fetch_request,
    new_topic,
    produce,
    produce_request,
)

SMALL = make_batch([b"x" * 100])
LARGE = make_batch([b"y" * 1000])
LONG_MS = 60_000  # longer than the socket timeout, so that a fetch that waits it out fails its test
SHORT_MS = 30


class Seen(NamedTuple):
    """An answered partition, in short: (partition, error, high watermark, log start, aborted, bytes)."""

    partition: int
    code: int
    high_watermark: int
    log_start: int
    aborted: list[Any] | None
    size: int


def seen(part: PartitionData) -> Seen:
    return Seen(
        part.partition_index,
        part.error_code,
        part.high_watermark,
        part.log_start_offset,
        part.aborted_transactions,
        len(part.records),
    )


def refused(index: int, code: int, aborted: list[Any] | None = None) -> Seen:
    return Seen(partition=index, code=code, high_watermark=-1, log_start=-1, aborted=aborted, size=0)


@pytest.fixture
def topic(wire: Wire) -> Topic:
    """Partition 0: three small batches; 1: a large one; 2: nothing."""
    made = new_topic(wire, 3)
    for _ in range(3):
        assert produce(wire, made, SMALL).error_code == 0
    assert produce(wire, Place(made, 1), LARGE).error_code == 0
    return made


# -- bytes


@pytest.mark.essential
@pytest.mark.parametrize("version", range(4, 19))
def test_stored_batches_come_back_in_every_version(wire: Wire, topic: Topic, version: int) -> None:
    part = fetch_one(wire, topic, version=version)
    assert seen(part) == Seen(
        partition=0, code=0, high_watermark=3, log_start=0 if version >= 5 else -1, aborted=None, size=3 * len(SMALL)
    )
    assert part.last_stable_offset == 3
    records = bytes(part.records)
    # The stored batch differs from the sent one in offset and leader epoch only.
    assert [records[at + 16 : at + len(SMALL)] for at in range(0, len(records), len(SMALL))] == [SMALL[16:]] * 3
    assert [records[at + 7] for at in range(0, len(records), len(SMALL))] == [0, 1, 2]


def test_reading_begins_with_the_batch_that_holds_the_offset(wire: Wire) -> None:
    topic = new_topic(wire)
    batch = make_batch([b"a", b"b", b"c"])
    for _ in range(2):
        produce(wire, topic, batch)
    assert len(fetch_one(wire, topic, 2).records) == 2 * len(batch)
    assert len(fetch_one(wire, topic, 3).records) == len(batch)


@pytest.mark.parametrize("limit", [0, 1, len(SMALL) - 1])
def test_the_first_batch_is_whole_whatever_the_limits(wire: Wire, topic: Topic, limit: int) -> None:
    assert len(fetch_one(wire, topic, max_bytes=limit).records) == len(SMALL)
    (part,) = fetch(wire, topic, fetch_partition(0, 0, partition_max_bytes=limit))
    assert len(part.records) == len(SMALL)


def test_later_batches_are_cut_at_the_limit(wire: Wire, topic: Topic) -> None:
    (part,) = fetch(wire, topic, fetch_partition(0, 0, partition_max_bytes=200))
    assert len(part.records) == 200
    assert len(fetch_one(wire, topic, max_bytes=201).records) == 201


def test_only_the_first_partition_with_data_may_go_beyond_the_limits(wire: Wire, topic: Topic) -> None:
    asked = [fetch_partition(index, 0, partition_max_bytes=1) for index in (2, 1, 0)]
    assert [len(part.records) for part in fetch(wire, topic, *asked)] == [0, len(LARGE), 0]
    asked = [fetch_partition(0, 0), fetch_partition(1, 0)]
    assert [len(part.records) for part in fetch(wire, topic, *asked, max_bytes=1300)] == [3 * len(SMALL), 0]


def test_a_partition_named_twice_counts_with_its_last_position(wire: Wire, topic: Topic) -> None:
    assert [len(part.records) for part in fetch(wire, topic, fetch_partition(0, 0), fetch_partition(0, 2))] == [
        len(SMALL)
    ]
    request = fetch_request(topic, fetch_partition(0, 0))
    request.topics.append(FetchTopic(topic.name, topic.id, [fetch_partition(1, 0), fetch_partition(0, 1)]))
    (answer,) = wire.call(request, FetchResponse, 12).responses
    assert [(part.partition_index, len(part.records)) for part in answer.partitions] == [
        (0, 2 * len(SMALL)),
        (1, len(LARGE)),
    ]


# -- waiting


def test_an_answer_waits_for_the_first_byte(wire: Wire, second_wire: Wire, topic: Topic) -> None:
    asked = wire.send(fetch_request(topic, fetch_partition(2, 0), max_wait_ms=LONG_MS), 12)
    produce(second_wire, Place(topic, 2), SMALL)
    ((part,),) = [each.partitions for each in wire.receive(asked, FetchResponse, 12).responses]
    assert seen(part) == Seen(partition=2, code=0, high_watermark=1, log_start=0, aborted=None, size=len(SMALL))


def test_an_answer_waits_for_min_bytes_of_all_its_partitions(wire: Wire, second_wire: Wire) -> None:
    topic = new_topic(wire, 2)
    asked = [fetch_partition(0, 0), fetch_partition(1, 0)]
    sent = wire.send(fetch_request(topic, *asked, max_wait_ms=LONG_MS, min_bytes=3 * len(SMALL)), 12)
    for index in (0, 1, 0):
        produce(second_wire, Place(topic, index), SMALL)
    ((first, second),) = [each.partitions for each in wire.receive(sent, FetchResponse, 12).responses]
    assert (len(first.records), len(second.records)) == (2 * len(SMALL), len(SMALL))


def test_available_records_are_returned_when_the_wait_ends(wire: Wire, topic: Topic) -> None:
    part = fetch_one(wire, topic, 2, min_bytes=1 << 20, max_wait_ms=SHORT_MS)
    assert seen(part) == Seen(partition=0, code=0, high_watermark=3, log_start=0, aborted=None, size=len(SMALL))
    assert seen(fetch_one(wire, topic, 3, max_wait_ms=SHORT_MS)) == Seen(
        partition=0, code=0, high_watermark=3, log_start=0, aborted=None, size=0
    )


@pytest.mark.parametrize(("min_bytes", "more"), [(0, {}), (-1, {}), (1 << 20, {"max_bytes": 200})])
def test_a_fetch_that_needs_no_more_bytes_does_not_wait(
    wire: Wire, topic: Topic, min_bytes: int, more: dict[str, int]
) -> None:
    # min_bytes is capped by max_bytes, not by what one partition may give.
    fetch_one(wire, topic, 0 if more else 3, min_bytes=min_bytes, max_wait_ms=LONG_MS, **more)


def test_a_fetch_without_wait_time_responds_at_once(wire: Wire, topic: Topic) -> None:
    for wait_ms in (0, -5):
        assert seen(fetch_one(wire, topic, 3, max_wait_ms=wait_ms)) == Seen(
            partition=0, code=0, high_watermark=3, log_start=0, aborted=None, size=0
        )


@pytest.mark.slow
@pytest.mark.parametrize("session", [False, True])
@pytest.mark.parametrize("hurry", [{"max_wait_ms": 0}, {"max_wait_ms": LONG_MS, "min_bytes": 0}])
def test_a_fetch_without_wait_time_still_gets_records_acknowledged_with_acks_1(
    held: Held, hurry: dict[str, int], *, session: bool
) -> None:
    topic = new_topic(held.wire)
    with held.broker.connect() as other:
        request = fetch_request(topic, **hurry)
        if session:
            request.session_epoch = 0
            request.session_id = other.call(request, FetchResponse, 12).session_id
            request.session_epoch = 1
            request.topics = []
            assert request.session_id > 0
        held.files.hold()
        assert produce(held.wire, topic, SMALL, acks=1).error_code == 0
        sent = other.send(request, 12)
        held.broker.turns()
        held.files.release()
        ((part,),) = [each.partitions for each in other.receive(sent, FetchResponse, 12).responses]
        assert len(part.records) == len(SMALL)


def test_a_fetch_without_known_partitions_responds_at_once(wire: Wire, topic: Topic) -> None:
    nothing = FetchRequest(max_wait_ms=LONG_MS, min_bytes=1)
    assert wire.call(nothing, FetchResponse, 12) == FetchResponse()
    nothing.topics = [FetchTopic(topic.name, topic.id, [])]
    assert wire.call(nothing, FetchResponse, 12) == FetchResponse()
    absent = fetch(wire, Topic("absent"), max_wait_ms=LONG_MS)
    assert [seen(part) for part in absent] == [refused(0, 3, [])]


def test_an_error_ends_the_wait_of_the_others(wire: Wire, topic: Topic) -> None:
    asked = [fetch_partition(1, 50), fetch_partition(0, 3)]
    assert [seen(part) for part in fetch(wire, topic, *asked, max_wait_ms=LONG_MS)] == [
        refused(1, ErrorCode.OFFSET_OUT_OF_RANGE),
        Seen(partition=0, code=0, high_watermark=3, log_start=0, aborted=None, size=0),
    ]


def test_an_unknown_partition_does_not_end_the_wait_and_stands_last(
    wire: Wire, second_wire: Wire, topic: Topic
) -> None:
    sent = wire.send(fetch_request(topic, fetch_partition(9, 0), fetch_partition(2, 0), max_wait_ms=LONG_MS), 12)
    produce(second_wire, Place(topic, 2), SMALL)
    ((known, unknown),) = [each.partitions for each in wire.receive(sent, FetchResponse, 12).responses]
    assert seen(known) == Seen(partition=2, code=0, high_watermark=1, log_start=0, aborted=None, size=len(SMALL))
    assert seen(unknown) == refused(9, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, [])


def test_a_topic_that_is_deleted_ends_the_wait(wire: Wire, second_wire: Wire, topic: Topic, oracle: bool) -> None:
    sent = wire.send(fetch_request(topic, fetch_partition(2, 0), max_wait_ms=5_000 if oracle else LONG_MS), 12)
    deletion = DeleteTopicsRequest([DeleteTopicState(topic.name)], timeout_ms=30_000)
    assert second_wire.call(deletion, DeleteTopicsResponse, 6).responses[0].error_code == 0
    ((part,),) = [each.partitions for each in wire.receive(sent, FetchResponse, 12).responses]
    assert part.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


def test_a_closed_connection_ends_its_wait_and_releases_its_slices(held: Held) -> None:
    topic = new_topic(held.wire)
    partition = held.broker.broker.replicas.by_name[topic.name][0]
    assert partition is not None
    with held.broker.connect() as reader:
        reader.send(fetch_request(topic, max_wait_ms=LONG_MS, min_bytes=1000), 12)
        wait_until(lambda: held.broker.on_loop(lambda: list(partition.fetch_waiters)))
        produce(held.wire, topic, SMALL)
    wait_until(lambda: not held.broker.on_loop(lambda: list(partition.fetch_waiters)))
    log_file = partition.log.segments[-1].file
    assert log_file is not None
    assert log_file.references == 1, "its slices are let go"


def test_a_waiting_fetch_keeps_no_slice_and_says_what_it_weighs(held: Held) -> None:
    topic = new_topic(held.wire)
    produce(held.wire, topic, SMALL)
    partition = held.broker.broker.replicas.by_name[topic.name][0]
    assert partition is not None
    with held.broker.connect() as reader:
        asked = [fetch_partition(0, 0), *(fetch_partition(index, 0) for index in range(1, 1001))]
        sent = reader.send(fetch_request(topic, *asked, max_wait_ms=LONG_MS, min_bytes=2 * len(SMALL)), 12)
        wait_until(lambda: held.broker.on_loop(lambda: list(partition.fetch_waiters)))
        file = partition.log.segments[-1].file
        assert file is not None
        assert file.references == 1
        budget = held.broker.broker.listeners.clients.send_budget
        assert budget.used > 1000 * 100
        produce(held.wire, topic, SMALL)
        (answer,) = reader.receive(sent, FetchResponse, 12).responses
        assert len(answer.partitions) == 1001
        assert len(answer.partitions[0].records) == 2 * len(SMALL)
        assert budget.used == 0


def test_only_partitions_that_moved_are_looked_at_again(held: Held, monkeypatch: pytest.MonkeyPatch) -> None:
    topic = new_topic(held.wire, 50)
    looked: list[int] = []
    before = FetchReader.read_partition

    def read(self: FetchReader, partition: Any, part: Any) -> PartitionData:
        looked.append(part.partition)
        return before(self, partition, part)

    monkeypatch.setattr(FetchReader, "read_partition", read)
    with held.broker.connect() as reader:
        asked = [fetch_partition(index, 0) for index in range(50)]
        sent = reader.send(fetch_request(topic, *asked, max_wait_ms=LONG_MS, min_bytes=2 * len(SMALL)), 12)
        held.broker.turns()
        assert looked == list(range(50))
        looked.clear()
        produce(held.wire, Place(topic, 7), SMALL)
        while looked != [7]:
            held.broker.turns(1)
        produce(held.wire, Place(topic, 9), SMALL)
        reader.receive(sent, FetchResponse, 12)
        assert looked == [7, 9, 7, 9]


# -- refusals


@pytest.mark.parametrize("offset", [4, -1, -5, 1 << 40])
def test_an_offset_outside_the_log_is_out_of_range(wire: Wire, topic: Topic, offset: int) -> None:
    part = fetch_one(wire, topic, offset, max_wait_ms=LONG_MS, isolation_level=1)
    assert seen(part) == refused(0, ErrorCode.OFFSET_OUT_OF_RANGE)
    assert part.last_stable_offset == -1


def test_unknown_topics_and_partitions_get_their_error_codes(wire: Wire, topic: Topic) -> None:
    assert seen(fetch_one(wire, Topic("no topic's name"))) == refused(0, 3, [])
    for index in (3, -1):
        assert [seen(part) for part in fetch(wire, topic, fetch_partition(index, 0))] == [refused(index, 3, [])]
        assert [seen(part) for part in fetch(wire, topic, fetch_partition(index), version=13)] == [
            refused(index, 3, [])
        ]
    for unknown in (bytes(16), bytes(range(16))):
        answer = wire.call(fetch_request(Topic("", unknown)), FetchResponse, 13)
        assert [each.topic_id for each in answer.responses] == [unknown]
        assert seen(answer.responses[0].partitions[0]) == refused(0, ErrorCode.UNKNOWN_TOPIC_ID, [])


def test_read_committed_names_aborted_transactions_even_when_there_are_none(wire: Wire, topic: Topic) -> None:
    assert fetch_one(wire, topic, isolation_level=1).aborted_transactions == []
    assert fetch_one(wire, topic).aborted_transactions is None


@pytest.mark.parametrize("version", [4, 12, 13])
def test_an_unknown_isolation_level_fails_the_request(wire: Wire, topic: Topic, version: int) -> None:
    answer = wire.call(fetch_request(topic, isolation_level=7, session_id=9), FetchResponse, version)
    parts = [seen(part) for each in answer.responses for part in each.partitions]
    assert parts == ([refused(0, -1, [])] if version < 13 else [])
    assert (answer.error_code, answer.session_id) == ((-1, 9) if version >= 7 else (0, 0))


def test_a_negative_limit_fails_only_a_partition_with_records_to_read(wire: Wire, topic: Topic) -> None:
    assert seen(fetch_one(wire, topic, max_bytes=-1)) == refused(0, -1)
    asked = [fetch_partition(0, offset, partition_max_bytes=-1) for offset in (0, 3)]
    assert [seen(part) for each in asked for part in fetch(wire, topic, each)] == [
        refused(0, -1),
        Seen(partition=0, code=0, high_watermark=3, log_start=0, aborted=None, size=0),
    ]
    assert seen(fetch_one(wire, topic, 3, max_bytes=-1)) == Seen(
        partition=0, code=0, high_watermark=3, log_start=0, aborted=None, size=0
    )


def test_a_partition_beyond_the_byte_limit_still_reports_its_error(wire: Wire, topic: Topic) -> None:
    asked = [fetch_partition(1, 0), fetch_partition(0, 9), fetch_partition(2, 0)]
    assert [seen(part) for part in fetch(wire, topic, *asked, max_bytes=1)] == [
        Seen(partition=1, code=0, high_watermark=1, log_start=0, aborted=None, size=len(LARGE)),
        refused(0, ErrorCode.OFFSET_OUT_OF_RANGE),
        Seen(partition=2, code=0, high_watermark=0, log_start=0, aborted=None, size=0),
    ]


def test_an_unknown_replica_id_gets_not_leader(wire: Wire, topic: Topic) -> None:
    assert seen(fetch_one(wire, topic, replica_id=5)) == refused(0, ErrorCode.NOT_LEADER_OR_FOLLOWER)
    part = fetch_one(wire, topic, version=17, replica_state=ReplicaState(5, -1))
    assert seen(part) == refused(0, ErrorCode.NOT_LEADER_OR_FOLLOWER)
    assert fetch_one(wire, topic, replica_id=-2).error_code == 0


# -- epochs


@pytest.mark.parametrize("version", [9, 12, 16])
def test_a_future_leader_epoch_gets_unknown_leader_epoch(wire: Wire, topic: Topic, version: int) -> None:
    (part,) = fetch(wire, topic, fetch_partition(0, 0, current_leader_epoch=7), version=version, max_wait_ms=LONG_MS)
    assert seen(part) == refused(0, ErrorCode.UNKNOWN_LEADER_EPOCH)
    assert part.current_leader.leader_id == -1


def test_a_future_last_fetched_epoch_is_out_of_range(wire: Wire, topic: Topic) -> None:
    asked = fetch_partition(0, 3, last_fetched_epoch=7)
    (part,) = fetch(wire, topic, asked, max_wait_ms=LONG_MS, isolation_level=1)
    assert seen(part) == refused(0, ErrorCode.OFFSET_OUT_OF_RANGE)


def test_a_reader_beyond_the_end_of_its_epoch_is_told_where_it_ended(wire: Wire, topic: Topic) -> None:
    asked = fetch_partition(0, 9, last_fetched_epoch=0)
    (part,) = fetch(wire, topic, asked, max_wait_ms=LONG_MS, isolation_level=1)
    assert seen(part) == Seen(partition=0, code=0, high_watermark=3, log_start=0, aborted=None, size=0)
    assert (part.diverging_epoch.epoch, part.diverging_epoch.end_offset) == (0, 3)


def test_a_reader_of_the_same_log_does_not_diverge(wire: Wire, topic: Topic) -> None:
    (part,) = fetch(wire, topic, fetch_partition(0, 2, last_fetched_epoch=0))
    assert (len(part.records), part.diverging_epoch.epoch) == (len(SMALL), -1)


def test_a_restart_fences_older_epochs_and_says_who_leads(tmp_path: Path, oracle: bool) -> None:
    if oracle:
        pytest.skip("restarts a broker of ours")
    with InProcessBroker(tmp_path) as broker, broker.connect() as wire:
        topic = new_topic(wire)
        produce(wire, topic, SMALL)
        (part,) = fetch(wire, topic, fetch_partition(0, 0, current_leader_epoch=0))
        assert part.error_code == 0
    with InProcessBroker(tmp_path) as broker, broker.connect() as wire:
        old = fetch_partition(0, 0, current_leader_epoch=0)
        (part,) = fetch(wire, topic, old, max_wait_ms=LONG_MS)
        assert seen(part) == refused(0, ErrorCode.FENCED_LEADER_EPOCH)
        assert part.current_leader.leader_id == -1
        answer = wire.call(fetch_request(topic, old), FetchResponse, 16)
        (part,) = answer.responses[0].partitions
        assert seen(part) == refused(0, ErrorCode.FENCED_LEADER_EPOCH)
        assert part.current_leader.leader_id == 1
        epoch = part.current_leader.leader_epoch
        assert epoch > 0
        assert [(each.node_id, each.host, each.port) for each in answer.node_endpoints] == [
            (1, broker.host, broker.port)
        ]
        (part,) = fetch(wire, topic, fetch_partition(0, 0, current_leader_epoch=epoch))
        assert len(part.records) == len(SMALL)
        # The new epoch has nothing yet: a reader of the old one is where it ended.
        (part,) = fetch(wire, topic, fetch_partition(0, 1, last_fetched_epoch=0))
        assert (part.error_code, part.diverging_epoch.epoch) == (0, -1)
        produce(wire, topic, SMALL)
        (part,) = fetch(wire, topic, fetch_partition(0, 2, last_fetched_epoch=0))
        assert (part.diverging_epoch.epoch, part.diverging_epoch.end_offset, len(part.records)) == (0, 1, 0)


# -- the disk


def test_a_leaderless_partition_gets_not_leader(held: Held) -> None:
    topic = new_topic(held.wire)

    def resign() -> None:
        held.broker.broker.replicas.by_name[topic.name][0] = None

    held.broker.on_loop(resign)
    assert seen(fetch_one(held.wire, topic, max_wait_ms=LONG_MS)) == refused(0, ErrorCode.NOT_LEADER_OR_FOLLOWER)
    part = fetch_one(held.wire, topic, version=16)
    assert (part.error_code, part.current_leader.leader_id) == (ErrorCode.NOT_LEADER_OR_FOLLOWER, 1)


def test_a_disk_failure_ends_a_waiting_fetch(held: Held) -> None:
    topic = new_topic(held.wire)
    with held.broker.connect() as reader:
        sent = reader.send(fetch_request(topic, max_wait_ms=LONG_MS), 12)
        held.files.break_syncs(OSError(5, "EIO"))
        held.wire.send(produce_request(topic, SMALL), 9)
        ((part,),) = [each.partitions for each in reader.receive(sent, FetchResponse, 12).responses]
        assert seen(part) == refused(0, ErrorCode.KAFKA_STORAGE_ERROR)
