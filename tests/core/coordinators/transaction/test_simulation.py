"""Random worlds from seeds; and proof that they would notice: for each rule a planted bug that breaks it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.coordinators.group import transactional_offsets
from moldau.core.coordinators.runtime import CoordinatorRuntime
from moldau.core.coordinators.transaction import shard, state_machine
from moldau.core.coordinators.transaction.shard import TransactionShard
from moldau.core.log.producer_state.state_manager import DuplicateBatch, ProducerStateManager
from moldau.core.replication.partition import Partition
from moldau.core.services.transactions import marker_writer
from moldau.core.services.transactions.marker_writer import TxnMarkerWriter
from tests.conftest import Result
from tests.support.scale import seed_range
from tests.support.simulation.seeds import Seeds
from tests.support.simulation.transaction_simulation import Simulation

pytestmark = pytest.mark.usefixtures("quiet")

SEEDS = Seeds("transaction_seeds", test=25, prove=100_000, piece=100)
STEPS = 150
PLANTED_SEEDS = 400


@pytest.mark.slow
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("first", SEEDS.pieces())
def test_transaction_invariants_hold_on_random_schedules(first: int, result: Result) -> None:
    SEEDS.run(first, lambda seed: Simulation(seed).run(STEPS), result)


@pytest.mark.slow
def test_transaction_invariants_hold_when_epochs_run_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(state_machine, "LAST_EPOCH", 3)  # 32766 otherwise: no world lasts that long
    for seed in seed_range("last_epoch_seeds", test=12, prove=10_000):
        run(seed)


@pytest.mark.slow
def test_transaction_invariants_hold_when_markers_are_postponed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(TxnMarkerWriter, "_unread_partitions", lambda _self, partitions: sorted(partitions)[1:])
    for seed in seed_range("postponed_marker_seeds", test=12, prove=10_000):
        run(seed)


def run(seed: int) -> None:
    try:
        Simulation(seed).run(STEPS)
    except AssertionError as error:
        raise AssertionError(f"seed {seed}: {error}") from error


# One rule broken each.


def the_epoch_stays(patch: pytest.MonkeyPatch) -> None:
    """The end of a transaction does not raise the epoch: what is delayed reaches the next one."""
    original = state_machine._prepared
    patch.setattr(
        state_machine, "_prepared", lambda old, state, _version, *more: original(old, state, state_machine.TV1, *more)
    )


def nobody_is_fenced(patch: pytest.MonkeyPatch) -> None:
    """Who takes an id over gets the epoch of who had it."""
    original = state_machine.init

    def init(old: Any, *more: Any) -> Any:
        outcome = original(old, *more)
        return outcome if old is None or isinstance(outcome, ErrorCode) else replace(outcome, epoch=old.epoch)

    patch.setattr(state_machine, "init", init)


def a_partition_gets_no_marker(patch: pytest.MonkeyPatch) -> None:
    original = TxnMarkerWriter.write

    def write(self: TxnMarkerWriter, where: tuple[str, int], marker: Any) -> Pending[ErrorCode]:
        if where[1] != 2:
            return original(self, where, marker)
        written: Pending[ErrorCode] = Pending()
        written.complete(ErrorCode.NONE)
        return written

    patch.setattr(TxnMarkerWriter, "write", write)


def every_marker_commits(patch: pytest.MonkeyPatch) -> None:
    original = marker_writer.build_marker
    patch.setattr(marker_writer, "build_marker", lambda *what, commit: original(*what, commit=True))


def answers_leave_at_append(patch: pytest.MonkeyPatch) -> None:
    original = CoordinatorRuntime._apply_result

    def carry_out(self: Any, slot: Any, decision: Any, now: Any) -> None:
        replies = decision.replies
        decision.replies = []
        original(self, slot, decision, now)
        for waiter, answer in replies:
            waiter.complete(answer)

    patch.setattr(CoordinatorRuntime, "_apply_result", carry_out)


def what_was_decided_is_forgotten(patch: pytest.MonkeyPatch) -> None:
    """A start does not go on with ends whose markers are missing."""
    original = TransactionShard.loaded

    def loaded(self: TransactionShard, now: Any) -> Any:
        out = original(self, now)
        out.then.clear()
        return out

    patch.setattr(TransactionShard, "loaded", loaded)


def time_never_ends(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(TransactionShard, "expire", lambda *_: None)


def positions_count_at_once(patch: pytest.MonkeyPatch) -> None:
    """A group moves though the transaction may be aborted."""
    patch.setattr(
        transactional_offsets, "commit", lambda shard, ask, _producer, waiter, now: shard.commit(ask, waiter, now)
    )


def a_record_leaves_something_out(patch: pytest.MonkeyPatch) -> None:
    original = shard.parse_value
    patch.setattr(shard, "parse_value", lambda value: replace(original(value), timeout_ms=0))


def retries_are_stored(patch: pytest.MonkeyPatch) -> None:
    original = ProducerStateManager.admit_transactional

    def admit(self: ProducerStateManager, *what: Any) -> Any:
        outcome = original(self, *what)
        return None if isinstance(outcome, DuplicateBatch) else outcome

    patch.setattr(ProducerStateManager, "admit_transactional", admit)


def readers_are_let_ahead(patch: pytest.MonkeyPatch) -> None:
    """With read_committed, up to the high watermark, whatever is open before it."""
    patch.setattr(Partition, "last_stable_offset", property(lambda self: self.high_watermark))


@pytest.mark.prove
@pytest.mark.parametrize(
    ("plant", "found"),
    [
        (the_epoch_stays, "torn|told otherwise|nobody asked for it|the group is elsewhere"),
        (nobody_is_fenced, "two producers are the same"),
        (a_partition_gets_no_marker, "stays open"),
        (every_marker_commits, "nobody asked for it"),
        (answers_leave_at_append, "told otherwise|nobody asked for it|two producers are the same"),
        (what_was_decided_is_forgotten, "stays open"),
        (time_never_ends, "stays open"),
        (positions_count_at_once, "the group is elsewhere"),
        (a_record_leaves_something_out, "the log says otherwise of transactions"),
        (retries_are_stored, "stands twice"),
        (readers_are_let_ahead, "a reader saw something else"),
    ],
)
def test_planted_bugs_are_found(
    plant: Callable[[pytest.MonkeyPatch], None], found: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    with pytest.raises(AssertionError, match=found):
        run_all()


def run_all() -> None:
    for seed in range(PLANTED_SEEDS):
        run(seed)
