"""Markers into partitions of a broker."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any, cast

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.coordinators.transaction.markers import TxnMarker
from moldau.core.coordinators.transaction.state_machine import TV1, ProducerIdAndEpoch
from moldau.core.metadata.image.metadata_image import MetadataImage, PartitionImage, TopicImage
from moldau.core.net.node_client import RequestFailure
from moldau.core.protocol.messages.write_txn_markers import (
    WritableTxnMarkerPartitionResult,
    WritableTxnMarkerResult,
    WritableTxnMarkerTopicResult,
    WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
)
from moldau.core.services.transactions import marker_writer
from moldau.core.services.transactions.marker_writer import TxnMarkerWriter
from tests.support.brokers.in_process import InProcessBroker
from tests.support.coordinators.transaction_server import TOPIC, TransactionServer
from tests.support.manual_clock import ManualClock
from tests.support.wire.simple_requests import fetch_one, new_topic
from tests.support.wire.transactional_producer import Producer

MARKER = TxnMarker(producer_id=7, epoch=0, commit=True, coordinator_epoch=3)


def test_a_marker_is_committed_or_refused(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path) as broker, broker.connect() as wire:
        topic = new_topic(wire)
        write = broker.broker.coordinators.marker_writer.write

        def answer(name: str, index: int) -> Pending[ErrorCode]:
            return broker.on_loop(lambda: write((name, index), MARKER))

        written = answer(topic.name, 0)
        while not written.done:
            broker.turns()
        assert written.value is ErrorCode.NONE
        assert fetch_one(wire, topic).high_watermark == 1
        assert answer(topic.name, 1).value is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        assert answer("nowhere", 0).value is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    assert broker.errors == []


def test_a_transaction_decided_before_a_stop_gets_its_markers_after_it(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path) as broker, broker.connect() as wire:
        topic = new_topic(wire)
        me = Producer(wire.call, "pay")
        me.begin()
        other = new_topic(wire)  # it is led behind the coordinator's topic
        markers = broker.broker.coordinators.transactions._markers
        broker.on_loop(lambda: setattr(markers, "_write", lambda _where, _marker: Pending()))  # none gets there
        for each in (topic, other):
            me.sequence = 0
            assert me.produce(each, b"a", version=12).error_code == 0
        assert me.end(version=5).error_code == 0
        assert me.describe().transaction_state == "PrepareCommit"
    with InProcessBroker(tmp_path) as broker, broker.connect() as wire:
        me.call = me._quiet = wire.call
        me.at_rest()
        assert [fetch_one(wire, each).last_stable_offset for each in (topic, other)] == [2, 2]
        assert me.produce(topic, b"b", version=12).error_code == 0


def test_housekeeping_forgets_ended_transactions_of_unread_partitions(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path) as broker, broker.connect() as wire:
        broker.on_loop(lambda: setattr(broker.broker.storage, "_housekeeping_due_ms", 1 << 62))  # the test runs it
        topic = new_topic(wire)
        me = Producer(wire.call, "pay")
        me.begin()
        me.produce(topic, b"a", version=12)
        me.end(version=5)
        me.at_rest()
        partition = broker.broker.replicas.get(topic.name, 0)
        assert partition is not None
        assert len(partition.log.producers.unstable) == 1
        broker.on_loop(broker.broker.directories.housekeeping)
        assert partition.log.producers.unstable == {}


def test_a_group_coordinator_that_is_not_ready_responds_not_leader(tmp_path: Path) -> None:
    """Apache Kafka's coordinators never send a marker again that was refused with a coordinator's error."""
    with InProcessBroker(tmp_path) as broker, broker.connect() as wire:
        Producer(wire.call, "pay").group_ready("group")
        groups = broker.broker.coordinators.groups
        index = groups.partition_for("group")
        place = ("__consumer_offsets", index)
        broker.on_loop(lambda: groups.on_partition_lost(index))
        answer = broker.on_loop(lambda: broker.broker.coordinators.marker_writer.write(place, MARKER))
        assert answer.value is ErrorCode.NOT_LEADER_OR_FOLLOWER


class Brokers:
    """This is broker 1, alone with two partitions of others; broker 2 is the test."""

    node_id = 1

    def __init__(self, call_soon: Callable[[Callable[[], None]], object] = lambda call: call()) -> None:
        self.sent: list[tuple[int, WriteTxnMarkersRequest, Callable[[Any], None]]] = []
        partitions = tuple(PartitionImage(leader, 0, 0, (1, 2), (1, 2)) for leader in (2, 2, 1, -1))
        image = MetadataImage(topics_by_name={"orders": TopicImage("orders", bytes(16), partitions)})
        self.writer = TxnMarkerWriter(cast(Any, self), cast(Any, None), ManualClock(), lambda: image, call_soon)

    @property
    def peers(self) -> Brokers:
        return self

    def get(self, _topic: str, _index: int) -> None:
        return None

    def send(self, broker: int, _purpose: str, request: Any, then: Callable[[Any], None], _timeout_ms: int) -> None:
        self.sent.append((broker, request, then))


def test_markers_for_partitions_of_another_broker_are_sent_there_one_request_at_a_time() -> None:
    brokers = Brokers()
    written = [brokers.writer.write(("orders", index), MARKER._replace(version=2)) for index in (0, 1, 0)]
    broker, request, then = brokers.sent.pop()
    (sent,) = request.markers
    assert (broker, sent.producer_id, sent.transaction_result, sent.coordinator_epoch) == (2, 7, True, 3)
    assert (sent.transaction_version, sent.topics[0].name, sent.topics[0].partition_indexes) == (2, "orders", [0])
    assert not brokers.sent
    then(response(0))
    assert written[0].value is ErrorCode.NONE
    _, request, then = brokers.sent.pop()
    assert [marker.topics[0].partition_indexes for marker in request.markers] == [[1], [0]]
    then(RequestFailure.LOST)
    assert [each.value for each in written[1:]] == [ErrorCode.NOT_LEADER_OR_FOLLOWER] * 2, "they are tried again"


def test_the_markers_of_one_loop_iteration_share_a_request() -> None:
    scheduled: list[Callable[[], None]] = []
    brokers = Brokers(scheduled.append)
    for index in (0, 1):
        brokers.writer.write(("orders", index), MARKER)
    (send,) = scheduled
    send()
    assert [len(request.markers) for _, request, _ in brokers.sent] == [2]


def test_a_broker_that_does_not_know_its_partition_yet_is_asked_again() -> None:
    brokers = Brokers()
    written = brokers.writer.write(("orders", 0), MARKER)
    _, _, then = brokers.sent.pop()
    then(response(0, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION))
    assert written.value is ErrorCode.NOT_LEADER_OR_FOLLOWER


def response(index: int, error: ErrorCode = ErrorCode.NONE) -> WriteTxnMarkersResponse:
    topic = WritableTxnMarkerTopicResult("orders", [WritableTxnMarkerPartitionResult(index, error)])
    return WriteTxnMarkersResponse([WritableTxnMarkerResult(7, [topic])])


def test_partitions_that_nobody_leads_are_tried_again() -> None:
    brokers = Brokers()
    for index in (2, 3):
        assert brokers.writer.write(("orders", index), MARKER).value is ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert brokers.writer.write_local(("orders", 0), MARKER).value is ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert not brokers.sent


@pytest.mark.parametrize(("postponed_min", "ends"), [(2, [0, 1, 0]), (3, [1, 1, 1])])
def test_a_consumer_does_not_wait_for_the_markers_of_many_unread_partitions(
    monkeypatch: pytest.MonkeyPatch, postponed_min: int, ends: list[int]
) -> None:
    monkeypatch.setattr(marker_writer, "POSTPONED_MIN", postponed_min)
    server = TransactionServer()
    partitions = [server.partition(index) for index in range(3)]
    ends_at_wakeup = []

    class Consumer:
        def advanced(self, _partition: object) -> None:
            ends_at_wakeup.append([partition.end_offset for partition in partitions])

    partitions[1].fetch_waiters[cast(Any, Consumer())] = None
    server.settle()
    producer: Any = server.transactions.init("pay", ProducerIdAndEpoch(), 60_000)
    server.settle()
    server.transactions.add("pay", producer.value, frozenset((TOPIC, index) for index in range(3)), TV1)
    server.transactions.end("pay", producer.value, commit=True, version=TV1)
    server.settle()
    assert ends_at_wakeup == [ends]
    assert [partition.high_watermark for partition in partitions] == [1, 1, 1]
    assert server.transactions.pending_marker_count == 0
