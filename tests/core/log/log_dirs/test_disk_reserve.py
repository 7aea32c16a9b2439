"""Room that is kept on the disk: given up when the disk is full, taken again when there is space."""

from __future__ import annotations

import errno
import logging

import pytest

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.log.config import DirectoryConfig
from moldau.core.log.file_names import METADATA_TOPIC, RESERVE_FILE
from moldau.core.log.log_dirs.disk_reserve import SHARE, DiskReserve
from moldau.core.log.log_dirs.log_directory import RESERVE_MS
from moldau.core.log.partition_log import PartitionLog
from tests.support.faults.memory_files import MemoryFiles
from tests.support.log.log_batches import make_batch
from tests.support.log.log_rig import ROOT, LogRig, append

SIZE = 10_000
CAPACITY = SIZE * SHARE * 2
PATH = f"{ROOT}/{RESERVE_FILE}"
BALLAST = f"{ROOT}/ballast"


def filled(disk: MemoryFiles, free: int = 0) -> None:
    """Leave so much free space."""
    _, room = disk.space(ROOT)
    disk.allocate(disk.open_write(BALLAST), room - free)


def tick(rig: LogRig, ms: int = RESERVE_MS) -> None:
    rig.clock.advance(ms)
    rig.directory.tick(rig.clock.monotonic_ms())
    rig.settle()


def refused(log: PartitionLog) -> bool:
    outcome = log.append(make_batch([b"v" * 500]), 0)
    return isinstance(outcome, Refusal) and outcome.code == ErrorCode.KAFKA_STORAGE_ERROR


@pytest.fixture
def rig() -> LogRig:
    rig = LogRig(DirectoryConfig(reserve_bytes=SIZE))
    rig.disk.capacity = CAPACITY
    append(rig.log(), [b"v"])
    append(rig.log(METADATA_TOPIC), [b"v"])
    rig.settle()
    tick(rig)
    assert rig.disk.space(ROOT)[1] < CAPACITY - SIZE
    return rig


def test_a_full_disk_takes_metadata_only(rig: LogRig, caplog: pytest.LogCaptureFixture) -> None:
    filled(rig.disk)
    log = rig.log()
    metadata = rig.log(METADATA_TOPIC)
    append(log, [b"v" * 500])
    with caplog.at_level(logging.WARNING):
        rig.settle()
    assert "the disk is full" in caplog.text
    assert (log.end_offset, refused(log), refused(rig.log("new"))) == (1, True, True)
    assert not rig.disk.exists(PATH)
    assert rig.directory.space() == (CAPACITY, 0)
    append(metadata, [b"v" * 500])
    rig.settle()
    assert metadata.synced_offset == 2
    tick(rig)
    assert refused(log)
    rig.disk.unlink(BALLAST)
    tick(rig)
    assert not refused(log)
    assert rig.disk.exists(PATH)


@pytest.mark.parametrize("eager_file", [True, False])
def test_metadata_that_finds_no_room_is_written_in_the_reserve(rig: LogRig, eager_file: bool) -> None:
    filled(rig.disk)
    metadata = rig.log(METADATA_TOPIC)
    if not eager_file:  # a new segment's file is the worker's
        metadata._roll_at = 0
    append(metadata, [b"v" * 500])
    rig.settle()
    assert metadata.synced_offset == 2
    assert refused(rig.log())


def test_the_epoch_file_of_a_sync_is_written_on_a_full_disk(rig: LogRig) -> None:
    log = rig.log()
    filled(rig.disk, 100)
    append(log, [b""], epoch=5)  # its epoch has to be written too
    rig.settle()
    assert not rig.directory.offline
    assert log.synced_offset == 2


@pytest.mark.parametrize("end", ["shut_down", "kill"])
def test_a_start_on_a_full_disk_accepts_only_metadata_until_there_is_room(rig: LogRig, end: str) -> None:
    if end == "shut_down":
        rig.shut_down()
    else:
        rig.disk.kill()
    filled(rig.disk)
    rig.open()
    assert refused(rig.log())
    append(rig.log(METADATA_TOPIC), [b"v"])
    rig.settle()
    assert rig.log(METADATA_TOPIC).synced_offset == 2
    rig.disk.kill()
    rig.open()  # the room is given up already
    assert refused(rig.log())
    rig.disk.unlink(BALLAST)
    tick(rig)
    append(rig.log(), [b"v"])


def test_deleted_files_go_at_once_while_the_disk_is_full(rig: LogRig) -> None:
    filled(rig.disk)
    append(rig.log("other"), [b"v" * 500])
    rig.settle()
    rig.directory.delete_log("orders", 0)
    tick(rig)
    assert not [name for name in rig.disk.list(ROOT) if name.endswith("-delete")]


def test_a_failed_write_with_free_space_does_not_release_the_reserve(rig: LogRig) -> None:
    rig.files.fail("writev", OSError(errno.ENOSPC, "no inodes"))
    append(rig.log(), [b"v"])
    rig.settle()
    assert rig.disk.exists(PATH)
    append(rig.log(), [b"v"])


def test_a_reserve_of_zero_removes_its_file_and_releases_nothing() -> None:
    files = MemoryFiles()
    files.make_directory(ROOT)
    files.write_file(PATH, b"of an earlier setting")
    reserve = DiskReserve(files, ROOT, 0)
    reserve.open()
    assert not files.exists(PATH)
    assert (reserve.release(), reserve.released, reserve.kept) == (False, False, True)


def test_a_reserve_that_cannot_be_made_leaves_nothing(rig: LogRig) -> None:
    rig.directory.reserve.release()
    rig.files.fail("allocate", OSError(errno.EDQUOT, "quota"))
    assert not rig.directory.reserve.take()
    assert not rig.disk.exists(PATH)


def test_a_release_during_a_take_stays_in_effect() -> None:
    disk = MemoryFiles()
    disk.make_directory(ROOT)
    reserve = DiskReserve(disk, ROOT, SIZE)
    reserve.release()
    assert reserve.take()  # a worker's success, which the loop has not heard of yet
    reserve.release()
    reserve.taken()
    assert reserve.released
    assert not reserve.kept
    assert reserve.take()
    reserve.taken()
    assert not reserve.released
