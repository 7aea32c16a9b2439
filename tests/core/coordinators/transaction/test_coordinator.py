"""The transaction coordinator: ids, shards, and markers that end what was decided."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.pending import Pending
from moldau.core.coordinators.transaction.coordinator import MARKERS_WAIT_MS
from moldau.core.coordinators.transaction.markers import TxnMarker
from moldau.core.coordinators.transaction.state_machine import LAST_EPOCH, TV2, ProducerIdAndEpoch, TransactionMetadata
from tests.support.coordinators.transaction_coordinator import Transactions, value

P = ("orders", 0)
NOBODY = ProducerIdAndEpoch()


def between_two(*, commit: bool) -> tuple[Transactions, ProducerIdAndEpoch]:
    """A producer whose last transaction has ended, but for its markers, which wait."""
    rig = Transactions(holds_markers=True)
    me = value(rig.coordinator.init("pay", NOBODY, 1000))
    value(rig.coordinator.add("pay", me, frozenset({P}), 1))
    value(rig.coordinator.end("pay", me, commit=commit, version=1))
    return rig, me


def test_a_transaction_completes_once_its_marker_is_written() -> None:
    rig = Transactions(holds_markers=True)
    asked = rig.coordinator
    me = value(asked.init("pay", NOBODY, 1000))
    assert me == ProducerIdAndEpoch(1000, 0)
    assert value(asked.add("pay", me, frozenset({P}), TV2)) is ErrorCode.NONE
    assert asked.is_open("pay", me, P)
    assert value(asked.verify("pay", me, frozenset({P, ("other", 0)}))) == {
        P: ErrorCode.NONE,
        ("other", 0): ErrorCode.TRANSACTION_ABORTABLE,
    }
    following = value(asked.end("pay", me, commit=True, version=TV2))
    assert following == ProducerIdAndEpoch(1000, 1)
    assert not asked.is_open("pay", me, P)
    assert rig.written == [(P, TxnMarker(producer_id=1000, epoch=1, commit=True, coordinator_epoch=5, version=TV2))]
    assert value(asked.describe("pay")).state.shown == "PrepareCommit"
    assert (asked.counts()["PrepareCommit"], asked.pending_marker_count) == (1, 1)
    rig.write_markers()
    assert value(asked.describe("pay")).state.shown == "CompleteCommit"


def test_an_empty_id_or_a_timeout_out_of_range_is_rejected() -> None:
    asked = Transactions(timeout_max_ms=500).coordinator
    assert asked.init("", NOBODY, 100) is ErrorCode.INVALID_REQUEST
    assert asked.add("", NOBODY, frozenset(), 1) is ErrorCode.INVALID_REQUEST
    assert asked.end("", NOBODY, commit=True, version=1) is ErrorCode.INVALID_REQUEST
    assert asked.describe("") is ErrorCode.INVALID_REQUEST
    assert [asked.init("pay", NOBODY, ms) for ms in (0, 501)] == [ErrorCode.INVALID_TRANSACTION_TIMEOUT] * 2


def test_init_is_retriable_while_no_producer_ids_are_available() -> None:
    rig = Transactions()
    rig.ids = Refusal(ErrorCode.NOT_CONTROLLER)
    assert value(rig.coordinator.init("pay", NOBODY, 1000)) is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS


def test_an_end_that_uses_up_the_epochs_gets_a_fresh_id() -> None:
    rig = Transactions()
    value(rig.coordinator.init("pay", NOBODY, 1000))
    (shard,) = rig.coordinator._runtime.loaded()
    shard.transactions["pay"] = TransactionMetadata(producer_id=7, epoch=LAST_EPOCH, timeout_ms=1000)
    me = ProducerIdAndEpoch(7, LAST_EPOCH)
    value(rig.coordinator.add("pay", me, frozenset({P}), TV2))
    assert value(rig.coordinator.end("pay", me, commit=True, version=TV2)) == ProducerIdAndEpoch(1001, 0)


def test_a_late_transaction_in_the_last_epoch_gets_a_fresh_id() -> None:
    rig = Transactions()
    value(rig.coordinator.init("pay", NOBODY, 1000))
    (shard,) = rig.coordinator._runtime.loaded()
    shard.transactions["pay"] = TransactionMetadata(producer_id=7, epoch=LAST_EPOCH, timeout_ms=1000)
    me = ProducerIdAndEpoch(7, LAST_EPOCH)
    value(rig.coordinator.add("pay", me, frozenset({P}), TV2))
    rig.ids = Refusal(ErrorCode.NOT_CONTROLLER)
    for ids, state in ((rig.ids, "Ongoing"), (None, "CompleteAbort")):
        rig.ids = ids
        rig.clock.advance(1000)
        rig.coordinator.tick(rig.clock.monotonic_ms())
        assert value(rig.coordinator.describe("pay")).state.shown == state
    assert value(rig.coordinator.init("pay", me, 1000)) == ProducerIdAndEpoch(1001, 0)


@pytest.mark.parametrize("epoch", [3, LAST_EPOCH])
def test_an_end_waits_for_the_markers_of_the_last(epoch: int) -> None:
    rig = Transactions(holds_markers=True)
    value(rig.coordinator.init("pay", NOBODY, 1000))
    (shard,) = rig.coordinator._runtime.loaded()
    shard.transactions["pay"] = TransactionMetadata(producer_id=7, epoch=epoch, timeout_ms=1000)
    me = ProducerIdAndEpoch(7, epoch)
    value(rig.coordinator.add("pay", me, frozenset({P}), TV2))
    me = value(rig.coordinator.end("pay", me, commit=True, version=TV2))
    # It sent nothing in the next one, and gives it up.
    end = rig.coordinator.end("pay", me, commit=False, version=TV2)
    assert isinstance(end, Pending)
    assert not end.done
    rig.write_markers()
    assert end.value == ProducerIdAndEpoch(me.producer_id, me.epoch + 1)


def test_markers_of_a_prepared_transaction_are_sent_again_after_a_restart() -> None:
    rig, me = between_two(commit=False)
    rig.coordinator.on_partition_lost(0)
    rig.write_markers()
    assert rig.coordinator.describe("pay") is ErrorCode.NOT_COORDINATOR
    assert not rig.coordinator.is_open("pay", me, P)
    rig.coordinator.on_partition_led(0, rig.log)
    rig.write_markers()
    assert rig.written == [(P, TxnMarker(producer_id=1000, epoch=0, commit=False, coordinator_epoch=5, version=1))] * 2
    assert {name: known.state.shown for name, known in value(rig.coordinator.list_all()).items()} == {
        "pay": "CompleteAbort"
    }


def test_a_transaction_that_takes_too_long_is_aborted() -> None:
    rig = Transactions()
    me = value(rig.coordinator.init("pay", NOBODY, 1000))
    value(rig.coordinator.add("pay", me, frozenset({P}), 1))
    rig.clock.advance(1000)
    rig.coordinator.tick(rig.clock.monotonic_ms())
    assert rig.written == [(P, TxnMarker(producer_id=1000, epoch=1, commit=False, coordinator_epoch=5, version=TV2))]
    assert value(rig.coordinator.end("pay", me, commit=True, version=1)) is ErrorCode.PRODUCER_FENCED


def test_the_next_transaction_waits_for_the_markers_of_the_last() -> None:
    rig, me = between_two(commit=True)
    waiting = rig.coordinator.add("pay", me, frozenset({P}), 1)
    assert isinstance(waiting, Pending)
    assert not waiting.done
    rig.write_markers()
    assert waiting.value is ErrorCode.NONE
    assert rig.coordinator.is_open("pay", me, P)
    value(rig.coordinator.end("pay", me, commit=True, version=1))
    late = rig.coordinator.add("pay", me, frozenset({P}), 1)
    rig.clock.advance(MARKERS_WAIT_MS)
    rig.coordinator.tick(rig.clock.monotonic_ms())
    assert value(late) is ErrorCode.CONCURRENT_TRANSACTIONS


def test_an_end_does_not_overtake_a_waiting_add() -> None:
    rig = Transactions(holds_markers=True)
    me = value(rig.coordinator.init("pay", NOBODY, 1000))
    for commit in (True, False):  # what is waited for, and how the next one ends
        value(rig.coordinator.add("pay", me, frozenset({P}), 1))
        value(rig.coordinator.end("pay", me, commit=commit, version=1))
        first = rig.coordinator.add("pay", me, frozenset({P}), 1)
        end = rig.coordinator.end("pay", me, commit=not commit, version=1)
        assert isinstance(end, Pending)
        assert not end.done
        rig.write_markers()
        assert value(first) is ErrorCode.NONE
        assert end.value == me
        assert value(rig.coordinator.describe("pay")).state.shown == ("PrepareAbort" if commit else "PrepareCommit")
        rig.write_markers()
    value(rig.coordinator.add("pay", me, frozenset({P}), 1))
    value(rig.coordinator.end("pay", me, commit=True, version=1))
    rig.coordinator.add("pay", me, frozenset({P}), 1)
    late = rig.coordinator.end("pay", me, commit=False, version=1)
    for _ in range(2):  # the first wait is that of the partition before it
        rig.clock.advance(MARKERS_WAIT_MS)
        rig.coordinator.tick(rig.clock.monotonic_ms())
    assert value(late) is ErrorCode.CONCURRENT_TRANSACTIONS


def test_an_end_waits_for_all_waiting_adds() -> None:
    rig, me = between_two(commit=False)
    first = rig.coordinator.add("pay", me, frozenset({P}), 1)
    rig.clock.advance(MARKERS_WAIT_MS // 2)
    second = rig.coordinator.add("pay", me, frozenset({P}), 1)
    end = rig.coordinator.end("pay", me, commit=True, version=1)
    rig.clock.advance(MARKERS_WAIT_MS // 2)
    rig.coordinator.tick(rig.clock.monotonic_ms())
    assert value(first) is ErrorCode.CONCURRENT_TRANSACTIONS
    assert isinstance(end, Pending)
    assert not end.done
    rig.write_markers()
    assert value(second) is ErrorCode.NONE
    assert end.value == me


def test_an_end_is_noted_once_the_log_takes_it() -> None:
    """Else the shard would be loaded, and each partition get the marker, at every tick while the log is stalled."""
    rig, me = between_two(commit=True)
    next_one = rig.coordinator.add("pay", me, frozenset({P}), 1)
    rig.log.stalled = True
    rig.log.refuses = ErrorCode.NOT_ENOUGH_REPLICAS
    rig.write_markers()
    for _ in range(3):
        rig.clock.advance(100)
        rig.coordinator.tick(rig.clock.monotonic_ms())
        rig.write_markers()
    assert len(rig.written) == 1
    rig.log.stalled = False
    rig.log.refuses = None
    rig.coordinator.tick(rig.clock.monotonic_ms())
    assert value(next_one) is ErrorCode.NONE
    assert rig.coordinator.pending_marker_count == 0


def test_rejected_appends_do_not_reload_the_shard() -> None:
    rig = Transactions()
    me = value(rig.coordinator.init("pay", NOBODY, 1000))
    (shard,) = rig.coordinator._runtime.loaded()
    rig.log.stalled = True
    rig.log.refuses = ErrorCode.NOT_ENOUGH_REPLICAS
    assert value(rig.coordinator.init("other", NOBODY, 1000)) is ErrorCode.COORDINATOR_NOT_AVAILABLE
    assert value(rig.coordinator.add("pay", me, frozenset({P}), TV2)) is ErrorCode.COORDINATOR_NOT_AVAILABLE
    assert value(rig.coordinator.end("pay", me, commit=False, version=TV2)) is ErrorCode.COORDINATOR_NOT_AVAILABLE
    rig.log.stalled = False
    rig.log.refuses = None
    assert rig.coordinator._runtime.loaded() == [shard]
    assert value(rig.coordinator.describe("pay")).state.shown == "Empty"
    assert value(rig.coordinator.add("pay", me, frozenset({P}), TV2)) is ErrorCode.NONE


def test_partitions_are_verified_only_in_a_committed_ongoing_transaction() -> None:
    rig = Transactions(commits_by_itself=False, holds_markers=True)
    coordinator = rig.coordinator
    initialized = coordinator.init("pay", NOBODY, 1000)
    rig.log.commit()
    me = value(initialized)
    coordinator.add("pay", me, frozenset({P}), 1)
    assert not coordinator.verified_partitions("pay", me)
    rig.log.commit()
    assert coordinator.verified_partitions("pay", me) == {P}
    assert not coordinator.verified_partitions("pay", me._replace(epoch=1))
    assert not coordinator.verified_partitions("other", me)
    coordinator.end("pay", me, commit=True, version=1)
    rig.log.commit()
    assert not coordinator.verified_partitions("pay", me)
