"""DeleteRecords on the wire: what goes, where logs begin then, and what survives a restart."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.log.file_names import START_OFFSETS_FILE
from moldau.core.log.recovery.checkpoint_files import decode_offsets
from moldau.core.protocol.messages.delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopic,
)
from moldau.core.protocol.messages.find_coordinator import FindCoordinatorRequest, FindCoordinatorResponse
from moldau.core.server.handlers import delete_records as handler
from tests.core.server.handlers.conftest import Held
from tests.support.brokers.in_process import InProcessBroker
from tests.support.log.log_batches import make_batch
from tests.support.simulation.replica_simulation import TOPIC, Simulation
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import Topic, fetch_one, new_name, new_topic, produce

HIGH_WATERMARK = -1

# Low watermark and error by topic and partition.
Told = dict[tuple[str, int], tuple[int, int]]


def delete_many(wire: Wire, *asked: tuple[str, int, int], version: int = 2, timeout_ms: int = 30_000) -> Told:
    topics = [DeleteRecordsTopic(name, [DeleteRecordsPartition(index, offset)]) for name, index, offset in asked]
    answer = wire.call(DeleteRecordsRequest(topics, timeout_ms), DeleteRecordsResponse, version)
    assert len({topic.name for topic in answer.topics}) == len(answer.topics)
    return {
        (topic.name, part.partition_index): (part.low_watermark, part.error_code)
        for topic in answer.topics
        for part in topic.partitions
    }


def delete(wire: Wire, topic: Topic, offset: int, *, version: int = 2, timeout_ms: int = 30_000) -> tuple[int, int]:
    return delete_many(wire, (topic.name, 0, offset), version=version, timeout_ms=timeout_ms)[topic.name, 0]


def filled(wire: Wire, count: int = 10) -> Topic:
    topic = new_topic(wire, 2)
    for _ in range(count):
        assert produce(wire, topic, make_batch([b"v"])).error_code == 0
    return topic


@pytest.mark.parametrize("version", range(3))
def test_deleting_records_moves_the_log_start_offset(wire: Wire, version: int) -> None:
    topic = filled(wire)
    assert delete(wire, topic, 3, version=version) == (3, 0)
    assert delete(wire, topic, 1, version=version) == (3, 0)  # they are gone already
    assert fetch_one(wire, topic, 2).error_code == ErrorCode.OFFSET_OUT_OF_RANGE
    part = fetch_one(wire, topic, 3)
    assert (part.error_code, part.log_start_offset, part.high_watermark) == (0, 3, 10)
    assert delete(wire, topic, HIGH_WATERMARK, version=version, timeout_ms=0) == (10, 0)
    assert fetch_one(wire, topic, 10).log_start_offset == 10
    assert produce(wire, topic, make_batch([b"v"])).base_offset == 10


def test_invalid_offsets_and_topics_are_rejected_and_delete_nothing(wire: Wire) -> None:
    topic = filled(wire, 2)
    compacted = new_topic(wire, cleanup_policy="compact")
    nothing = new_name()
    for offset in (3, -2, 1 << 62):
        assert delete(wire, topic, offset) == (-1, ErrorCode.OFFSET_OUT_OF_RANGE)
    assert delete(wire, compacted, 0) == (-1, ErrorCode.POLICY_VIOLATION)
    assert delete_many(wire, (nothing, 0, 0), (topic.name, 2, 0), (topic.name, -1, 0), (topic.name, 1, 0)) == {
        (nothing, 0): (-1, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        (topic.name, 2): (-1, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        (topic.name, -1): (-1, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        (topic.name, 1): (0, 0),
    }
    assert delete_many(wire) == {}
    assert fetch_one(wire, topic).log_start_offset == 0


def test_internal_topics_are_not_for_clients(wire: Wire) -> None:
    ask = FindCoordinatorRequest(coordinator_keys=["any"])  # it makes the topic
    wait_until(lambda: not any(found.error_code for found in wire.call(ask, FindCoordinatorResponse, 4).coordinators))
    answer = delete_many(wire, ("__consumer_offsets", 0, 0))
    assert answer["__consumer_offsets", 0] == (-1, ErrorCode.INVALID_TOPIC_EXCEPTION)


def test_of_a_partition_named_twice_the_last_counts(wire: Wire) -> None:
    topic = filled(wire, 5)
    assert delete_many(wire, (topic.name, 0, 4), (topic.name, 0, 2)) == {(topic.name, 0): (2, 0)}


def test_a_topic_that_is_compacted_and_aged_may_lose_its_beginning(wire: Wire) -> None:
    topic = new_topic(wire, cleanup_policy="compact,delete")
    assert delete(wire, topic, HIGH_WATERMARK) == (0, 0)


def test_deleted_records_stay_deleted_after_a_crash(tmp_path: Path) -> None:
    """The answer came, so the disk knows: nothing but the files of that moment is needed."""
    with InProcessBroker(tmp_path) as broker, broker.connect() as wire:
        topic = filled(wire, 4)
        assert delete(wire, topic, 3) == (3, 0)
        starts = decode_offsets((tmp_path / START_OFFSETS_FILE).read_bytes())
        assert starts == {(topic.name, 0): 3}
    with InProcessBroker(tmp_path) as broker, broker.connect() as wire:
        assert fetch_one(wire, topic, 3).log_start_offset == 3
        assert fetch_one(wire, topic, 2).error_code == ErrorCode.OFFSET_OUT_OF_RANGE


def test_a_failed_checkpoint_write_gives_a_storage_error(held: Held) -> None:
    topic = filled(held.wire, 2)
    directory = held.broker.broker.controller.quorum.log.directory.rpartition("/")[0]
    (Path(directory) / (START_OFFSETS_FILE + ".tmp")).mkdir()
    try:
        assert delete(held.wire, topic, 1) == (-1, ErrorCode.KAFKA_STORAGE_ERROR)
    finally:
        (Path(directory) / (START_OFFSETS_FILE + ".tmp")).rmdir()
    assert delete(held.wire, topic, 1) == (1, 0)


def test_a_disk_that_hangs_costs_the_requests_time_and_no_more(held: Held, monkeypatch: pytest.MonkeyPatch) -> None:
    topic = filled(held.wire, 2)
    home = held.broker.broker.replicas.directories.directory_of(topic.name, 0)
    assert home is not None
    waiting: list[Callable[[bool], None]] = []
    monkeypatch.setattr(home, "when_start_offsets_saved", waiting.append)
    monkeypatch.setattr(handler, "SHORTEST_MS", 20)
    assert delete(held.wire, topic, 1, timeout_ms=1) == (-1, ErrorCode.REQUEST_TIMED_OUT)
    (then,) = waiting
    held.broker.on_loop(lambda: then(False))  # what comes too late changes nothing
    monkeypatch.undo()
    assert delete(held.wire, topic, 1) == (1, 0)


@pytest.mark.parametrize("offset", [HIGH_WATERMARK, 3])
def test_records_acknowledged_with_acks_1_can_be_deleted(held: Held, offset: int) -> None:
    topic = filled(held.wire, 2)
    held.files.hold()
    assert produce(held.wire, topic, make_batch([b"v"]), acks=1).base_offset == 2
    with held.broker.connect() as other:
        asked = DeleteRecordsTopic(topic.name, [DeleteRecordsPartition(0, offset)])
        sent = other.send(DeleteRecordsRequest([asked], 30_000), 2)
        held.broker.turns()
        assert fetch_one(held.wire, topic).log_start_offset == 0
        held.files.release()
        ((part,),) = [each.partitions for each in other.receive(sent, DeleteRecordsResponse, 2).topics]
    assert (part.low_watermark, part.error_code) == (3, 0)


def test_records_that_are_not_committed_in_time_are_not_deleted(held: Held, monkeypatch: pytest.MonkeyPatch) -> None:
    topic = filled(held.wire, 2)
    monkeypatch.setattr(handler, "SHORTEST_MS", 1)
    held.files.hold()
    produce(held.wire, topic, make_batch([b"v"]), acks=1)
    assert delete(held.wire, topic, 3, timeout_ms=1) == (-1, ErrorCode.REQUEST_TIMED_OUT)
    assert delete(held.wire, topic, 4) == (-1, ErrorCode.OFFSET_OUT_OF_RANGE)
    held.files.release()
    assert delete(held.wire, topic, 0) == (0, 0)


def test_the_answer_waits_for_all_live_replicas() -> None:
    simulation = Simulation(1)
    simulation.heal()
    for _ in range(4):
        simulation.write()
    for _ in range(60):
        simulation.calm()
    answers: list[tuple[int, int]] = []

    def delete(offset: int) -> None:
        topic = DeleteRecordsTopic(TOPIC, [DeleteRecordsPartition(0, offset)])
        answer = handler.delete_records(simulation.leader.context, DeleteRecordsRequest([topic], 5000), 2)
        assert isinstance(answer, Pending)
        answer.then(lambda late: answers.extend((p.low_watermark, p.error_code) for p in late.topics[0].partitions))

    simulation.cut_off = {3}
    delete(1)
    for _ in range(60):
        simulation.calm()
    assert [node.log.start_offset for node in simulation.nodes.values()] == [1, 1, 0]
    assert answers == []
    simulation.controller.fence(3)  # who is not there is not waited for
    for _ in range(60):
        simulation.calm()
    assert answers == [(1, 0)]
