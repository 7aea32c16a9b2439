"""The files that a clean shutdown writes, and their order."""

from __future__ import annotations

import errno

import pytest

from moldau.core.log import file_names
from moldau.core.log.log_dirs.shutdown import ShutdownCheckpoint, write_offset_checkpoints, write_shutdown_checkpoint
from moldau.core.log.recovery.recovery_checkpoints import capture_checkpoint
from tests.support.faults.memory_files import MemoryFiles
from tests.support.log.log_rig import ROOT, LogRig, append


def flush_of(rig: LogRig) -> ShutdownCheckpoint:
    log = rig.log()
    append(log, [b"v"])
    rig.settle()
    return ShutdownCheckpoint(
        ROOT,
        captures=[capture_checkpoint(log)],
        unsynced=[],
        filesystem=None,
        recovery_points=b"points",
        start_offsets=b"starts",
        high_watermarks=b"marks",
        broker_epoch=5,
    )


def test_the_clean_shutdown_marker_is_written_last() -> None:
    rig = LogRig()
    last = flush_of(rig)
    order: list[str] = []
    rig.files.before("write_file", lambda path, content: order.append(path.rpartition("/")[2]))
    write_shutdown_checkpoint(rig.files, last)
    assert order == [
        file_names.START_OFFSETS_FILE,
        file_names.HIGH_WATERMARKS_FILE,
        file_names.RECOVERY_POINTS_FILE,
        file_names.CLEAN_SHUTDOWN_FILE,
    ]
    assert rig.disk.read_file(f"{ROOT}/{file_names.CLEAN_SHUTDOWN_FILE}") == b'{"version":0,"brokerEpoch":5}'


@pytest.mark.parametrize("call", ["pwrite", "sync_data", "write_file", "size"])
def test_a_flush_that_fails_leaves_no_marker(call: str) -> None:
    rig = LogRig()
    last = flush_of(rig)
    rig.files.fail(call, OSError(errno.EIO, "broken"))
    with pytest.raises(OSError, match="broken"):
        write_shutdown_checkpoint(rig.files, last)
    assert not rig.disk.exists(f"{ROOT}/{file_names.CLEAN_SHUTDOWN_FILE}")


def test_start_offsets_and_high_watermarks_are_written_to_their_files() -> None:
    files = MemoryFiles()
    write_offset_checkpoints(files, "", b"starts", b"marks")
    assert files.read_file(f"/{file_names.START_OFFSETS_FILE}") == b"starts"
    assert files.read_file(f"/{file_names.HIGH_WATERMARKS_FILE}") == b"marks"
