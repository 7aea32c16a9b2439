"""Markers on their way: all partitions get theirs, whatever fails on the way, and only those of the newest end."""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.coordinators.transaction.markers import MarkerOrder, MarkerWaiter, TxnMarker, TxnMarkerSender
from moldau.core.coordinators.transaction.shard import PreparedTransaction
from moldau.core.coordinators.transaction.state_machine import TopicPartition

A, B = ("t", 0), ("t", 1)
END = PreparedTransaction("pay", producer_id=7, epoch=1, commit=True, partitions=frozenset({A, B}))


class Rig:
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
    rig = Rig()
    rig.markers.send(END)
    assert [marker for _, marker, _ in rig.asked] == [
        TxnMarker(producer_id=7, epoch=1, commit=True, coordinator_epoch=3)
    ] * 2
    assert rig.done == []
    assert rig.answer(ErrorCode.NONE, ErrorCode.NONE) == [A, B]
    assert rig.done == [END]
    assert len(rig.markers) == 0


def test_a_failed_marker_is_retried_unless_its_partition_is_gone() -> None:
    rig = Rig()
    rig.markers.send(END)
    rig.answer(ErrorCode.KAFKA_STORAGE_ERROR, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
    assert rig.done == []
    rig.markers.tick(0)
    assert rig.answer(ErrorCode.NOT_COORDINATOR) == [A]
    rig.markers.tick(0)
    assert rig.answer(ErrorCode.NONE) == [A]
    assert rig.done == [END]
    rig.markers.tick(0)
    assert rig.asked == []


def test_a_partition_that_knows_a_newer_epoch_needs_none() -> None:
    rig = Rig()
    rig.markers.send(END)
    rig.answer(ErrorCode.INVALID_PRODUCER_EPOCH, ErrorCode.NONE)
    assert rig.done == [END]


def test_a_coordinator_that_was_replaced_for_a_moment_ends_its_transactions() -> None:
    """The other one wrote a marker, and nothing that was committed: this one never heard of it."""
    rig = Rig()
    rig.markers.send(END)
    rig.answer(ErrorCode.TRANSACTION_COORDINATOR_FENCED, ErrorCode.NONE)
    rig.epoch = 5
    rig.markers.tick(0)
    assert [marker.coordinator_epoch for _, marker, _ in rig.asked] == [5]
    rig.answer(ErrorCode.NONE)
    assert rig.done == [END]


def test_a_repeated_end_sends_no_second_marker() -> None:
    rig = Rig()
    rig.markers.send(END)
    rig.markers.send(END)
    assert rig.answer(ErrorCode.NONE, ErrorCode.KAFKA_STORAGE_ERROR) == [A, B]
    rig.markers.tick(0)
    assert rig.answer(ErrorCode.NONE) == [B]
    assert rig.done == [END]


def test_a_newer_end_replaces_the_pending_one() -> None:
    rig = Rig()
    rig.markers.send(END)
    last = rig.asked
    rig.asked = []
    following = END._replace(epoch=2)
    rig.markers.send(following)
    for _, _, pending in last:
        pending.complete(ErrorCode.KAFKA_STORAGE_ERROR)
    rig.markers.tick(0)
    assert [marker.epoch for _, marker, _ in rig.asked] == [2, 2]
    rig.answer(ErrorCode.NONE, ErrorCode.NONE)
    assert rig.done == [following]


def test_a_completion_that_cannot_be_stored_is_retried() -> None:
    rig = Rig()
    heard: list[bool] = []
    rig.markers.send(END)
    rig.markers.wait("pay", MarkerWaiter(100, heard.append))
    rig.takes_notes = False
    rig.answer(ErrorCode.NONE, ErrorCode.NONE)
    rig.markers.tick(0)
    assert (rig.asked, rig.done, heard) == ([], [], [])
    rig.takes_notes = True
    rig.markers.tick(0)
    assert (rig.done, heard, len(rig.markers)) == ([END], [True], 0)


def test_a_transaction_without_partitions_completes_at_once() -> None:
    rig = Rig()
    empty = END._replace(partitions=frozenset())
    rig.markers.send(empty)
    assert rig.done == [empty]


def test_a_forgotten_transaction_is_not_completed() -> None:
    rig = Rig()
    rig.markers.send(END)
    rig.markers.forget(lambda name: name == "pay")
    rig.answer(ErrorCode.NONE, ErrorCode.NONE)
    assert rig.done == []


def test_a_waiter_hears_of_completion_timeout_or_loss() -> None:
    rig = Rig()
    heard: list[bool] = []
    assert not rig.markers.wait("pay", MarkerWaiter(100, heard.append))
    rig.markers.send(END)
    assert rig.markers.wait("pay", MarkerWaiter(100, heard.append))
    assert rig.markers.wait("pay", MarkerWaiter(200, heard.append))
    rig.markers.tick(100)
    assert heard == [False]
    rig.answer(ErrorCode.NONE, ErrorCode.NONE)
    assert heard == [False, True]
    rig.markers.send(END)
    assert rig.markers.wait("pay", MarkerWaiter(100, heard.append))
    rig.markers.forget(lambda _name: True)
    assert heard == [False, True, False]


def test_a_stalled_partition_holds_back_postponed_markers_only_until_the_next_tick() -> None:
    rig = Rig(MarkerOrder(lambda _partitions: [A], lambda call: call()))
    rig.markers.send(END)
    assert len(rig.asked) == 1
    rig.markers.tick(0)
    assert rig.answer(ErrorCode.NONE, ErrorCode.NONE) == [B, A]
    assert rig.done == [END]
    assert not rig.asked


def test_postponed_markers_are_not_written_after_the_coordinator_has_moved() -> None:
    scheduled = []
    rig = Rig(MarkerOrder(lambda _partitions: [A], scheduled.append))
    rig.markers.send(END)
    assert rig.answer(ErrorCode.NONE) == [B]
    rig.markers.forget(lambda _name: True)
    scheduled.pop()()
    assert not rig.asked
    assert not rig.done
