"""Opening, sharing out, failing and closing a log directory."""

from __future__ import annotations

import asyncio
import errno
import logging
from pathlib import Path

import pytest

from moldau.core.base.clock import SystemClock
from moldau.core.base.errors import ErrorCode, Refusal, StorageError
from moldau.core.base.executors import ThreadExecutor
from moldau.core.base.files import OsFiles
from moldau.core.base.ids import ZERO_UUID
from moldau.core.log import file_names
from moldau.core.log.config import PAGE_CACHE, DirectoryConfig, LogConfig
from moldau.core.log.log_dirs.log_directory import DirectoryExecutors, LogDirectory
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.recovery.checkpoint_files import MetaProperties, decode_offsets
from tests.support.log.log_batches import TIMESTAMP, Sender, make_batch
from tests.support.log.log_rig import ROOT, TOPIC_ID, Heard, LogRig, append, stored
from tests.support.log.meta_properties import write_meta


def test_a_second_process_is_refused() -> None:
    rig = LogRig()
    with pytest.raises(StorageError, match="in use by another process"):
        rig.open()


def test_an_unusable_directory_is_rejected_and_its_lock_released() -> None:
    rig = LogRig()
    rig.disk.kill()
    rig.files.fail("list", PermissionError(errno.EACCES, "no permission", ROOT))
    with pytest.raises(StorageError, match=r"cannot be used.*no permission"):
        rig.open()
    rig.open()  # the lock was given back


def test_meta_properties_survive_a_kill_and_an_unknown_version_is_rejected() -> None:
    rig = LogRig()
    assert rig.directory.meta is None
    meta = MetaProperties("cluster", 4, ZERO_UUID)
    write_meta(rig.directory, meta)
    assert rig.kill().meta == meta
    rig.disk.write_file(f"{ROOT}/{file_names.META_FILE}", b"version=9\n")
    rig.disk.kill()
    with pytest.raises(StorageError, match=r"meta\.properties is not usable"):
        rig.open()


def test_a_partition_has_no_directory_before_its_first_append() -> None:
    rig = LogRig()
    log = rig.log()
    rig.settle()
    assert rig.disk.list(ROOT) == [".lock"]
    append(log, [b"v"])
    rig.settle()
    assert "orders-0" in rig.disk.list(ROOT)


def test_names_that_are_no_partitions_are_left_alone(caplog: pytest.LogCaptureFixture) -> None:
    rig = LogRig()
    for name in ("orders", "lost+found", "orders-1-stray", "x" * 32 + "-delete"):
        rig.disk.make_directory(f"{ROOT}/{name}")
    with caplog.at_level(logging.WARNING):
        rig.kill()
    assert rig.directory.logs == {}
    assert caplog.text.count("ignoring") == 3
    assert len(rig.disk.list(ROOT)) == 5


def test_a_deleted_partition_goes_at_once_and_its_files_later() -> None:
    rig = LogRig()
    log = rig.log()
    append(log, [b"v"])
    rig.settle()
    piece = log.read(0, 1000, upto=1, at_least_one=True)
    assert piece is not None
    assert not isinstance(piece, Refusal)
    rig.directory.delete_log("orders", 0)
    assert rig.directory.logs == {}
    assert log.append(make_batch(), 0) == Refusal(ErrorCode.NOT_LEADER_OR_FOLLOWER)
    assert f"orders-0.{bytes(16).hex()}-delete" in rig.disk.list(ROOT)
    again = rig.log()
    append(again, [b"another life"])
    rig.settle()
    rig.directory.tick(rig.clock.monotonic_ms())
    rig.settle()
    assert f"orders-0.{bytes(16).hex()}-delete" in rig.disk.list(ROOT)
    rig.clock.advance(log.config.file_delete_delay_ms)
    rig.directory.tick(rig.clock.monotonic_ms())
    rig.settle()
    assert [name for name in rig.disk.list(ROOT) if name.startswith("orders")] == ["orders-0"]
    assert len(stored(again)) == 1
    assert len(piece.read()) == len(piece)
    piece.release()


def test_a_removal_that_a_crash_cut_short_goes_on() -> None:
    rig = LogRig()
    append(rig.log(), [b"v"])
    rig.settle()
    rig.directory.delete_log("orders", 0)
    rig.kill()
    assert rig.directory.logs == {}
    rig.settle()
    assert not [name for name in rig.disk.list(ROOT) if "orders" in name]


def test_a_log_that_never_had_a_batch_can_be_deleted() -> None:
    rig = LogRig()
    rig.log()
    rig.directory.delete_log("orders", 0)
    assert rig.directory.logs == {}


def test_an_orderly_end_leaves_the_marker_and_everything_on_the_disk() -> None:
    rig = LogRig(defaults=LogConfig(durability=PAGE_CACHE))
    for n in range(5):
        append(rig.log("orders", n), [b"v"])
    rig.log("silent")
    rig.directory.unconfirmed = False
    pending = rig.directory.shut_down(broker_epoch=9)
    assert not pending.done
    rig.settle()
    assert pending.value is True
    rig.directory.close()
    assert rig.disk.open_handles() == []
    assert rig.disk.read_file(f"{ROOT}/{file_names.CLEAN_SHUTDOWN_FILE}") == b'{"version":0,"brokerEpoch":9}'
    points = decode_offsets(rig.disk.read_file(f"{ROOT}/{file_names.RECOVERY_POINTS_FILE}"))
    assert points == {**{("orders", n): 1 for n in range(5)}, ("silent", 0): 0}
    assert decode_offsets(rig.disk.read_file(f"{ROOT}/{file_names.HIGH_WATERMARKS_FILE}"))["orders", 3] == 1
    rig.crash()
    assert rig.directory.clean
    assert sorted(rig.directory.logs) == [("orders", n) for n in range(5)]
    assert all(log.end_offset == 1 for log in rig.directory.logs.values())
    assert not rig.disk.exists(f"{ROOT}/{file_names.CLEAN_SHUTDOWN_FILE}")


def test_logs_stay_unconfirmed_from_a_crash_through_clean_shutdowns() -> None:
    rig = LogRig()
    append(rig.log(), [b"v"])
    rig.settle()
    assert rig.crash().unconfirmed
    rig.shut_down()
    marker = rig.disk.read_file(f"{ROOT}/{file_names.CLEAN_SHUTDOWN_FILE}")
    assert marker == b'{"version":0,"brokerEpoch":-1,"moldauUnconfirmed":true}'
    assert (rig.crash().clean, rig.directory.unconfirmed) == (True, True)
    rig.directory.unconfirmed = False
    rig.shut_down()
    assert not rig.crash().unconfirmed


def test_a_directory_that_is_removed_next_is_not_written_to_any_more() -> None:
    rig = LogRig(defaults=LogConfig(durability=PAGE_CACHE))
    append(rig.log(), [b"v"])
    pending = rig.directory.shut_down(broker_epoch=None)
    rig.settle()
    assert pending.value is True
    rig.directory.close()
    assert rig.disk.open_handles() == []
    assert not rig.disk.exists(f"{ROOT}/{file_names.CLEAN_SHUTDOWN_FILE}")


def test_the_marker_is_gone_for_good_once_the_directory_was_opened() -> None:
    rig = LogRig()
    rig.shut_down()
    rig.open()
    rig.crash()
    assert not rig.directory.clean


def test_a_flush_that_fails_at_the_end_leaves_no_marker() -> None:
    rig = LogRig()
    append(rig.log(), [b"v"])
    rig.turn()
    rig.files.fail("sync_data", OSError(errno.EIO, "broken"), times=9)
    rig.files.fail("sync_filesystem", OSError(errno.EIO, "broken"), times=9)
    pending = rig.directory.shut_down()
    rig.settle()
    assert pending.value is False
    rig.directory.close()
    rig.files.heal()
    assert not rig.open().clean


def test_shutdown_waits_for_writes_in_progress() -> None:
    rig = LogRig()
    rig.eager = False
    log = rig.log(config=LogConfig(max_message_bytes=1 << 20))
    append(log, [b"x" * 400_000])
    rig.turn()
    pending = rig.directory.shut_down()
    rig.chores.run()
    assert not pending.done
    rig.settle()
    assert pending.value is True
    assert log.synced_offset == 1


def test_the_shutdown_of_an_offline_directory_is_not_clean() -> None:
    rig = LogRig()
    rig.directory.fail("broken")
    assert rig.directory.shut_down().value is False
    rig.directory.fail("again")  # said once


def test_everybody_hears_when_the_disk_fails() -> None:
    rig = LogRig()
    heard = [Heard(rig.log("orders", n)) for n in range(3)]
    rig.directory.fail("broken")
    assert all(one.calls == [("KAFKA_STORAGE_ERROR", 0)] for one in heard)


def test_after_a_failure_the_next_start_trusts_only_what_was_synced() -> None:
    rig = LogRig(defaults=LogConfig(durability=PAGE_CACHE))
    append(rig.log(), [b"v"])
    rig.settle()
    rig.directory.write_checkpoints()
    rig.settle()
    assert rig.disk.exists(f"{ROOT}/{file_names.WRITTEN_POINTS_FILE}")
    rig.directory.fail("broken")
    assert not rig.disk.exists(f"{ROOT}/{file_names.WRITTEN_POINTS_FILE}")


def test_a_recreated_log_does_not_inherit_the_start_offset() -> None:
    rig = LogRig()
    log = rig.log()
    for _ in range(5):
        append(log, [b"old"])
        rig.settle()
    rig.directory.write_checkpoints()
    log.advance_start_offset(4)
    rig.settle()
    rig.directory.delete_log("orders", 0)
    rig.settle()
    assert decode_offsets(rig.disk.read_file(f"{ROOT}/{file_names.RECOVERY_POINTS_FILE}")) == {}
    append(rig.log(), [b"new"])
    rig.settle()
    rig.kill()
    assert (rig.log().start_offset, rig.log().end_offset) == (0, 1)


def test_a_recreated_log_does_not_inherit_the_high_watermark() -> None:
    rig = LogRig()
    append(rig.log(), [b"old"] * 5)
    rig.settle()
    rig.directory.write_checkpoints()
    rig.settle()
    rig.directory.delete_log("orders", 0)
    append(rig.log(), [b"new"] * 9)
    rig.settle()
    rig.kill()
    assert (rig.log().replica.last_watermark, rig.log().end_offset) == (0, 9)


def test_checkpoints_store_start_offsets_and_high_watermarks() -> None:
    rig = LogRig()
    log = rig.log()
    for _ in range(5):
        append(log, [b"v"])
    rig.settle()
    log.advance_start_offset(3)
    rig.directory.write_checkpoints()
    rig.settle()
    assert decode_offsets(rig.disk.read_file(f"{ROOT}/{file_names.START_OFFSETS_FILE}")) == {("orders", 0): 3}
    assert decode_offsets(rig.disk.read_file(f"{ROOT}/{file_names.HIGH_WATERMARKS_FILE}")) == {("orders", 0): 5}
    assert rig.kill().logs["orders", 0].start_offset == 3


def test_corrupt_checkpoints_are_logged_and_ignored(caplog: pytest.LogCaptureFixture) -> None:
    rig = LogRig()
    append(rig.log(), [b"v"])
    rig.settle()
    rig.disk.write_file(f"{ROOT}/{file_names.START_OFFSETS_FILE}", b"rubbish")
    rig.disk.write_file(f"{ROOT}/{file_names.RECOVERY_POINTS_FILE}", b"rubbish")
    with caplog.at_level(logging.WARNING):
        rig.kill()
    assert caplog.text.count("ignoring") == 2
    assert rig.log().end_offset == 1


def test_no_handle_leaks_across_restarts() -> None:
    rig = LogRig(defaults=LogConfig(segment_bytes=300))
    for _ in range(3):
        for n in range(10):
            append(rig.log("orders", n % 2), [b"x" * 50])
            rig.turn()
        rig.settle()
        stored(rig.log("orders", 0))
        rig.shut_down()
        assert rig.disk.open_handles() == []
        rig.open()


def test_silent_producers_are_forgotten_while_running() -> None:
    rig = LogRig()
    log = rig.log()
    append(log, [b"v"], sender=Sender(7, 0, 0))
    rig.directory.housekeeping()
    rig.clock.advance(24 * 3_600_000 - 1)
    rig.directory.housekeeping()
    assert log.producers.state(7) is not None
    rig.clock.advance(1)
    rig.directory.housekeeping()
    assert log.producers.state(7) is None


def test_checkpoints_are_written_now_and_then_however_little_there_is() -> None:
    rig = LogRig()
    append(rig.log(), [b"v"])
    rig.settle()
    rig.clock.advance(59_999)
    rig.directory.housekeeping()
    rig.settle()
    assert not rig.disk.exists(f"{ROOT}/{file_names.RECOVERY_POINTS_FILE}")
    rig.clock.advance(1)
    rig.directory.housekeeping()
    rig.settle()
    assert decode_offsets(rig.disk.read_file(f"{ROOT}/{file_names.RECOVERY_POINTS_FILE}")) == {("orders", 0): 1}


def test_no_recovery_is_logged_for_the_empty_logs_of_a_first_start(caplog: pytest.LogCaptureFixture) -> None:
    rig = LogRig()
    rig.log()
    rig.settle()
    with caplog.at_level(logging.INFO):
        rig.kill()
    assert "recovered" not in caplog.text


def test_the_result_of_recovery_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    rig = LogRig()
    append(rig.log(), [b"v"])
    rig.settle()
    with caplog.at_level(logging.INFO):
        rig.kill()
    assert "1 logs recovered, 69 bytes scanned, 0 bytes truncated" in caplog.text


def test_an_empty_checkpoint_file_causes_no_warning(caplog: pytest.LogCaptureFixture) -> None:
    rig = LogRig()
    rig.disk.write_file(f"{ROOT}/{file_names.START_OFFSETS_FILE}", b"")
    with caplog.at_level(logging.WARNING):
        rig.kill()
    assert caplog.text == ""


def test_records_survive_a_restart_with_real_threads_and_files(tmp_path: Path) -> None:
    config = LogConfig(segment_bytes=20_000, max_message_bytes=1 << 20)

    def opened(loop: asyncio.AbstractEventLoop) -> tuple[LogDirectory, list[ThreadExecutor]]:
        workers = [ThreadExecutor(loop, name) for name in DirectoryExecutors._fields]
        directory = LogDirectory(
            str(tmp_path),
            OsFiles(),
            SystemClock(),
            DirectoryConfig(checkpoint_bytes=50_000, inline_write_bytes=5_000),
            workers=DirectoryExecutors(*workers),
            call_soon=loop.call_soon,
            defaults=config,
        )
        directory.open()
        return directory, workers

    async def life() -> None:
        loop = asyncio.get_running_loop()
        directory, workers = opened(loop)
        logs = [directory.create_log("orders", n, bytes(16), config) for n in range(4)]
        done = loop.create_future()

        class Waiter:
            def __init__(self, log: PartitionLog) -> None:
                self.log = log
                log.listen(self)

            def on_written(self) -> None: ...

            def on_failed(self, error: ErrorCode) -> None:
                done.set_exception(AssertionError(error.name))

            def on_synced(self) -> None:
                if not done.done() and all(log.synced_offset == 50 for log in logs):
                    done.set_result(None)

        for log in logs:
            Waiter(log)
        for n in range(50):
            for log in logs:
                assert log.append(make_batch([b"x" * 40 * n]), 0) == n
            await asyncio.sleep(0)
        await done
        closed = loop.create_future()
        directory.shut_down().then(closed.set_result)
        assert await closed is True
        for worker in workers:
            worker.close()
        directory.close()
        directory, workers = opened(loop)
        assert directory.clean
        for log in directory.logs.values():
            assert [len(batch) for batch in stored(log)] == [len(make_batch([b"x" * 40 * n])) for n in range(50)]
        for worker in workers:
            worker.close()
        directory.close()

    asyncio.run(life())


@pytest.mark.parametrize("seed", [None, 1, 2, 3])
def test_a_saved_start_offset_survives_a_power_loss(seed: int | None) -> None:
    rig = LogRig(defaults=LogConfig(segment_bytes=300))
    log = rig.log()
    for _ in range(9):
        append(log, [b"v" * 50])
        rig.settle()
    told: list[bool] = []
    log.advance_start_offset(7)
    rig.directory.when_start_offsets_saved(told.append)
    while not told:
        rig.turn()
        rig.chores.run(1)
    assert rig.crash(seed).logs["orders", 0].start_offset == 7
    assert append(rig.log(), [b"next"]) == 9


def test_a_callback_hears_whether_start_offsets_were_saved() -> None:
    rig = LogRig()
    log = rig.log()
    for _ in range(5):
        append(log, [b"v"])
    rig.settle()
    told: list[bool] = []
    log.advance_start_offset(2)
    rig.directory.when_start_offsets_saved(told.append)
    log.advance_start_offset(3)
    rig.directory.when_start_offsets_saved(told.append)
    assert told == []
    rig.settle()
    assert told == [True, True]
    assert decode_offsets(rig.disk.read_file(f"{ROOT}/{file_names.START_OFFSETS_FILE}")) == {("orders", 0): 3}
    rig.files.fail("write_file", OSError(5, "no"))
    rig.directory.when_start_offsets_saved(told.append)
    rig.settle()
    assert told == [True, True, False]
    rig.directory.fail("broken")
    rig.directory.when_start_offsets_saved(told.append)
    rig.settle()
    assert told == [True, True, False, False]


def test_an_idle_run_leaves_the_files_of_partitions_alone() -> None:
    """Thousands of partitions that nobody writes to must not cost a start or an end a change of the disk each."""
    rig = LogRig(defaults=LogConfig(internal_segment_bytes=300, index_interval_bytes=60))
    for partition in range(3):
        for n in range(3 * partition + 1):
            append(rig.log("orders", partition), [b"x" * 50], sender=Sender(7, 0, n))
            rig.settle()
    rig.shut_down()
    changed: list[str] = []
    for name in ("open_append", "open_write", "truncate", "rename", "unlink", "write_file", "pwrite"):
        rig.files.before(name, lambda where, *_: changed.append(str(where)))
    rig.open()
    rig.settle()
    rig.shut_down()
    active = [f"orders-{partition}/{base:020d}.log" for partition, base in ((0, 0), (1, 2), (2, 6))]
    assert [path for path in changed if "orders-" in path] == [f"{ROOT}/{name}" for name in active]
    rig.files.heal()
    rig.open()
    assert [len(stored(rig.log("orders", partition))) for partition in range(3)] == [1, 4, 7]
    append(rig.log(), [b"v"], sender=Sender(7, 0, 1))
    rig.settle()
    rig.shut_down()
    assert rig.open().clean
    assert rig.log().end_offset == 2


def test_a_snapshot_that_a_checkpoint_wrote_is_not_replaced_at_the_end() -> None:
    rig = LogRig()
    append(rig.log(), [b"v"], sender=Sender(7, 0, 0))
    rig.settle()
    rig.directory.write_checkpoints()
    rig.settle()
    changed: list[str] = []
    rig.files.before("open_write", changed.append)
    rig.shut_down()
    assert [path for path in changed if ".snapshot" in path] == []
    rig.files.heal()
    assert rig.open().clean
    assert rig.log().producers.state(7) is not None


def test_clean_shutdowns_leave_one_producer_snapshot() -> None:
    rig = LogRig()
    for n in range(4):
        append(rig.log(), [b"v"], sender=Sender(7, 0, n))
        rig.settle()
        rig.shut_down()
        rig.open()
    rig.settle()
    snapshots = [name for name in rig.disk.list(rig.log().directory) if name.endswith(".snapshot")]
    assert snapshots == ["00000000000000000004.snapshot"]
    assert rig.log().producers.state(7) is not None


def test_a_new_topic_keeps_its_records_whatever_the_disk_says_of_the_deleted_one() -> None:
    """Killed at any moment after its first answer, it neither begins where the old one did nor is emptied."""
    answers = []
    for works in range(8):
        rig = LogRig()
        log = rig.log()
        append(log, [b"old"] * 5)
        rig.settle()
        rig.directory.write_checkpoints()
        log.advance_start_offset(5)
        rig.settle()
        rig.directory.delete_log("orders", 0)
        log = rig.log()
        append(log, [b"new"])
        for chores in (0,) * 5 + (1,) * works + (0,) * 5:
            rig.clock.advance(2)  # else a sync round waits for company
            rig.turn()
            rig.sync.run()
            rig.chores.run(chores)
        answers.append(log.synced_offset)
        rig.kill()
        found = rig.log()
        assert found.start_offset == 0
        assert found.end_offset >= answers[-1]
    assert answers[0] == 0
    assert answers[-1] == 1


@pytest.mark.parametrize("crash", [False, True])
def test_renew_log_keeps_the_other_files_of_its_directory(crash: bool) -> None:
    rig = LogRig()
    log = rig.log()
    append(log, [b"a", b"b"])
    rig.settle()
    rig.disk.write_file(f"{log.directory}/quorum-state", b"a vote")
    renewed = rig.directory.renew_log(log, 50)
    assert (renewed.start_offset, renewed.end_offset) == (50, 50)
    append(renewed, [b"c"])
    rig.settle()
    directory = rig.crash() if crash else rig.kill()
    again = directory.logs["orders", 0]
    assert (again.start_offset, again.end_offset, len(stored(again))) == (50, 51, 1)
    assert rig.disk.read_file(f"{log.directory}/quorum-state") == b"a vote"


@pytest.mark.parametrize("end", ["shut down", "kill", "crash"])
def test_an_empty_log_begins_where_it_did_after_a_restart(end: str) -> None:
    """All that its leader had was deleted. From 0 on, offsets would come a second time."""
    rig = LogRig()
    log = rig.log()
    log.begin_at(30)
    log.make_file()
    assert log.file_pending
    rig.settle()
    assert not log.file_pending
    if end == "shut down":
        rig.shut_down()
        rig.open()
    else:
        rig.kill() if end == "kill" else rig.crash()
    found = rig.directory.logs["orders", 0]
    assert (found.start_offset, found.end_offset, found.topic_id) == (30, 30, TOPIC_ID)
    assert append(found, [b"next"]) == 30
    rig.settle()
    assert len(stored(found)) == 1


def test_an_orderly_end_brings_files_of_earlier_checkpoints_to_the_disk() -> None:
    """The last recovery point vouches for all indexes, also those that a checkpoint wrote without a sync."""
    rig = LogRig(defaults=LogConfig(index_interval_bytes=0))
    log = rig.log()
    for ahead in (5, 0, 0, 1):
        append(log, [b"x"], timestamp=TIMESTAMP + ahead)
        rig.settle()
    rig.directory.checkpoints.take()
    rig.settle()
    rig.shut_down()
    paths = [log.segments[0].offsets.path, log.segments[0].times.path]
    written = [rig.disk.read_file(path) for path in paths]
    assert all(written)
    rig.disk.crash()
    assert [rig.disk.read_file(path) for path in paths if rig.disk.exists(path)] == written
