"""What logs are at one instant, and what stays for whoever takes their files."""

from __future__ import annotations

from moldau.core.log.config import LogConfig
from moldau.core.log.log_dirs.backup_snapshot import SLICE, BackupSnapshot, DirectorySnapshot, SegmentSnapshot
from tests.support.log.log_batches import make_batch
from tests.support.log.log_rig import ROOT, LogRig, append

SIZE = len(make_batch([b"x" * 50]))
CONFIG = LogConfig(segment_bytes=2 * SIZE, file_delete_delay_ms=10)


def filled(count: int = 5) -> LogRig:
    rig = LogRig()
    for _ in range(count):
        append(rig.log(config=CONFIG), [b"x" * 50])
        rig.settle()
    return rig


def described(hold: BackupSnapshot) -> DirectorySnapshot:
    for _ in hold.describe():
        pass
    (cut,) = hold.directories
    return cut


def test_a_snapshot_lists_only_written_data() -> None:
    rig = filled()
    append(rig.log(), [b"y" * 50])
    hold = BackupSnapshot([rig.directory])
    (partition,) = described(hold).partitions
    assert (partition.name, partition.end_offset) == ("orders-0", 5)
    assert partition.segments == [
        SegmentSnapshot(base_offset=0, size=2 * SIZE, suffix="", settled=True),
        SegmentSnapshot(base_offset=2, size=2 * SIZE, suffix="", settled=True),
        SegmentSnapshot(base_offset=4, size=SIZE, suffix="", settled=False),
    ]
    hold.release()


def test_a_closed_segment_that_may_still_be_cut_is_not_settled() -> None:
    rig = filled()
    rig.log().replica.mark_replicated(3)
    hold = BackupSnapshot([rig.directory])
    assert [segment.settled for segment in described(hold).partitions[0].segments] == [True, False, False]


def test_a_snapshot_describes_one_instant_despite_later_appends() -> None:
    rig = filled()
    rig.log().advance_start_offset(3)
    rig.settle()
    rig.directory.checkpoints.written_points["orders", 0] = 4
    hold = BackupSnapshot([rig.directory])
    append(rig.log(), [b"later"])
    rig.settle()
    (partition,) = described(hold).partitions
    assert (partition.start_offset, partition.point, partition.watermark, partition.end_offset) == (3, 4, 5, 5)
    assert partition.segments[-1].size == SIZE


def test_many_logs_are_described_in_pieces() -> None:
    rig = LogRig()
    for partition in range(2 * SLICE + 1):
        append(rig.log("many", partition), [b"x"])
    rig.settle()
    hold = BackupSnapshot([rig.directory])
    assert len(list(hold.describe())) == 2
    assert len(hold.directories[0].partitions) == 2 * SLICE + 1


def test_files_that_have_to_go_stay_until_the_release() -> None:
    rig = filled()
    hold = BackupSnapshot([rig.directory])
    rig.log().advance_start_offset(3)
    rig.settle()

    def left() -> list[str]:
        rig.clock.advance(100)
        rig.directory.tick(rig.clock.monotonic_ms())
        rig.settle()
        return [name for name in rig.disk.list(f"{ROOT}/orders-0") if name.endswith(".deleted")]

    assert left()
    assert hold.changed() == []
    hold.release()
    hold.release()
    assert left() == []


def test_truncated_and_deleted_partitions_are_reported_as_changed() -> None:
    rig = filled()
    other = rig.log("other")
    append(other, [b"x"])
    rig.settle()
    hold = BackupSnapshot([rig.directory])
    rig.log().truncate_to(3)
    rig.directory.delete_log("other", 0)
    rig.settle()
    assert sorted(hold.changed()) == ["orders-0", "other-0"]


def test_a_directory_whose_disk_failed_is_left_out() -> None:
    rig = filled()
    rig.directory.fail("the disk is gone")
    hold = BackupSnapshot([rig.directory])
    list(hold.describe())
    assert hold.directories == []
