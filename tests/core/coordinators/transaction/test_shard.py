"""The shard of transactions on a log in memory: answers, markers, timeouts, restarts, and a seeded simulation."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.coordinators.runtime import CoordinatorRuntime
from moldau.core.coordinators.shard import ClockReading, CoordinatorResult
from moldau.core.coordinators.transaction.records import record
from moldau.core.coordinators.transaction.shard import (
    CHECK_PAUSE_MS,
    IDS_CHECKED_AT_ONCE,
    PreparedTransaction,
    RetryWith,
    TransactionShard,
)
from moldau.core.coordinators.transaction.state_machine import (
    LAST_EPOCH,
    NO_ID,
    TV2,
    ProducerIdAndEpoch,
    TransactionMetadata,
)
from moldau.core.coordinators.transaction.states import TransactionState
from tests.support.coordinators.memory_shard_log import MemoryShardLog
from tests.support.manual_clock import ManualClock
from tests.support.scale import seed_range

P0 = frozenset({("orders", 0)})
P1 = frozenset({("orders", 1)})
NOBODY = ProducerIdAndEpoch()
WEEK = 7 * 24 * 3_600_000


def _completed(prepared: PreparedTransaction, shard: TransactionShard, now: ClockReading) -> CoordinatorResult:
    return shard.completed(prepared, now)


class OneShardCoordinator:
    """A coordinator of one shard; markers wait in `due` until somebody writes them."""

    def __init__(self, *, commits_by_itself: bool = True) -> None:
        self.clock = ManualClock()
        self.log = MemoryShardLog(commits_by_itself=commits_by_itself)
        self.due: list[PreparedTransaction] = []
        self.next_id = 1000
        self.start()

    def start(self) -> None:
        self.soon: list[Callable[[], None]] = []
        self.runtime = CoordinatorRuntime(
            "transactions",
            lambda: TransactionShard(self.due.append, self.abort_with_fresh_id, WEEK, 3_600_000),
            self.clock,
            self.soon.append,
            5000,
        )
        self.runtime.lead(0, self.log)

    def abort_with_fresh_id(self, name: str, late: TransactionMetadata) -> None:
        self.late = partial(self.runtime.run, 0, lambda shard, now: shard.abort(name, late, 77, now))

    def crash(self) -> None:
        self.due = []
        self.log = self.log.crashed()
        self.start()

    def ask(self, decide: Callable[[TransactionShard, Pending[Any], ClockReading], CoordinatorResult]) -> Pending[Any]:
        waiter: Pending[Any] = Pending()
        error = self.runtime.run(0, lambda shard, now: decide(shard, waiter, now))
        if error is not ErrorCode.NONE:
            waiter.complete(error)
        return waiter

    def init(self, caller: ProducerIdAndEpoch = NOBODY, fresh: int | None = None, timeout_ms: int = 1000) -> Any:
        self.next_id += 1
        fresh_id = self.next_id if fresh is None else fresh
        return self.ask(lambda shard, waiter, now: shard.init("pay", caller, timeout_ms, fresh_id, waiter, now)).value

    def add(self, caller: ProducerIdAndEpoch, partitions: frozenset[tuple[str, int]] = P0, version: int = 1) -> Any:
        return self.ask(lambda shard, waiter, now: shard.add("pay", caller, partitions, version, waiter, now)).value

    def end(
        self, caller: ProducerIdAndEpoch, *, commit: bool = True, version: int = 1, fresh: int | None = None
    ) -> Any:
        self.next_id += 1
        fresh_id = self.next_id if fresh is None else fresh
        return self.ask(
            lambda shard, waiter, now: shard.end("pay", caller, (commit, version), fresh_id, waiter, now)
        ).value

    def write_markers(self) -> list[PreparedTransaction]:
        due = self.due
        self.due = []
        for each in due:
            completed = partial(_completed, each)
            assert self.runtime.run(0, completed) is ErrorCode.NONE
        return due

    def known(self) -> TransactionMetadata:
        found = self.ask(lambda shard, waiter, _now: shard.describe("pay", waiter)).value
        assert isinstance(found, TransactionMetadata), found
        return found

    def wait(self, ms: int) -> None:
        self.clock.advance(ms)
        self.runtime.tick(self.clock.monotonic_ms())


@pytest.mark.parametrize("version", [1, TV2])
@pytest.mark.parametrize("commit", [True, False])
def test_a_transaction_is_prepared_and_completes_after_its_markers(*, version: int, commit: bool) -> None:
    coordinator = OneShardCoordinator()
    me = coordinator.init()
    assert me == ProducerIdAndEpoch(1001, 0)
    assert coordinator.add(me, version=version) is ErrorCode.NONE
    following = coordinator.end(me, commit=commit, version=version)
    assert following == ProducerIdAndEpoch(1001, 1 if version == TV2 else 0)
    assert coordinator.known().state is (TransactionState.PREPARE_COMMIT if commit else TransactionState.PREPARE_ABORT)
    assert coordinator.add(following) is ErrorCode.CONCURRENT_TRANSACTIONS
    assert coordinator.write_markers() == [
        PreparedTransaction(
            transactional_id="pay",
            producer_id=1001,
            epoch=following.epoch,
            commit=commit,
            partitions=P0,
            version=version,
        )
    ]
    assert coordinator.known().state is (
        TransactionState.COMPLETE_COMMIT if commit else TransactionState.COMPLETE_ABORT
    )
    assert coordinator.add(following, P1) is ErrorCode.NONE
    assert coordinator.write_markers() == []


def test_only_the_first_init_needs_a_fresh_producer_id() -> None:
    coordinator = OneShardCoordinator()
    assert coordinator.init(fresh=NO_ID) is RetryWith.FRESH_ID
    assert coordinator.init() == ProducerIdAndEpoch(1002, 0)
    assert coordinator.init(fresh=NO_ID) == ProducerIdAndEpoch(1002, 1)


def test_an_abort_in_the_last_epoch_takes_a_fresh_id() -> None:
    coordinator = OneShardCoordinator()
    coordinator.init()
    (shard,) = coordinator.runtime.loaded()
    shard.transactions["pay"] = TransactionMetadata(producer_id=7, epoch=LAST_EPOCH, timeout_ms=1000)
    coordinator.add(ProducerIdAndEpoch(7, LAST_EPOCH))
    coordinator.wait(1000)
    assert coordinator.known().state is TransactionState.ONGOING, "nothing can be decided without the id"
    coordinator.late()
    assert coordinator.write_markers() == [
        PreparedTransaction(
            transactional_id="pay", producer_id=7, epoch=LAST_EPOCH + 1, commit=False, partitions=P0, version=TV2
        )
    ]
    assert (coordinator.known().producer_id, coordinator.known().epoch) == (77, 0)
    coordinator.add(ProducerIdAndEpoch(77, 0))
    coordinator.late()
    assert coordinator.known().state is TransactionState.ONGOING, "the one that took too long is over"


def test_an_abort_in_the_last_epoch_is_tried_again() -> None:
    coordinator = OneShardCoordinator()
    coordinator.init()
    (shard,) = coordinator.runtime.loaded()
    shard.transactions["pay"] = TransactionMetadata(producer_id=7, epoch=LAST_EPOCH, timeout_ms=1000)
    coordinator.add(ProducerIdAndEpoch(7, LAST_EPOCH))
    for _ in range(2):  # no id was to be had for the first
        coordinator.wait(1000)
        late = coordinator.late
        del coordinator.late
    late()
    assert coordinator.known().state is TransactionState.PREPARE_ABORT


def test_epochs_are_used_up_by_ends() -> None:
    coordinator = OneShardCoordinator()
    coordinator.init()
    shard = coordinator.runtime.loaded()[0]
    shard.transactions["pay"] = TransactionMetadata(producer_id=7, epoch=LAST_EPOCH, timeout_ms=1000)
    me = ProducerIdAndEpoch(7, LAST_EPOCH)
    assert coordinator.add(me, version=TV2) is ErrorCode.NONE
    assert coordinator.end(me, version=TV2, fresh=NO_ID) is RetryWith.FRESH_ID
    following = coordinator.end(me, version=TV2, fresh=99)
    assert following == ProducerIdAndEpoch(99, 0)
    coordinator.write_markers()
    assert coordinator.end(me, version=TV2, fresh=NO_ID) == following
    assert coordinator.add(following) is ErrorCode.NONE


def test_a_repeated_init_returns_the_same_epoch() -> None:
    coordinator = OneShardCoordinator()
    me = coordinator.init()
    following = coordinator.init(me)
    assert following == ProducerIdAndEpoch(1001, 1)
    assert coordinator.init(me) == following


def test_a_second_producer_fences_the_first() -> None:
    coordinator = OneShardCoordinator()
    first = coordinator.init()
    coordinator.add(first)
    assert coordinator.init() is ErrorCode.CONCURRENT_TRANSACTIONS
    assert [each.commit for each in coordinator.write_markers()] == [False]
    second = coordinator.init()
    assert second.epoch == 2
    assert coordinator.add(first) is ErrorCode.PRODUCER_FENCED
    assert coordinator.end(first) is ErrorCode.PRODUCER_FENCED


def test_a_timed_out_transaction_is_aborted_and_its_producer_fenced() -> None:
    coordinator = OneShardCoordinator()
    me = coordinator.init()
    coordinator.add(me)
    coordinator.wait(999)
    assert coordinator.due == []
    coordinator.wait(1)
    assert coordinator.write_markers() == [
        PreparedTransaction(transactional_id="pay", producer_id=1001, epoch=1, commit=False, partitions=P0, version=TV2)
    ]
    assert coordinator.end(me) is ErrorCode.PRODUCER_FENCED


def test_time_runs_out_across_a_restart() -> None:
    coordinator = OneShardCoordinator()
    coordinator.add(coordinator.init())
    coordinator.wait(600)
    coordinator.crash()
    coordinator.wait(399)
    assert coordinator.due == []
    coordinator.wait(1)
    assert len(coordinator.write_markers()) == 1


def test_time_runs_out_on_a_broker_whose_clock_is_behind() -> None:
    coordinator = OneShardCoordinator()
    coordinator.clock._wall_ms += 3_600_000
    coordinator.add(coordinator.init())
    coordinator.clock._wall_ms -= 3_600_000
    coordinator.crash()
    coordinator.wait(1000)
    assert len(coordinator.write_markers()) == 1


def test_an_id_that_nobody_uses_is_forgotten() -> None:
    coordinator = OneShardCoordinator()
    coordinator.init()
    coordinator.wait(WEEK - 1)
    assert coordinator.known().epoch == 0
    coordinator.wait(3_600_001)
    found = coordinator.ask(lambda shard, waiter, _now: shard.describe("pay", waiter)).value
    assert found is ErrorCode.TRANSACTIONAL_ID_NOT_FOUND


def test_markers_wait_for_the_commit_of_the_decision() -> None:
    coordinator = OneShardCoordinator(commits_by_itself=False)
    coordinator.init()
    coordinator.log.commit()
    me = ProducerIdAndEpoch(1001, 0)
    coordinator.add(me)
    coordinator.log.commit()
    coordinator.end(me)
    assert coordinator.due == []
    coordinator.log.lose()
    coordinator.wait(1)
    assert coordinator.due == []
    assert coordinator.known().state is TransactionState.ONGOING
    coordinator.end(me)
    coordinator.log.commit()
    assert len(coordinator.due) == 1


def test_verify_accepts_only_the_partitions_of_the_listed_transaction() -> None:
    coordinator = OneShardCoordinator()
    me = coordinator.init()
    coordinator.add(me)
    verdict = coordinator.ask(lambda shard, waiter, _now: shard.verify("pay", me, P0 | P1, waiter)).value
    assert verdict == {("orders", 0): ErrorCode.NONE, ("orders", 1): ErrorCode.TRANSACTION_ABORTABLE}
    listed = coordinator.ask(lambda shard, waiter, _now: shard.list_all(waiter)).value
    assert listed is not None
    assert list(listed) == ["pay"]


@pytest.mark.parametrize("seed", seed_range("marker_seeds", test=20, prove=2000))
def test_markers_match_the_decision_under_random_faults(seed: int) -> None:
    """Requests doubled and late, crashes, lost appends, markers twice: what was decided is what is written."""
    dice = Random(seed)
    coordinator = OneShardCoordinator(commits_by_itself=False)
    callers = [NOBODY]
    told: dict[tuple[int, int], bool] = {}  # producer and epoch of markers of TV2, which are unique, to their outcome
    for _ in range(60):
        action = dice.randrange(9)
        caller = dice.choice(callers[-3:])
        version = TV2
        if action <= 1:
            answer = coordinator.init(caller)
        elif action <= 3:
            answer = coordinator.add(caller, dice.choice((P0, P1)), version)
        elif action <= 5:
            answer = coordinator.end(caller, commit=dice.random() < 0.6, version=version)
        else:
            answer = None
        if action == 6:
            coordinator.crash()
        elif action == 7:
            coordinator.log.lose()
            coordinator.wait(1)
        elif action == 8:
            coordinator.wait(dice.choice((10, 1100)))
        if dice.random() < 0.7:
            coordinator.log.commit()
        if isinstance(answer, ProducerIdAndEpoch):
            callers.append(answer)
        for each in coordinator.due:
            assert told.setdefault((each.producer_id, each.epoch), each.commit) == each.commit
            assert each.partitions or not each.commit
        if dice.random() < 0.5 and coordinator.runtime.state(0) is ErrorCode.NONE:
            coordinator.write_markers()
        for known in coordinator.runtime.loaded():
            callers += [ProducerIdAndEpoch(each.producer_id, each.epoch) for each in known.transactions.values()]
    coordinator.log.commit()
    coordinator.crash()
    coordinator.write_markers()
    coordinator.log.commit()
    assert all(
        each.state not in (TransactionState.PREPARE_COMMIT, TransactionState.PREPARE_ABORT)
        for shard in coordinator.runtime.loaded()
        for each in shard.transactions.values()
    )


def test_markers_of_an_earlier_end_do_not_complete_the_next() -> None:
    coordinator = OneShardCoordinator()
    me = coordinator.init()
    coordinator.add(me, version=TV2)
    following = coordinator.end(me, version=TV2)
    (earlier,) = coordinator.write_markers()
    coordinator.add(following, version=TV2)
    coordinator.end(following, version=TV2)
    assert coordinator.runtime.run(0, partial(_completed, earlier)) is ErrorCode.NONE
    assert coordinator.known().state is TransactionState.PREPARE_COMMIT


def test_partitions_have_a_limit() -> None:
    coordinator = OneShardCoordinator()
    me = coordinator.init()
    assert coordinator.add(me) is ErrorCode.NONE
    many = frozenset((f"{index:0240}", 0) for index in range(4500))  # a record of 1.1 MB
    assert coordinator.add(me, many) is ErrorCode.UNKNOWN_SERVER_ERROR
    assert coordinator.known().partitions == P0
    assert coordinator.end(me) == me


def test_many_ids_expire_a_few_at_a_time() -> None:
    coordinator = OneShardCoordinator()
    shard = coordinator.runtime.loaded()[0]
    idle = TransactionMetadata(producer_id=1, epoch=0, update_ms=0)
    shard.transactions.update((str(number), idle) for number in range(IDS_CHECKED_AT_ONCE * 2 + 1))
    before = len(coordinator.log.stored)
    coordinator.wait(WEEK + 3_600_000)
    assert len(shard.transactions) == IDS_CHECKED_AT_ONCE + 1, "others have their turn between two steps"
    coordinator.wait(CHECK_PAUSE_MS)
    coordinator.wait(CHECK_PAUSE_MS)
    assert shard.transactions == {}
    assert len(coordinator.log.stored) - before == 3


def test_the_end_of_a_transaction_that_fills_its_record_is_stored(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its record also has the next producer id."""
    coordinator = OneShardCoordinator()
    coordinator.init()
    (shard,) = coordinator.runtime.loaded()
    shard.transactions["pay"] = TransactionMetadata(producer_id=7, epoch=LAST_EPOCH, timeout_ms=1000)
    me = ProducerIdAndEpoch(7, LAST_EPOCH)
    assert coordinator.add(me, version=TV2) is ErrorCode.NONE
    longest = len(record("pay", shard.transactions["pay"]).value or b"")
    monkeypatch.setattr("moldau.core.coordinators.transaction.shard.RECORD_BYTES_MAX", longest)
    assert coordinator.end(me, version=TV2, fresh=8) == ProducerIdAndEpoch(8, 0)
    assert len(coordinator.write_markers()) == 1
