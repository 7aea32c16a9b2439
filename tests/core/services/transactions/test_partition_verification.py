"""Transactional batches on the wire: who is let into a partition, in what order, and what the others are told."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, cast

import pytest

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.coordinators.transaction.state_machine import TV1, ProducerIdAndEpoch
from moldau.core.protocol.batch import TRANSACTIONAL
from moldau.core.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from moldau.core.replication.append.rejected_batches import RejectedBatches
from moldau.core.replication.partition import Partition
from moldau.core.services.transactions.partition_verification import PartitionVerifier, TransactionalAppend
from tests.support.brokers.in_process import InProcessBroker
from tests.support.coordinators.transaction_coordinator import Transactions, value
from tests.support.log.log_batches import Sender, make_batch
from tests.support.log.log_rig import LogRig
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import new_name, new_topic
from tests.support.wire.transactional_producer import Producer


@pytest.fixture(scope="module")
def wire(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Wire]:
    with InProcessBroker(tmp_path_factory.mktemp("broker")) as broker, broker.connect() as connection:
        yield connection
        assert broker.errors == []


@pytest.mark.parametrize(
    ("version", "error"), [(7, ErrorCode.INVALID_TXN_STATE), (11, ErrorCode.TRANSACTION_ABORTABLE), (12, 0), (13, 0)]
)
def test_a_partition_that_was_not_added_is_rejected_or_added_by_version(wire: Wire, version: int, error: int) -> None:
    topic = new_topic(wire)
    me = Producer(wire.call, new_name())
    me.begin()
    assert me.produce(topic, b"a", version=version).error_code == error
    assert me.describe().transaction_state == ("Empty" if error else "Ongoing")


def test_a_wrong_producer_epoch_or_id_is_rejected(wire: Wire) -> None:
    topic = new_topic(wire)
    me = Producer(wire.call, new_name())
    me.begin()
    me.epoch += 1
    assert me.produce(topic, b"a", version=12).error_code == ErrorCode.INVALID_PRODUCER_EPOCH
    me.id += 100_000
    assert me.produce(topic, b"a", version=12).error_code == ErrorCode.INVALID_PRODUCER_ID_MAPPING


@pytest.mark.parametrize(("version", "error"), [(11, ErrorCode.NOT_ENOUGH_REPLICAS), (12, 51)])
def test_a_batch_before_the_previous_markers_gets_a_retriable_error(version: int, error: int) -> None:
    rig = Transactions(holds_markers=True)
    admission = TransactionalAppend(PartitionVerifier(rig.coordinator, lambda: True), "pay", version)
    refusal = admission.refusal(ErrorCode.CONCURRENT_TRANSACTIONS)
    assert refusal.code == error, "clients try again after it"


@pytest.mark.parametrize("version", [11, 12])
def test_a_batch_that_was_not_attempted_gets_a_retriable_error(version: int) -> None:
    admission = TransactionalAppend(PartitionVerifier(Transactions().coordinator, lambda: True), "pay", version)
    refusal = admission.refusal(ErrorCode.OPERATION_NOT_ATTEMPTED)
    assert refusal.code is ErrorCode.NOT_ENOUGH_REPLICAS, "clients try again after it, and give up after the other"


@pytest.mark.parametrize("compacted", [False, True])
def test_pipelined_transactional_batches_are_appended_in_order(wire: Wire, *, compacted: bool) -> None:
    policy = {"compression_type": "gzip"} if compacted else {}  # its batches pass a gate first
    topic = new_topic(wire, **policy)
    me = Producer(wire.call, new_name())
    me.begin()
    sent = []
    for sequence in range(20):
        batch = make_batch([b"x"], sender=Sender(me.id, me.epoch, sequence), attributes=TRANSACTIONAL)
        data = TopicProduceData(topic.name, topic.id, [PartitionProduceData(0, batch)])
        sent.append(wire.send(ProduceRequest(me.name, -1, 30_000, [data]), 12))
    answers = [wire.receive(each, ProduceResponse, 12).responses[0].partition_responses[0] for each in sent]
    assert [(part.error_code, part.base_offset) for part in answers] == [(0, offset) for offset in range(20)]


class Willing:
    """A coordinator that lets everybody in."""

    def add(self, *_: object) -> ErrorCode:
        return ErrorCode.NONE

    def verified_partitions(self, *_: object) -> frozenset[tuple[str, int]]:
        return frozenset()

    def is_open(self, *_: object) -> bool:
        return True


@pytest.mark.parametrize("closed", [True, False])
def test_a_batch_that_was_held_is_not_appended_to_the_log_of_another_leader(*, closed: bool) -> None:
    partition = Partition(LogRig().log(), 0, internal=False)
    admission = TransactionalAppend(PartitionVerifier(cast(Any, Willing()), lambda: True), "pay", 12)
    batch = make_batch([b"x"], sender=Sender(1, 0, 0), attributes=TRANSACTIONAL)
    outcomes: list[Any] = []
    assert admission.append(partition, batch, lambda outcome, _: outcomes.append(outcome)) is None
    if closed:
        partition.close(ErrorCode.NOT_LEADER_OR_FOLLOWER)
    admission.ask()
    assert outcomes == [Refusal(ErrorCode.NOT_LEADER_OR_FOLLOWER) if closed else 0]
    assert partition.log.end_offset == (0 if closed else 1)


class Loading(Willing):
    """A coordinator that has to be asked again."""

    def __init__(self) -> None:
        self.errors = [ErrorCode.COORDINATOR_LOAD_IN_PROGRESS]

    def verify(self, _name: str, _caller: object, partitions: frozenset[tuple[str, int]]) -> dict[object, ErrorCode]:
        return dict.fromkeys(partitions, self.errors.pop() if self.errors else ErrorCode.NONE)


def test_a_batch_behind_one_that_the_coordinator_refused_for_now_waits_for_it() -> None:
    """Else the refused one could never follow, and the transaction would be committed without it."""
    partition = Partition(LogRig().log(), 0, internal=False, refused=RejectedBatches())
    admissions = PartitionVerifier(cast(Any, Loading()), lambda: True)

    def sent(sequence: int) -> Any:
        outcomes: list[Any] = []
        admission = TransactionalAppend(admissions, "pay", 11)
        batch = make_batch([b"x"], sender=Sender(1, 0, sequence), attributes=TRANSACTIONAL)
        outcome = admission.append(partition, batch, lambda outcome, _: outcomes.append(outcome))
        admission.ask()
        (outcome,) = outcomes or [outcome]
        return outcome.code if isinstance(outcome, Refusal) else outcome

    assert sent(0) == ErrorCode.NOT_ENOUGH_REPLICAS
    assert sent(1) == ErrorCode.NOT_ENOUGH_REPLICAS
    assert [sent(0), sent(1)] == [0, 1]


def test_a_refusal_is_remembered_where_the_log_knows_the_producer() -> None:
    partition = Partition(LogRig().log(), 0, internal=False, refused=RejectedBatches())
    partition.log.append(make_batch([b"x"], sender=Sender(1, 0, 0)), 0)
    admission = TransactionalAppend(PartitionVerifier(cast(Any, Loading()), lambda: True), "pay", 11)
    second, third = (make_batch(sender=Sender(1, 0, number), attributes=TRANSACTIONAL) for number in (1, 2))
    admission.append(partition, second, lambda *_: None)
    admission.ask()
    assert partition.refused is not None
    cause = partition.refused.cause(third, partition.log.producers)
    assert cause is not None
    assert cause.code is ErrorCode.NOT_ENOUGH_REPLICAS


def test_a_verified_batch_is_not_held_but_a_late_one_is_verified_again() -> None:
    coordinator = Transactions().coordinator
    early, late = (Partition(LogRig().log(), 0, internal=False) for _ in range(2))
    me = value(coordinator.init("pay", ProducerIdAndEpoch(), 1000))
    coordinator.add("pay", me, frozenset((partition.topic, partition.index) for partition in (early, late)), TV1)
    admission = TransactionalAppend(PartitionVerifier(coordinator, lambda: True), "pay", 11)
    batch = make_batch(sender=Sender(me.producer_id, me.epoch, 0), attributes=TRANSACTIONAL)
    assert admission.append(early, batch, lambda *_: None) == 0
    admission.ask()
    coordinator.end("pay", me, commit=False, version=TV1)
    outcomes: list[Any] = []
    assert admission.append(late, batch, lambda outcome, _: outcomes.append(outcome)) is None
    assert outcomes == [Refusal(ErrorCode.TRANSACTION_ABORTABLE)]
