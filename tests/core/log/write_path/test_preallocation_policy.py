"""Which logs have room ahead: those that small, synced appends keep coming to."""

from __future__ import annotations

import errno
import logging

import pytest

from moldau.core.base.files import OsFiles
from moldau.core.log.config import PAGE_CACHE, LogConfig
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.segments.preallocation import PREALLOCATE_BYTES, SMALL_BYTES
from moldau.core.log.write_path.preallocation_policy import APPENDS_FIRST, CHECK_INTERVAL_MS, LOGS_MAX
from moldau.embedded import UnsyncedFiles
from moldau.testing.full_disk import FullDisk
from tests.support.log.log_rig import LogRig, append


def busy(rig: LogRig, log: PartitionLog, appends: int = APPENDS_FIRST, size: int = 10) -> None:
    for _ in range(appends):
        append(log, [b"v" * size])
        rig.settle()


def look(rig: LogRig) -> None:
    rig.clock.advance(CHECK_INTERVAL_MS)
    rig.directory.tick(rig.clock.monotonic_ms())
    rig.settle()


def on_disk(rig: LogRig, log: PartitionLog, segment: int = -1) -> int:
    return len(rig.disk.read_file(log.segments[segment].path()))


def test_a_busy_log_has_preallocated_space_until_it_is_idle() -> None:
    rig = LogRig()
    log = rig.log()
    busy(rig, log, APPENDS_FIRST - 1)
    assert on_disk(rig, log) == log.size
    busy(rig, log, 3)
    assert on_disk(rig, log) > log.size
    look(rig)
    assert on_disk(rig, log) > log.size
    look(rig)
    assert on_disk(rig, log) == log.size
    assert log.synced_offset == log.end_offset == APPENDS_FIRST + 2


def test_a_rarely_written_log_gets_no_preallocation() -> None:
    rig = LogRig()
    for _ in range(2 * APPENDS_FIRST):
        busy(rig, rig.log(), 1)
        look(rig)
    assert on_disk(rig, rig.log()) == rig.log().size


@pytest.mark.parametrize(("durability", "size"), [(PAGE_CACHE, 10), ("synced", SMALL_BYTES)])
def test_page_cache_logs_and_large_appends_get_no_preallocation(durability: str, size: int) -> None:
    rig = LogRig(defaults=LogConfig(durability=durability))
    busy(rig, rig.log(), 2 * APPENDS_FIRST, size)
    assert on_disk(rig, rig.log()) == rig.log().size


def test_segments_that_are_full_end_where_their_batches_end() -> None:
    rig = LogRig(defaults=LogConfig(segment_bytes=1000))
    log = rig.log()
    busy(rig, log, 10 * APPENDS_FIRST)
    assert len(log.segments) > 3
    for number, segment in enumerate(log.segments[:-1]):
        assert on_disk(rig, log, number) == segment.size


@pytest.mark.parametrize("end", ["kill", "crash", "shut_down"])
def test_a_restart_finds_all_records_and_trims_the_preallocation(end: str, caplog: pytest.LogCaptureFixture) -> None:
    rig = LogRig()
    busy(rig, rig.log(), 2 * APPENDS_FIRST)
    if end == "shut_down":
        rig.directory.shut_down()
        rig.settle()
        assert on_disk(rig, rig.log()) == rig.log().size
    getattr(rig.disk, "kill" if end == "shut_down" else end)()
    with caplog.at_level(logging.WARNING):
        rig.open()
    assert rig.log().end_offset == 2 * APPENDS_FIRST
    assert on_disk(rig, rig.log()) == rig.log().size
    assert (rig.directory.recovered.truncated, caplog.text) == (0, "")


def test_zeros_in_place_of_records_are_logged_as_a_truncation(caplog: pytest.LogCaptureFixture) -> None:
    rig = LogRig()
    busy(rig, rig.log(), 4)
    rig.directory.write_checkpoints()
    rig.settle()
    rig.disk.kill()
    path = rig.log().segments[0].path()
    rig.disk.pwrite(rig.disk.open_write(path), bytes(rig.log().size), 0)
    with caplog.at_level(logging.WARNING):
        rig.open()
    assert "truncated at byte" in caplog.text


def test_a_truncated_log_gets_preallocated_space_again() -> None:
    rig = LogRig()
    log = rig.log()
    busy(rig, log, 2 * APPENDS_FIRST)
    log.truncate_to(3)
    rig.settle()
    assert on_disk(rig, log) == log.size
    busy(rig, log, 2 * APPENDS_FIRST)
    assert on_disk(rig, log) > log.size
    assert log.end_offset == 3 + 2 * APPENDS_FIRST


def test_a_paused_log_has_no_preallocated_space() -> None:
    rig = LogRig()
    log = rig.log()
    busy(rig, log)
    rig.directory.writer.pause(log)
    assert on_disk(rig, log) == log.size
    append(log, [b"later"])
    rig.settle()
    rig.directory.writer.unpause(log)
    rig.directory.writer.resume(log)
    rig.settle()
    assert log.written_offset == log.synced_offset == APPENDS_FIRST + 1


def test_a_full_disk_takes_nothing_back_of_what_was_there() -> None:
    rig = LogRig()
    log = rig.log()
    busy(rig, log)
    rig.files.fail("pwrite", OSError(errno.ENOSPC, "full"))
    append(log, [b"lost"])
    rig.settle()
    assert log.end_offset == APPENDS_FIRST
    busy(rig, log, 1)
    rig.disk.kill()
    rig.open()
    assert rig.log().end_offset == APPENDS_FIRST + 1


def test_a_file_that_cannot_be_cut_to_its_size_takes_the_directory_offline() -> None:
    rig = LogRig()
    busy(rig, rig.log())
    rig.files.fail("truncate", OSError(errno.EIO, "broken"))
    look(rig)
    look(rig)
    assert "broken" in rig.directory.problem


@pytest.mark.slow
def test_the_number_of_preallocated_logs_is_bounded() -> None:
    rig = LogRig()
    logs = [rig.log(f"t{number}") for number in range(LOGS_MAX + 2)]
    for log in logs:
        busy(rig, log)
    assert sum(on_disk(rig, log) > log.size for log in logs) == LOGS_MAX


def test_preallocation_is_skipped_if_no_descriptor_is_left() -> None:
    rig = LogRig()
    busy(rig, rig.log(), APPENDS_FIRST - 1)
    rig.files.fail("open_write", OSError(errno.EMFILE, "too many"))
    busy(rig, rig.log(), 1)
    assert on_disk(rig, rig.log()) == rig.log().size
    assert rig.log().synced_offset == APPENDS_FIRST


def test_only_the_plain_file_layer_preallocates() -> None:
    assert OsFiles().makes_room
    assert not FullDisk().makes_room
    assert not UnsyncedFiles().makes_room
    assert PREALLOCATE_BYTES > SMALL_BYTES
