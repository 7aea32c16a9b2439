"""Which files a cut changes."""

from __future__ import annotations

from moldau.core.base.files import unlink_all
from moldau.core.log.config import LogConfig
from moldau.core.log.file_names import segment_paths
from moldau.core.log.truncation import truncate_files
from tests.support.faults.memory_files import MemoryFiles
from tests.support.log.log_batches import TIMESTAMP, Sender, make_batch
from tests.support.log.log_rig import LogRig, append

SIZE = len(make_batch([b"x" * 50]))


def test_truncate_files_removes_later_segments_and_shortens_the_last() -> None:
    rig = LogRig(defaults=LogConfig(segment_bytes=4 * SIZE, index_interval_bytes=0))
    log = rig.log()
    for n in range(10):
        append(log, [b"x" * 50], 1 + n, sender=Sender(7, 0, n))
        rig.turn()
    rig.settle()
    rig.directory.write_checkpoints()
    rig.settle()
    truncate_files(rig.files, log, 6)
    names = rig.disk.list(log.directory)
    assert [name for name in names if name.endswith(".log")] == ["00000000000000000000.log", "00000000000000000004.log"]
    assert [name for name in names if name.endswith(".snapshot")] == ["00000000000000000004.snapshot"]
    assert len(rig.disk.read_file(segment_paths(log.directory, 4)[0])) == 2 * SIZE
    assert len(rig.disk.read_file(segment_paths(log.directory, 4)[1])) == 8
    assert rig.disk.read_file(f"{log.directory}/leader-epoch-checkpoint").splitlines()[-1] == b"6 5"


def test_a_segment_has_a_path_for_each_of_its_files() -> None:
    assert [path[-14:] for path in segment_paths("/d", 7)] == [
        "0000000007.log",
        "00000007.index",
        "0007.timeindex",
        "00007.txnindex",
        "00007.snapshot",
    ]


def test_removing_a_missing_file_is_no_error() -> None:
    files = MemoryFiles()
    files.write_file("/a", b"")
    unlink_all(files, ["/a", "/b"])
    assert files.list("/") == []


def test_index_entries_that_recovery_dropped_do_not_return_after_a_truncation() -> None:
    """After a power loss the index has an entry of batches that are gone. It stays there until the file is written."""
    rig = LogRig(defaults=LogConfig(segment_bytes=2 * SIZE, index_interval_bytes=0))
    log = rig.log()
    append(log, [b"x" * 50])
    append(log, [b"x" * 50])
    rig.settle()
    rig.directory.write_checkpoints()
    rig.settle()
    segment = log.segments[0]
    rig.disk.truncate(rig.disk.open_write(segment.path()), SIZE // 2)
    rig.kill()
    log = rig.log()
    assert log.end_offset == 0
    append(log, [b"y" * 90], timestamp=TIMESTAMP)
    append(log, [b"y" * 90])  # in a segment of its own
    rig.settle()
    log.truncate_to(1)
    assert log.segments[0].offsets.entries() == []
    assert log.segments[0].max_timestamp == TIMESTAMP
