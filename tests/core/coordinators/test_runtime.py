"""Shards on their logs: load, answer at commit, fail and load again. With a shard that only counts."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from moldau.core.base.errors import ErrorCode, StorageError
from moldau.core.base.pending import Pending
from moldau.core.coordinators import batches
from moldau.core.coordinators.runtime import (
    APPEND_ERRORS,
    LOAD_RETRY_MS,
    LOAD_SLICE_BYTES,
    READ_WAIT_MS,
    CoordinatorRuntime,
)
from moldau.core.coordinators.shard import ClockReading, CoordinatorRecord, CoordinatorResult
from tests.support.coordinators.memory_shard_log import MemoryShardLog
from tests.support.manual_clock import ManualClock

NONE = ErrorCode.NONE
LOADING = ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
NOT_HERE = ErrorCode.NOT_COORDINATOR
TIMEOUT_MS = 5000


class Counter:
    """Adds up the values it replays. Its timer, if set, adds 100."""

    def __init__(self) -> None:
        self.total = 0
        self.deadline_ms: int | None = None
        self.waiters: list[Pending[Any]] = []

    def add(self, amount: int, waiter: Pending[Any]) -> CoordinatorResult:
        out = CoordinatorResult([CoordinatorRecord(b"add", str(amount).encode())])
        out.reply(waiter, self.total + amount)
        return out

    def read(self, waiter: Pending[Any], *, after_commit: bool = True) -> CoordinatorResult:
        out = CoordinatorResult(after_commit=after_commit)
        out.reply(waiter, self.total)
        return out

    def take(self, batch: bytes, waiter: Pending[Any]) -> CoordinatorResult:
        out = CoordinatorResult(batch=batch)
        out.reply(waiter, "taken")
        return out

    def park(self, waiter: Pending[Any]) -> CoordinatorResult:
        self.waiters.append(waiter)
        return CoordinatorResult()

    def load(self, batch: bytes) -> int:
        pairs = batches.read(batch).pairs
        for key, value in pairs:
            self.replay(CoordinatorRecord(key, value))
        return len(pairs)

    def replay(self, record: CoordinatorRecord) -> None:
        self.total += int(record.value or b"0")

    def loaded(self, now: ClockReading) -> CoordinatorResult:
        return CoordinatorResult()

    def next_deadline_ms(self) -> int | None:
        return self.deadline_ms

    def expire(self, now: ClockReading) -> CoordinatorResult | None:
        if self.deadline_ms is None or self.deadline_ms > now.monotonic_ms:
            return None
        self.deadline_ms = None
        return self.add(100, Pending())

    def unload(self) -> list[Pending[Any]]:
        return self.waiters


class Bench:
    """A runtime with one counter on a log, and turns of a loop that a test lets pass."""

    def __init__(self, *, commits_by_itself: bool = True) -> None:
        self.clock = ManualClock()
        self.turns: list[Callable[[], None]] = []
        self.log = MemoryShardLog(commits_by_itself=commits_by_itself)
        self.runtime = CoordinatorRuntime("counter", Counter, self.clock, self.turns.append, TIMEOUT_MS)

    def lead(self) -> None:
        self.runtime.lead(0, self.log)

    def add(self, amount: int) -> Pending[Any]:
        waiter: Pending[Any] = Pending()
        assert self.runtime.run(0, lambda shard, _now: shard.add(amount, waiter)) is NONE
        return waiter

    def read(self, *, after_commit: bool = True) -> Pending[Any]:
        waiter: Pending[Any] = Pending()
        assert self.runtime.run(0, lambda shard, _now: shard.read(waiter, after_commit=after_commit)) is NONE
        return waiter

    def park(self) -> Pending[Any]:
        waiter: Pending[Any] = Pending()
        assert self.runtime.run(0, lambda shard, _now: shard.park(waiter)) is NONE
        return waiter

    def turn(self) -> None:
        """One turn of the loop."""
        turns = self.turns[:]
        self.turns[:] = []
        for call in turns:
            call()

    def wait(self, ms: int) -> None:
        self.turn()
        self.clock.advance(ms)
        self.runtime.tick(self.clock.monotonic_ms())


def test_a_partition_that_is_not_led_responds_not_coordinator() -> None:
    bench = Bench()
    assert bench.runtime.run(0, lambda shard, _now: CoordinatorResult()) is NOT_HERE
    bench.lead()
    assert (bench.runtime.state(0), bench.runtime.indexes()) == (NONE, [0])
    parked = bench.park()
    bench.runtime.lose(0)
    assert (parked.value, bench.runtime.state(0)) == (NOT_HERE, NOT_HERE)


def test_answers_wait_for_the_commit_and_the_next_request_does_not() -> None:
    bench = Bench(commits_by_itself=False)
    bench.lead()
    first, second = bench.add(1), bench.add(2)
    now = bench.read(after_commit=False)
    later = bench.read()
    assert now.value == 3
    assert [waiter.done for waiter in (first, second, later)] == [False, False, False]
    bench.log.commit(1)
    assert (first.value, second.done, later.done) == (1, False, False)
    bench.log.commit()
    assert (second.value, later.value) == (3, 3)
    assert bench.read().value == 3


def test_a_restart_brings_back_what_was_committed() -> None:
    bench = Bench()
    bench.lead()
    for amount in range(5):
        bench.add(amount)
    bench.lead()
    assert bench.read().value == 10


def test_a_long_log_is_loaded_in_turns_of_the_loop() -> None:
    bench = Bench()
    record = CoordinatorRecord(b"x" * LOAD_SLICE_BYTES, b"1")
    for _ in range(3):
        bench.log.append(batches.build([record], 1))
    bench.lead()
    bench.runtime.run_everywhere(lambda shard, _now: shard.add(10, Pending()))
    for _ in range(3):
        assert bench.runtime.state(0) is LOADING
        bench.turns.pop()()
    assert (bench.runtime.state(0), bench.turns) == (NONE, [])
    assert bench.read().value == 13  # what was to be decided everywhere was, once it could be


def test_loading_stops_for_others_when_it_takes_long(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = Bench()
    for _ in range(3):
        bench.log.append(batches.build([CoordinatorRecord(b"key", b"1")], 1))
    load = Counter.load

    def slowly(shard: Counter, batch: bytes) -> int:
        bench.clock.advance(3)
        return load(shard, batch)

    monkeypatch.setattr(Counter, "load", slowly)
    bench.lead()
    assert bench.runtime.state(0) is LOADING
    bench.turns.pop()()
    assert bench.runtime.state(0) is NONE
    assert bench.read().value == 3


def test_partitions_that_are_taken_over_together_share_the_time_of_a_turn() -> None:
    """A broker that fails may have coordinated fifty: each in its turn would be in time, all in one not."""
    bench = Bench()
    record = CoordinatorRecord(b"x" * (LOAD_SLICE_BYTES // 4), b"1")
    for index in range(12):
        log = MemoryShardLog()
        log.append(batches.build([record], 1))
        bench.runtime.lead(index, log)
    loaded = [len(bench.runtime.loaded())]
    while bench.turns:
        bench.turn()
        loaded.append(len(bench.runtime.loaded()))
    assert loaded == [3, 7, 11, 12]


def test_a_large_batch_is_replayed_in_several_turns() -> None:
    bench = Bench()
    bench.log.append(batches.build([CoordinatorRecord(b"x" * 1000, b"1")] * 200, 1))
    bench.lead()
    turns = 0
    while bench.turns:
        bench.turn()
        turns += 1
    assert turns == 2
    assert bench.read().value == 200


def test_long_logs_of_several_partitions_are_all_loaded() -> None:
    bench = Bench()
    other = MemoryShardLog()
    for log in (bench.log, other):
        for _ in range(3):
            log.append(batches.build([CoordinatorRecord(b"x" * LOAD_SLICE_BYTES, b"1")], 1))
    bench.lead()
    bench.runtime.lead(1, other)
    while bench.turns:
        bench.turns.pop()()
    assert [bench.runtime.state(index) for index in (0, 1)] == [NONE, NONE]


def test_loading_waits_until_all_that_is_stored_is_committed() -> None:
    bench = Bench(commits_by_itself=False)
    bench.log.append(batches.build([CoordinatorRecord(b"add", b"7")], 1))
    bench.lead()
    assert bench.runtime.state(0) is LOADING
    bench.log.commit()
    assert bench.read().value == 7


@pytest.mark.parametrize(
    "code", [ErrorCode.KAFKA_STORAGE_ERROR, ErrorCode.NOT_ENOUGH_REPLICAS, ErrorCode.INVALID_RECORD]
)
def test_a_rejected_append_reloads_the_shard(code: ErrorCode) -> None:
    bench = Bench()
    bench.lead()
    bench.add(1)
    parked = bench.park()
    bench.log.refuses = code
    assert bench.add(2).value is APPEND_ERRORS.get(code, code)
    assert parked.value is NOT_HERE
    assert bench.runtime.state(0) is LOADING
    bench.log.refuses = None
    bench.wait(0)
    assert bench.read().value == 1


def test_a_rejected_append_does_not_reload_a_shard_that_only_records_change() -> None:
    """Else each commit of an offset would throw all groups away while too few replicas are in sync."""
    bench = Bench()
    bench.lead()
    bench.add(1)
    parked = bench.park()
    refused: Pending[Any] = Pending()

    bench.log.stalled = True
    bench.log.refuses = ErrorCode.NOT_ENOUGH_REPLICAS
    bench.runtime.run(0, lambda shard, _now: _only_records(shard.add(5, refused)))
    assert (refused.value, parked.done, bench.runtime.state(0)) == (ErrorCode.COORDINATOR_NOT_AVAILABLE, False, NONE)
    bench.log.stalled = False
    bench.log.refuses = None
    assert bench.read().value == 1


def test_committed_state_is_loaded_once_for_many_rejected_writes() -> None:
    bench = Bench(commits_by_itself=False)
    bench.log.append(batches.build([CoordinatorRecord(b"key", b"5")], 1))
    bench.log.commit()
    bench.log.append(batches.build([CoordinatorRecord(b"key", b"10")], 1))
    bench.log.stalled = True
    bench.lead()
    loads: list[None] = []
    read = bench.log.batches
    bench.log.batches = lambda: (loads.append(None), read())[1]  # type: ignore[method-assign]
    for _ in range(3):
        refused: Pending[Any] = Pending()
        bench.runtime.run(0, lambda shard, _now, waiter=refused: _only_records(shard.add(1, waiter)))
        assert refused.value is ErrorCode.COORDINATOR_NOT_AVAILABLE
    assert (bench.read().value, len(loads)) == (5, 1)


def _only_records(decision: CoordinatorResult) -> CoordinatorResult:
    decision.only_records = True
    return decision


def test_a_lost_append_starts_the_shard_over() -> None:
    bench = Bench(commits_by_itself=False)
    bench.lead()
    kept = bench.add(1)
    bench.log.commit()
    lost = bench.add(2)
    read = bench.read()
    bench.log.lose()
    assert (kept.value, lost.value, read.value) == (1, NOT_HERE, NOT_HERE)
    bench.wait(0)
    again = bench.add(5)
    bench.log.commit()
    assert again.value == 6


def test_a_log_that_goes_on_failing_is_not_read_at_every_tick() -> None:
    bench = Bench()
    bench.lead()
    loads: list[None] = []
    read = bench.log.batches
    bench.log.batches = lambda: (loads.append(None), read())[1]  # type: ignore[method-assign]
    bench.log.refuses = ErrorCode.KAFKA_STORAGE_ERROR
    for _ in range(50):
        bench.runtime.run(0, lambda shard, _now: shard.add(1, Pending()))
        bench.wait(100)
    assert len(loads) <= 6
    bench.log.refuses = None
    bench.wait(LOAD_RETRY_MS)
    assert bench.add(1).value == 1


def test_waiters_that_the_log_never_notifies_fail_after_a_loss() -> None:
    bench = Bench(commits_by_itself=False)
    bench.lead()
    lost = bench.add(1)
    told = bench.add(2)
    waits = bench.log._waits[:1]
    bench.log._waits = bench.log._waits[1:]
    bench.log.lose()
    assert (lost.done, told.value) == (False, NOT_HERE)
    bench.wait(0)
    assert lost.value is NOT_HERE
    again = bench.add(9)
    bench.log._waits += waits
    bench.log.commit()
    assert (again.value, lost.value) == (9, NOT_HERE)


def test_reads_get_the_committed_state_while_the_log_is_stalled() -> None:
    bench = Bench(commits_by_itself=False)
    bench.lead()
    bench.add(5)
    bench.log.commit()
    written = bench.add(10)
    read = bench.read()
    bench.wait(READ_WAIT_MS)
    assert not read.done, "a commit may come at any moment"
    bench.log.stalled = True
    read = bench.read()
    bench.wait(READ_WAIT_MS - 1)
    assert not read.done
    bench.wait(1)
    assert read.value == 5
    parked = bench.park()
    read = bench.read()
    bench.wait(READ_WAIT_MS)
    assert read.value == 5
    assert not parked.done, "it waits in the shard itself"
    bench.log.commit()
    assert written.done
    assert bench.read().value == 15


def test_a_waiting_read_sets_its_own_deadline() -> None:
    bench = Bench(commits_by_itself=False)
    bench.lead()
    bench.add(1)
    bench.clock.advance(70)
    bench.read()
    assert bench.runtime.next_deadline_ms() == 70 + READ_WAIT_MS


def test_a_partition_that_is_taken_over_below_min_insync_replicas_can_be_read() -> None:
    bench = Bench(commits_by_itself=False)
    bench.log.append(batches.build([CoordinatorRecord(b"key", b"5")], 1))
    bench.log.commit()
    bench.log.append(batches.build([CoordinatorRecord(b"key", b"10")], 1))
    bench.log.stalled = True
    bench.lead()
    assert bench.runtime.state(0) is LOADING
    assert bench.read().value == 5
    assert bench.add(1).value is ErrorCode.COORDINATOR_NOT_AVAILABLE
    assert bench.park().value is ErrorCode.COORDINATOR_NOT_AVAILABLE
    assert bench.read().value == 5
    bench.log.stalled = False
    bench.log.commit()
    assert bench.read().value == 15


def test_reads_wait_while_a_long_committed_state_is_loaded_in_slices() -> None:
    bench = Bench(commits_by_itself=False)
    for _ in range(2):
        bench.log.append(batches.build([CoordinatorRecord(b"x" * LOAD_SLICE_BYTES, b"1")], 1))
    bench.log.commit()
    bench.log.append(batches.build([CoordinatorRecord(b"key", b"10")], 1))
    bench.log.stalled = True
    bench.lead()
    reads = [bench.read(), bench.read()]
    for _ in range(2):
        assert not any(read.done for read in reads)
        bench.turn()
    assert [read.value for read in reads] == [2, 2]


def test_timers_wait_while_the_log_takes_nothing() -> None:
    """Else the shard would be loaded again at every tick, for as long as too few replicas are in sync."""
    bench = Bench()
    bench.lead()
    parked = bench.park()
    shard = bench.runtime.look(0)
    assert shard is not None
    shard.deadline_ms = 10
    bench.log.stalled = True
    bench.log.refuses = ErrorCode.NOT_ENOUGH_REPLICAS
    bench.wait(20)
    assert (bench.runtime.state(0), parked.done, bench.runtime.next_deadline_ms()) == (NONE, False, None)
    bench.log.stalled = False
    bench.log.refuses = None
    assert bench.runtime.next_deadline_ms() == 10
    bench.wait(0)
    assert bench.read().value == 100


def test_a_write_that_is_not_committed_in_time_gets_an_error() -> None:
    bench = Bench(commits_by_itself=False)
    bench.lead()
    waiting = bench.add(1)
    assert bench.runtime.next_deadline_ms() == TIMEOUT_MS
    bench.wait(TIMEOUT_MS - 1)
    assert not waiting.done
    bench.wait(1)
    assert waiting.value is ErrorCode.COORDINATOR_NOT_AVAILABLE
    bench.log.commit()
    assert (waiting.value, bench.read().value) == (ErrorCode.COORDINATOR_NOT_AVAILABLE, 1)


def test_a_log_that_cannot_be_read_is_tried_again() -> None:
    bench = Bench()
    bench.log.append(batches.build([CoordinatorRecord(b"add", b"7")], 1))
    read = bench.log.batches

    def fail() -> Iterator[bytes]:
        raise StorageError("no")

    bench.log.batches = fail  # type: ignore[method-assign]
    bench.lead()
    assert bench.runtime.state(0) is NOT_HERE
    assert bench.runtime.next_deadline_ms() == LOAD_RETRY_MS
    bench.wait(LOAD_RETRY_MS - 1)
    bench.log.batches = read  # type: ignore[method-assign]
    assert bench.runtime.state(0) is NOT_HERE
    bench.wait(1)
    assert bench.read().value == 7


def test_a_log_that_fails_before_it_is_loaded_is_tried_again() -> None:
    bench = Bench(commits_by_itself=False)
    bench.log.append(batches.build([CoordinatorRecord(b"add", b"7")], 1))
    bench.lead()
    bench.log.lose()
    assert bench.runtime.state(0) is NOT_HERE
    bench.wait(LOAD_RETRY_MS)
    assert bench.read().value == 0


def test_a_shard_timer_fires_at_its_deadline() -> None:
    bench = Bench()
    bench.lead()

    def arm(shard: Counter, now: ClockReading) -> CoordinatorResult:
        shard.deadline_ms = now.monotonic_ms + 50
        return CoordinatorResult()

    bench.runtime.run(0, arm)
    assert bench.runtime.next_deadline_ms() == 50
    bench.wait(49)
    assert bench.read().value == 0
    bench.wait(1)
    assert bench.read().value == 100
    assert bench.runtime.next_deadline_ms() is None


def test_a_partition_that_is_led_again_starts_with_a_new_shard() -> None:
    bench = Bench(commits_by_itself=False)
    bench.lead()
    waiting = bench.add(1)
    bench.runtime.lose(0)
    bench.log.lose(ErrorCode.NOT_LEADER_OR_FOLLOWER)
    assert waiting.value is NOT_HERE
    bench.log = MemoryShardLog()
    bench.lead()
    assert bench.add(5).value == 5


def test_a_prebuilt_batch_is_replayed_as_on_load() -> None:
    log = MemoryShardLog()
    runtime = CoordinatorRuntime("counter", Counter, ManualClock(), lambda call: call(), TIMEOUT_MS)
    runtime.lead(0, log)
    batch = batches.build([CoordinatorRecord(b"add", b"5")], 0)
    assert runtime.ask(0, lambda shard, waiter, _now: shard.take(batch, waiter)) == "taken"
    shard = runtime.look(0)
    assert shard is not None
    assert shard.total == 5
    log.refuses = ErrorCode.INVALID_PRODUCER_EPOCH
    refused = runtime.ask(0, lambda shard, waiter, _now: shard.take(batch, waiter))
    assert refused is ErrorCode.INVALID_PRODUCER_EPOCH
    assert runtime.look(0) is shard, "nothing was lost"
    assert runtime.ask(7, lambda shard, waiter, _now: shard.take(batch, waiter)) is NOT_HERE
    assert runtime.look(7) is None


def test_a_follow_up_action_runs_after_the_commit_and_is_dropped_on_a_loss() -> None:
    bench = Bench(commits_by_itself=False)
    bench.lead()
    happened: list[int] = []

    def add(amount: int, waiter: Pending[Any]) -> None:
        def decide(shard: Counter, _now: ClockReading) -> CoordinatorResult:
            out = shard.add(amount, waiter)
            out.then.append(lambda: happened.append(amount))
            return out

        assert bench.runtime.run(0, decide) is NONE

    late: Pending[Any] = Pending()
    add(1, late)
    bench.wait(TIMEOUT_MS)
    assert (late.value, happened) == (ErrorCode.COORDINATOR_NOT_AVAILABLE, [])
    bench.log.commit()
    assert happened == [1]
    add(2, Pending())
    bench.log.lose()
    bench.wait(0)
    bench.log.commit()
    assert happened == [1]
