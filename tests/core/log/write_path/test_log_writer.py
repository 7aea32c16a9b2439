"""When and where gathers are written; failed writes; stalled disks."""

from __future__ import annotations

import errno
import random

import pytest

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.options import MIB
from moldau.core.log.config import PAGE_CACHE, DirectoryConfig, LogConfig
from moldau.core.log.partition_log import PartitionLog
from moldau.core.protocol.batch import RecordBatch
from tests.support.log.log_batches import make_batch
from tests.support.log.log_rig import Heard, LogRig, append, stored
from tests.support.scale import seed_range, slow_after_first

LAZY = LogConfig(durability=PAGE_CACHE)
FULL = OSError(errno.ENOSPC, "full")


def big(log: PartitionLog, size: int) -> int:
    return append(log, [b"x" * size])


def test_appends_of_one_turn_share_a_write_per_partition() -> None:
    rig = LogRig()
    logs = [rig.log("orders", n, LAZY) for n in range(3)]
    for log in logs:
        for _ in range(5):
            append(log, [b"v"])
    rig.turn()
    assert rig.files.calls["writev"] == 3
    assert rig.directory.writer.writes == 3
    assert all(log.written_offset == 5 for log in logs)
    assert rig.directory.writer.uncheckpointed.written == 15 * len(make_batch([b"v"]))


def test_a_small_write_does_not_follow_a_large_one_to_the_thread() -> None:
    rig = LogRig(DirectoryConfig(inline_write_bytes=1000))
    logs = [rig.log("orders", index, LAZY) for index in range(3)]
    for log in logs:
        append(log, [b"makes the file"])
    rig.settle()
    rig.eager = False
    for log, size in zip(logs, (2000, 600, 600), strict=True):
        big(log, size)
    rig.turn()
    assert [log.written_offset for log in logs] == [1, 2, 1]


def test_records_that_come_at_once_are_written_at_once() -> None:
    rig = LogRig()
    log = rig.log("orders", 0, LAZY)
    other = rig.log("orders", 1, LAZY)
    for each in (log, other):
        append(each, [b"makes the file"])
    rig.settle()
    writer = rig.directory.writer
    writer.write_at_once(lambda: append(log, [b"v"]))
    assert log.written_offset == 2
    append(other, [b"v"])
    writer.write_at_once(lambda: append(log, [b"v"]))  # that turn has its write already
    assert (log.written_offset, log.end_offset, other.written_offset) == (2, 3, 1)
    rig.turn()
    with pytest.raises(ZeroDivisionError):
        writer.write_at_once(lambda: 1 // 0)
    append(log, [b"v"])
    rig.turn()
    assert (log.written_offset, other.written_offset) == (4, 2)


@pytest.mark.slow
@pytest.mark.parametrize("seed", slow_after_first(seed_range("write_seeds", test=1, prove=300)))
def test_the_newest_records_are_those_in_the_file(seed: int) -> None:
    dice = random.Random(seed)
    rig = LogRig()
    logs = [rig.log("orders", n, LAZY) for n in range(2)]
    known = 0
    for _ in range(200):
        log = dice.choice(logs)
        step = dice.random()
        if step < 0.7:
            append(log, [bytes([dice.randrange(256)] * dice.choice((1, 50, 70_000, 300_000)))])
        elif step < 0.8 and log.writes.in_flight is None and not log.buffered_bytes:
            log.truncate_to(dice.randint(log.start_offset, log.end_offset))
        elif step < 0.85:
            log.advance_start_offset(dice.randint(log.start_offset, log.written_offset))
        if dice.random() < 0.7:
            rig.turn()
        for each in logs:
            for offset in range(max(0, each.written_offset - 3), each.written_offset + 1):
                newest = each.last_write_from(offset)
                if newest is not None:
                    known += 1
                    assert b"".join(newest) == b"".join(each.batches(offset, each.written_offset))
    assert known > 20


def test_listeners_hear_of_writes_and_syncs() -> None:
    rig = LogRig()
    heard = Heard(rig.log())
    append(heard.log, [b"v"])
    append(heard.log, [b"v"])
    rig.turn()
    assert heard.calls == [("written", 2)]
    rig.settle()
    assert heard.calls == [("written", 2), ("synced", 2)]


def test_a_large_write_goes_to_the_worker_and_keeps_the_order() -> None:
    rig = LogRig()
    log = rig.log(config=LogConfig(max_message_bytes=MIB))
    append(log, [b"first"])
    rig.turn()
    assert log.written_offset == 1
    rig.eager = False
    big(log, 300_000)
    rig.turn()
    assert (log.written_offset, log.end_offset) == (1, 2)
    append(log, [b"behind"])  # small, but it has to wait for its turn
    rig.turn()
    rig.turn()
    assert (log.written_offset, log.end_offset) == (1, 3)
    assert len(rig.write.waiting) == 1
    rig.write.run(1)
    assert log.written_offset == 2
    rig.turn()
    assert log.written_offset == 3
    rig.settle()
    assert [len(batch) > 1000 for batch in stored(log)] == [False, True, False]


def test_a_large_write_does_not_delay_small_writes_of_other_logs() -> None:
    rig = LogRig()
    small = rig.log("small", config=LAZY)
    large = rig.log("large", config=LAZY)
    append(small, [b"v"])
    append(large, [b"v"])
    rig.settle()
    rig.eager = False
    append(small, [b"v"])
    big(large, 300_000)
    rig.turn()
    assert (small.written_offset, large.written_offset) == (2, 1)


def test_files_are_made_by_the_worker() -> None:
    rig = LogRig()
    rig.eager = False
    log = rig.log(config=LogConfig(segment_bytes=300, durability=PAGE_CACHE))
    append(log, [b"makes a directory"])
    rig.turn()
    assert log.written_offset == 0
    rig.write.run()
    append(log, [b"is written on the loop"])
    rig.turn()
    assert log.written_offset == 2
    append(log, [b"x" * 100])
    rig.turn()
    assert (log.written_offset, len(log.segments)) == (2, 2)
    rig.write.run()
    append(log, [b"on the loop again"])
    rig.turn()
    assert log.written_offset == 4


def test_while_a_sync_is_slow_the_loop_does_not_write() -> None:
    rig = LogRig()
    log = rig.log()
    append(log, [b"v"])
    rig.turn()
    rig.eager = False
    append(log, [b"v"])
    rig.clock.advance(50)
    rig.turn()
    assert log.written_offset == 2
    append(log, [b"v"])
    rig.clock.advance(1)
    rig.turn()
    assert log.written_offset == 2
    assert len(rig.write.waiting) == 1
    rig.write.run()
    assert log.written_offset == 3
    assert log.synced_offset == 0


@pytest.mark.parametrize("where", ["loop", "worker"])
@pytest.mark.parametrize("number", [errno.EIO, errno.EROFS, errno.ENOENT])
def test_a_write_that_fails_for_good_takes_the_directory_offline(where: str, number: int) -> None:
    rig = LogRig()
    log = rig.log("orders", config=LAZY)
    other = rig.log("bills")
    append(log, [b"answered"])
    append(other, [b"answered"])
    rig.settle()
    heard = Heard(log)
    others = Heard(other)
    append(log, [b"lost"]) if where == "loop" else big(log, 300_000)
    rig.files.fail("writev", OSError(number, "gone"))
    rig.turn()
    assert (rig.directory.offline, "gone" in rig.directory.problem) == (True, True)
    assert [call[0] for call in heard.calls] == [call[0] for call in others.calls] == ["KAFKA_STORAGE_ERROR"]
    assert log.append(make_batch(), 0) == other.append(make_batch(), 0) == Refusal(ErrorCode.KAFKA_STORAGE_ERROR)
    rig.files.heal()
    rig.kill()
    assert len(stored(rig.log("orders"))) == 1


def test_a_failed_write_fails_its_own_batches_only() -> None:
    rig = LogRig()
    log = rig.log("orders")
    other = rig.log("bills")
    heard = Heard(log)
    untouched = Heard(other)
    append(log, [b"answered"])
    rig.turn()
    append(log, [b"lost"])
    append(other, [b"kept"])
    rig.files.fail("writev", FULL)
    rig.turn()
    assert heard.calls == [("written", 1), ("KAFKA_STORAGE_ERROR", 1)]
    assert untouched.calls == [("written", 1)]
    assert rig.directory.writer.write_failures == 1
    assert not rig.directory.offline
    rig.settle()
    assert heard.calls[-1] == ("synced", 1)
    assert len(stored(log)) == 1
    append(log, [b"space again"])
    rig.settle()
    assert log.synced_offset == 2


def test_appends_queued_behind_a_failed_write_fail_too() -> None:
    rig = LogRig()
    rig.eager = False
    log = rig.log(config=LogConfig(max_message_bytes=MIB))
    heard = Heard(log)
    big(log, 300_000)
    rig.turn()
    append(log, [b"behind"])
    rig.turn()
    rig.files.fail("writev", FULL)
    rig.write.run()
    assert heard.calls == [("KAFKA_STORAGE_ERROR", 0)]
    assert (log.end_offset, log.buffered_bytes) == (0, 0)
    rig.settle()
    assert append(log, [b"again"]) == 0
    rig.settle()
    assert log.synced_offset == 1


@pytest.mark.parametrize("on_worker", [False, True])
def test_a_file_that_cannot_be_cut_back_takes_the_directory_offline(on_worker: bool) -> None:
    rig = LogRig()
    log = rig.log(config=LogConfig(max_message_bytes=MIB))
    heard = Heard(log)
    other = Heard(rig.log("bills"))
    big(log, 300_000 if on_worker else 10)
    rig.files.fail("writev", FULL)
    rig.files.fail("truncate", OSError(errno.EIO, "broken"))
    rig.settle()
    assert rig.directory.offline
    assert [call[0] for call in heard.calls + other.calls] == ["KAFKA_STORAGE_ERROR"] * 2
    assert log.append(make_batch(), 0) == Refusal(ErrorCode.KAFKA_STORAGE_ERROR)


def test_appends_are_rejected_while_the_disk_is_stalled() -> None:
    rig = LogRig(DirectoryConfig(pending_bytes_max=2 * MIB))
    rig.eager = False
    log = rig.log(config=LogConfig(max_message_bytes=MIB))
    other = rig.log("bills")
    outcomes = []
    for _ in range(10):
        outcomes.append(log.append(make_batch([b"x" * 300_000]), 0))
        rig.turn()
    taken = [outcome for outcome in outcomes if isinstance(outcome, int)]
    assert 6 <= len(taken) <= 8
    stalled = other.append(make_batch(), 0)
    assert isinstance(stalled, Refusal)
    assert stalled.code == ErrorCode.REQUEST_TIMED_OUT
    rig.settle()
    assert other.append(make_batch(), 0) == 0
    assert log.written_offset == len(taken)


def test_backpressure_starts_before_appends_are_rejected() -> None:
    rig = LogRig(DirectoryConfig(pending_bytes_max=4 * MIB))
    rig.eager = False
    writer = rig.directory.writer
    told = list[bool]()
    writer.on_backpressure = lambda: told.append(writer.backpressure)
    log = rig.log(config=LogConfig(max_message_bytes=MIB))
    for count in range(1, 5):
        big(log, 300_000)
        rig.turn()
        assert writer.backpressure == (count == 4)
    assert isinstance(log.append(make_batch(), 0), int)
    rig.settle()
    assert told == [True, False]


def test_many_small_batches_behind_a_stalled_write_are_bounded_too() -> None:
    rig = LogRig(DirectoryConfig(pending_bytes_max=MIB, inline_write_bytes=0))
    rig.eager = False
    log = rig.log()
    append(log, [b"v"])
    rig.turn()
    taken = 0
    for _ in range(30):
        for _ in range(10):
            taken += isinstance(log.append(make_batch([b"x" * 10_000]), 0), int)
        rig.turn()
    assert MIB < taken * 10_000 < MIB + 200_000
    rig.settle()
    assert log.written_offset == taken + 1


def test_a_saturated_disk_slows_writes_down() -> None:
    rig = LogRig(DirectoryConfig(unsynced_bytes_max=MIB))
    log = rig.log(config=LogConfig(max_message_bytes=MIB))
    for _ in range(10):
        big(log, 200_000)
        rig.turn()
    written = log.written_offset
    assert 5 <= written <= 7
    assert log.writes.held
    rig.sync.run(1)
    assert not log.writes.held
    rig.turn()
    rig.write.run()
    assert log.written_offset == 10
    rig.settle()
    assert log.synced_offset == 10


def test_writes_wait_for_a_checkpoint_before_a_crash_would_cost_too_much() -> None:
    rig = LogRig(DirectoryConfig(checkpoint_bytes=100_000, scan_bytes_max=MIB), LAZY)
    log = rig.log()
    for _ in range(20):
        big(log, 100_000)
        rig.turn()
        rig.write.run()
    assert 8 <= log.written_offset <= 10
    assert log.writes.held
    rig.settle()
    assert log.written_offset == 20
    assert not log.writes.held


def test_writes_proceed_after_a_recovery_that_exceeded_the_scan_limit() -> None:
    """As after a power loss: nothing but the writes that wait asks for the checkpoint that they wait for."""
    rig = LogRig(defaults=LAZY)
    log = rig.log()
    big(log, 900_000)
    rig.settle()
    big(log, 900_000)
    rig.settle()
    rig.disk.kill()
    rig.config = DirectoryConfig(scan_bytes_max=MIB)
    rig.open()
    assert rig.directory.recovered.scanned > MIB
    log = rig.log()
    append(log, [b"v"])
    rig.settle()
    assert log.written_offset == 3


def test_page_cache_logs_are_not_slowed_down_by_others_syncs() -> None:
    rig = LogRig(DirectoryConfig(unsynced_bytes_max=MIB))
    durable = rig.log("durable", config=LogConfig(max_message_bytes=2 * MIB))
    lazy = rig.log("lazy", config=LAZY)
    big(durable, MIB)
    rig.turn()
    rig.write.run()
    big(durable, 1000)
    append(lazy, [b"v"])
    rig.turn()
    assert (durable.written_offset, lazy.written_offset) == (1, 1)


def test_an_offline_writer_drops_what_it_gets() -> None:
    rig = LogRig()
    log = rig.log()
    append(log, [b"v"])
    rig.directory.fail("the disk is gone")
    rig.settle()
    assert log.written_offset == 0
    assert rig.directory.writer.idle


def test_a_log_deleted_during_a_write_leaves_no_file_or_handle() -> None:
    rig = LogRig()
    rig.eager = False
    log = rig.log(config=LogConfig(max_message_bytes=MIB, file_delete_delay_ms=0))
    big(log, 300_000)
    rig.turn()
    rig.directory.delete_log("orders", 0)
    rig.settle()
    checkpoints = ["log-start-offset-checkpoint", "replication-offset-checkpoint"]
    assert rig.disk.list("/data") == [".lock", *checkpoints]
    assert not any(b"orders" in rig.disk.read_file(f"/data/{name}") for name in checkpoints)
    assert [path for path in rig.disk.open_handles() if "orders" in path] == []


def test_a_first_write_does_not_get_into_the_next_log_of_that_name() -> None:
    rig = LogRig()
    rig.eager = False
    append(rig.log(), [b"old"] * 3)
    rig.turn()
    rig.directory.delete_log("orders", 0)
    log = rig.log()
    append(log, [b"new"])
    rig.settle()
    assert not rig.directory.offline
    assert [RecordBatch(batch).count for batch in stored(log)] == [1]
    rig.kill()
    assert rig.log().end_offset == 1


def test_a_disk_that_fails_a_deleted_log_is_noticed() -> None:
    rig = LogRig()
    rig.eager = False
    log = rig.log(config=LogConfig(max_message_bytes=MIB))
    append(log, [b"v"])
    rig.settle()
    big(log, 300_000)
    rig.turn()
    rig.directory.delete_log("orders", 0)
    rig.files.fail("writev", OSError(errno.EIO, "broken"))
    rig.settle()
    assert "broken" in rig.directory.problem


def test_a_log_that_is_marked_twice_in_one_turn_is_written_once() -> None:
    rig = LogRig()
    log = rig.log()
    append(log, [b"v"])
    rig.directory.writer.mark_dirty(log)
    rig.turn()
    assert rig.files.calls["writev"] == 1
