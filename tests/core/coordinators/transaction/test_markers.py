"""Markers on their way: all partitions get theirs, whatever fails on the way, and only those of the newest end."""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.coordinators.transaction.markers import MarkerOrder, MarkerWaiter, TxnMarker, TxnMarkerSender
from moldau.core.coordinators.transaction.shard import PreparedTransaction
from moldau.core.coordinators.transaction.state_machine import TopicPartition

A, B = ("t", 0), ("t", 1)
END = PreparedTransaction("pay", producer_id=7, epoch=1, commit=True, partitions=frozenset({A, B}))


class MarkerDelivery:
    """A marker sender whose writes wait until the test completes them."""

    def __init__(self, order: MarkerOrder | None = None) -> None:
        self.asked: list[tuple[TopicPartition, TxnMarker, Pending[ErrorCode]]] = []
        self.done: list[PreparedTransaction] = []
        self.epoch = 3  # of the coordinator
        self.takes_notes = True
        self.markers = TxnMarkerSender(self._write, self._ended, lambda _name: self.epoch, order)

    def _ended(self, prepared: PreparedTransaction) -> bool:
        if self.takes_notes:
            self.done.append(prepared)
        return self.takes_notes

    def _write(self, where: TopicPartition, marker: TxnMarker) -> Pending[ErrorCode]:
        answer: Pending[ErrorCode] = Pending()
        self.asked.append((where, marker, answer))
        return answer

    def answer(self, *errors: ErrorCode) -> list[TopicPartition]:
        """Answer what was asked since the last time, in order; returns where."""
        asked = self.asked
        self.asked = []
        for (_, _, pending), error in zip(asked, errors, strict=True):
            pending.complete(error)
        return [where for where, _, _ in asked]


def test_every_partition_gets_its_marker() -> None:
    delivery = MarkerDelivery()
    delivery.markers.send(END)
    assert [marker for _, marker, _ in delivery.asked] == [
        TxnMarker(producer_id=7, epoch=1, commit=True, coordinator_epoch=3)
    ] * 2
    assert delivery.done == []
    assert delivery.answer(ErrorCode.NONE, ErrorCode.NONE) == [A, B]
    assert delivery.done == [END]
    assert len(delivery.markers) == 0


def test_a_failed_marker_is_retried_unless_its_partition_is_gone() -> None:
    delivery = MarkerDelivery()
    delivery.markers.send(END)
    delivery.answer(ErrorCode.KAFKA_STORAGE_ERROR, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
    assert delivery.done == []
    delivery.markers.tick(0)
    assert delivery.answer(ErrorCode.NOT_COORDINATOR) == [A]
    delivery.markers.tick(0)
    assert delivery.answer(ErrorCode.NONE) == [A]
    assert delivery.done == [END]
    delivery.markers.tick(0)
    assert delivery.asked == []


def test_a_partition_that_knows_a_newer_epoch_needs_none() -> None:
    delivery = MarkerDelivery()
    delivery.markers.send(END)
    delivery.answer(ErrorCode.INVALID_PRODUCER_EPOCH, ErrorCode.NONE)
    assert delivery.done == [END]


def test_a_coordinator_that_was_replaced_for_a_moment_ends_its_transactions() -> None:
    """The other one wrote a marker, and nothing that was committed: this one never heard of it."""
    delivery = MarkerDelivery()
    delivery.markers.send(END)
    delivery.answer(ErrorCode.TRANSACTION_COORDINATOR_FENCED, ErrorCode.NONE)
    delivery.epoch = 5
    delivery.markers.tick(0)
    assert [marker.coordinator_epoch for _, marker, _ in delivery.asked] == [5]
    delivery.answer(ErrorCode.NONE)
    assert delivery.done == [END]


def test_a_repeated_end_sends_no_second_marker() -> None:
    delivery = MarkerDelivery()
    delivery.markers.send(END)
    delivery.markers.send(END)
    assert delivery.answer(ErrorCode.NONE, ErrorCode.KAFKA_STORAGE_ERROR) == [A, B]
    delivery.markers.tick(0)
    assert delivery.answer(ErrorCode.NONE) == [B]
    assert delivery.done == [END]


def test_a_newer_end_replaces_the_pending_one() -> None:
    delivery = MarkerDelivery()
    delivery.markers.send(END)
    last = delivery.asked
    delivery.asked = []
    following = END._replace(epoch=2)
    delivery.markers.send(following)
    for _, _, pending in last:
        pending.complete(ErrorCode.KAFKA_STORAGE_ERROR)
    delivery.markers.tick(0)
    assert [marker.epoch for _, marker, _ in delivery.asked] == [2, 2]
    delivery.answer(ErrorCode.NONE, ErrorCode.NONE)
    assert delivery.done == [following]


def test_a_completion_that_cannot_be_stored_is_retried() -> None:
    delivery = MarkerDelivery()
    heard: list[bool] = []
    delivery.markers.send(END)
    delivery.markers.wait("pay", MarkerWaiter(100, heard.append))
    delivery.takes_notes = False
    delivery.answer(ErrorCode.NONE, ErrorCode.NONE)
    delivery.markers.tick(0)
    assert (delivery.asked, delivery.done, heard) == ([], [], [])
    delivery.takes_notes = True
    delivery.markers.tick(0)
    assert (delivery.done, heard, len(delivery.markers)) == ([END], [True], 0)


def test_a_transaction_without_partitions_completes_at_once() -> None:
    delivery = MarkerDelivery()
    empty = END._replace(partitions=frozenset())
    delivery.markers.send(empty)
    assert delivery.done == [empty]


def test_a_forgotten_transaction_is_not_completed() -> None:
    delivery = MarkerDelivery()
    delivery.markers.send(END)
    delivery.markers.forget(lambda name: name == "pay")
    delivery.answer(ErrorCode.NONE, ErrorCode.NONE)
    assert delivery.done == []


def test_a_waiter_hears_of_completion_timeout_or_loss() -> None:
    delivery = MarkerDelivery()
    heard: list[bool] = []
    assert not delivery.markers.wait("pay", MarkerWaiter(100, heard.append))
    delivery.markers.send(END)
    assert delivery.markers.wait("pay", MarkerWaiter(100, heard.append))
    assert delivery.markers.wait("pay", MarkerWaiter(200, heard.append))
    delivery.markers.tick(100)
    assert heard == [False]
    delivery.answer(ErrorCode.NONE, ErrorCode.NONE)
    assert heard == [False, True]
    delivery.markers.send(END)
    assert delivery.markers.wait("pay", MarkerWaiter(100, heard.append))
    delivery.markers.forget(lambda _name: True)
    assert heard == [False, True, False]


def test_a_stalled_partition_holds_back_postponed_markers_only_until_the_next_tick() -> None:
    delivery = MarkerDelivery(MarkerOrder(lambda _partitions: [A], lambda call: call()))
    delivery.markers.send(END)
    assert len(delivery.asked) == 1
    delivery.markers.tick(0)
    assert delivery.answer(ErrorCode.NONE, ErrorCode.NONE) == [B, A]
    assert delivery.done == [END]
    assert not delivery.asked


def test_postponed_markers_are_not_written_after_the_coordinator_has_moved() -> None:
    scheduled = []
    delivery = MarkerDelivery(MarkerOrder(lambda _partitions: [A], scheduled.append))
    delivery.markers.send(END)
    assert delivery.answer(ErrorCode.NONE) == [B]
    delivery.markers.forget(lambda _name: True)
    scheduled.pop()()
    assert not delivery.asked
    assert not delivery.done
