"""Checkpoints: when they are taken, what they hold, what a start after a crash has to scan."""

from __future__ import annotations

import errno

import pytest

from moldau.core.base.options import MIB
from moldau.core.log.config import PAGE_CACHE, SYNCED, DirectoryConfig, LogConfig
from moldau.core.log.file_names import RECOVERY_POINTS_FILE, WRITTEN_POINTS_FILE, snapshot_path
from moldau.core.log.recovery.checkpoint_files import decode_offsets, encode_offsets
from moldau.core.log.recovery.recovery_checkpoints import encode_written_points, read_written_points
from tests.support.faults.memory_files import MemoryFiles
from tests.support.log.log_batches import Sender
from tests.support.log.log_rig import ROOT, LogRig, append, stored

OFTEN = DirectoryConfig(checkpoint_bytes=1000, checkpoint_batch_bytes=0, recovery_checkpoint_bytes=1 << 40)
KEY = ("orders", 0)


def fill(rig: LogRig, count: int, config: LogConfig | None = None) -> None:
    log = rig.log(config=config)
    for _ in range(count):
        append(log, [b"x" * 50], sender=Sender(7, 0, log.end_offset))
        rig.turn()
        rig.sync.run()
        rig.background.run()


def scanned_after_kill(rig: LogRig) -> int:
    """Bytes whose checksums a new process has to check."""
    rig.disk.kill()
    before = rig.disk.read_file(f"{ROOT}/orders-0/00000000000000000000.log")
    rig.open()
    log = rig.log()
    assert len(before.rstrip(b"\0")) <= log.size <= len(before)  # there may have been room for more
    return rig.directory.recovered.scanned


def test_a_checkpoint_is_taken_every_so_many_bytes() -> None:
    rig = LogRig(OFTEN)
    fill(rig, 5)
    assert rig.directory.checkpoints.taken == 0
    fill(rig, 20)
    rig.settle()
    assert rig.directory.checkpoints.taken >= 1
    assert rig.directory.checkpoints.written_points[KEY] >= 9


def test_batches_count_beyond_their_bytes() -> None:
    rig = LogRig(DirectoryConfig(checkpoint_bytes=100_000, checkpoint_batch_bytes=10_000))
    fill(rig, 12)
    rig.settle()
    assert rig.directory.checkpoints.taken == 1


@pytest.mark.parametrize("durability", [SYNCED, PAGE_CACHE])
def test_a_start_after_a_kill_scans_little(durability: str) -> None:
    rig = LogRig(OFTEN, LogConfig(index_interval_bytes=200, durability=durability))
    for _ in range(40):
        fill(rig, 5)
        rig.chores.run()
    total = rig.log().size
    assert total > 20_000
    assert scanned_after_kill(rig) < 3000
    assert rig.log().producers.state(7) is not None
    assert rig.log().end_offset == 200


def test_after_a_power_loss_written_points_are_not_believed() -> None:
    rig = LogRig(OFTEN, LogConfig(durability=PAGE_CACHE))
    fill(rig, 50)
    rig.settle()
    assert read_written_points(rig.disk, ROOT) == {KEY: rig.directory.checkpoints.written_points[KEY]}
    rig.disk.sync_filesystem(rig.disk.open_read(f"{ROOT}/.lock"))
    rig.crash()
    assert read_written_points(rig.disk, ROOT) == {}


def test_written_points_are_ignored_if_the_recovery_points_changed() -> None:
    files = MemoryFiles()
    recovery = encode_offsets({KEY: 3})
    files.write_file(f"/{RECOVERY_POINTS_FILE}", recovery)
    files.write_file(f"/{WRITTEN_POINTS_FILE}", encode_written_points("boot-0", recovery, {KEY: 9}))
    assert read_written_points(files, "") == {KEY: 9}
    files.write_file(f"/{RECOVERY_POINTS_FILE}", encode_offsets({KEY: 4}))  # another broker was here
    assert read_written_points(files, "") == {}


@pytest.mark.parametrize(
    "content", [b"", b"0\n0\n", b"0\n1\nboot-0\n", b"0\n1\nboot-0 x\n", b"0\n2\nboot-0 0\norders 0\n"]
)
def test_damaged_written_points_are_ignored(content: bytes) -> None:
    files = MemoryFiles()
    files.write_file(f"/{WRITTEN_POINTS_FILE}", content)
    assert read_written_points(files, "") == {}


def test_recovery_points_hold_what_is_synced_and_checkpointed() -> None:
    rig = LogRig(OFTEN, LogConfig(index_interval_bytes=200))
    fill(rig, 20)
    rig.settle()
    assert not rig.disk.exists(f"{ROOT}/{RECOVERY_POINTS_FILE}")
    rig.directory.write_checkpoints()
    rig.settle()
    point = decode_offsets(rig.disk.read_file(f"{ROOT}/{RECOVERY_POINTS_FILE}"))[KEY]
    assert point >= 9
    rig.crash()
    log = rig.log()
    assert log.end_offset == 20
    # Index entries and a snapshot for the point were on the disk.
    assert rig.directory.recovered.scanned < log.size * (20 - point + 3) / 20
    assert log.producers.state(7) is not None


def test_page_cache_logs_get_no_recovery_point_without_a_sync() -> None:
    rig = LogRig(OFTEN, LogConfig(durability=PAGE_CACHE))
    fill(rig, 20)
    rig.settle()
    rig.directory.write_checkpoints()
    rig.settle()
    assert decode_offsets(rig.disk.read_file(f"{ROOT}/{RECOVERY_POINTS_FILE}")).get(KEY, 0) == 0


def test_a_synced_log_waits_for_its_round() -> None:
    rig = LogRig(OFTEN)
    log = rig.log()
    append(log, [b"x"])
    rig.settle()
    for _ in range(20):
        append(log, [b"x" * 50])
        rig.turn()
    rig.chores.run()
    assert rig.directory.checkpoints.written_points.get(KEY, 0) == 0
    rig.settle()
    assert rig.directory.checkpoints.written_points[KEY] > 0


def test_snapshots_nobody_needs_are_removed() -> None:
    rig = LogRig(OFTEN, LogConfig(segment_bytes=5000))
    for _ in range(40):
        fill(rig, 5)
        rig.settle()
    log = rig.log()
    point = rig.directory.checkpoints.written_points[KEY]
    kept = sorted(int(name[:20]) for name in rig.disk.list(log.directory) if name.endswith(".snapshot"))
    assert kept == sorted({*(segment.base_offset for segment in log.segments[1:]), point})
    assert kept == sorted(log.checkpoint.snapshot_offsets)


def checkpoint(rig: LogRig) -> int:
    """Take one; the log's written point."""
    rig.settle()
    rig.directory.checkpoints.take()
    rig.settle()
    return rig.directory.checkpoints.written_points[KEY]


def test_a_page_cache_log_keeps_its_files_for_a_few_batches() -> None:
    rig = LogRig(DirectoryConfig(), LogConfig(index_interval_bytes=200, durability=PAGE_CACHE))
    fill(rig, 20)
    assert checkpoint(rig) == 20
    fill(rig, 15)
    writes = rig.disk.exists(snapshot_path(rig.log().directory, 20)), rig.log().segments[0].offsets.flushed
    assert checkpoint(rig) == 35
    assert writes == (True, rig.log().segments[0].offsets.flushed)
    assert list(rig.log().checkpoint.snapshot_offsets) == [20]
    entries = rig.log().segments[0].offsets.entries(), rig.log().segments[0].times.entries()
    fill(rig, 1)
    rig.kill()
    log = rig.log()
    assert rig.directory.recovered.scanned == log.size // 36
    assert (log.segments[0].offsets.entries(), log.segments[0].times.entries()) == entries
    state = log.producers.state(7)
    assert state is not None
    assert [batch[2] for batch in state[1]] == [31, 32, 33, 34, 35]
    # What a start found out is written once: the next one would have to find it again.
    fill(rig, 1)
    assert checkpoint(rig) == 37
    assert list(log.checkpoint.snapshot_offsets) == [37]
    fill(rig, 16)
    assert checkpoint(rig) == 53
    assert list(log.checkpoint.snapshot_offsets) == [53]


def test_data_after_a_checkpoint_is_scanned_even_if_the_files_look_older() -> None:
    rig = LogRig(DirectoryConfig(), LogConfig(durability=PAGE_CACHE))
    fill(rig, 3)
    checkpoint(rig)
    fill(rig, 3)
    assert checkpoint(rig) == 6
    size = rig.log().size
    fill(rig, 1)
    path = rig.log().segments[0].path()
    handle = rig.disk.open_write(path)
    rig.disk.pwrite(handle, b"\x7f", size)  # a huge offset, of a batch that is not whole
    rig.disk.pwrite(handle, b"\x7f", rig.log().size - 1)
    rig.disk.close(handle)
    rig.kill()
    assert rig.log().end_offset == 6
    assert rig.log().size == size
    fill(rig, 1)
    rig.kill()
    assert rig.log().end_offset == 7


def test_a_truncated_log_gets_a_new_written_point() -> None:
    rig = LogRig(DirectoryConfig(), LogConfig(durability=PAGE_CACHE))
    fill(rig, 3)
    checkpoint(rig)
    fill(rig, 3)
    assert checkpoint(rig) == 6
    rig.log().truncate_to(5)
    assert KEY not in rig.directory.checkpoints.written_points
    assert checkpoint(rig) == 5


def test_an_idle_log_is_not_captured_again(monkeypatch: pytest.MonkeyPatch) -> None:
    rig = LogRig(DirectoryConfig(), LogConfig(durability=PAGE_CACHE))
    fill(rig, 3)
    checkpoint(rig)
    fill(rig, 3)
    checkpoint(rig)
    looked: list[object] = []
    monkeypatch.setattr(rig.directory.checkpoints, "_capture", looked.append)
    checkpoint(rig)
    assert not looked


def test_the_snapshot_of_the_recovery_point_is_kept() -> None:
    rig = LogRig(OFTEN)
    fill(rig, 10)
    rig.settle()
    rig.directory.write_checkpoints()
    rig.settle()
    point = rig.directory.checkpoints.recovery_points[KEY]
    for _ in range(10):
        fill(rig, 10)
        rig.settle()
    assert point in rig.log().checkpoint.snapshot_offsets
    assert rig.disk.exists(snapshot_path(rig.log().directory, point))


def test_a_checkpoint_in_progress_does_not_outlive_a_truncation() -> None:
    rig = LogRig(OFTEN, LogConfig(index_interval_bytes=60))
    log = rig.log()
    for _ in range(8):
        append(log, [b"x" * 50])
        rig.turn()
        rig.sync.run()
    rig.directory.checkpoints.take()
    rig.turn()
    log.truncate_to(3)
    rig.settle()
    snapshots = {int(name[:20]) for name in rig.disk.list(log.directory) if name.endswith(".snapshot")}
    assert snapshots == log.checkpoint.snapshot_offsets.keys()
    assert rig.directory.checkpoints.written_points.get(KEY, 0) <= 3
    index = log.segments[0].offsets
    assert (len(rig.disk.read_file(index.path)) if rig.disk.exists(index.path) else 0) == 8 * index.flushed
    assert all(offset < 3 for offset, _ in log.segments[0].offsets.entries())
    append(log, [b"y" * 70])
    rig.settle()
    rig.directory.write_checkpoints()
    rig.settle()
    rig.kill()
    assert [len(batch) for batch in stored(rig.log())][-1] > 118


def test_epochs_that_could_not_be_saved_keep_a_log_out_of_checkpoints() -> None:
    rig = LogRig(OFTEN, LogConfig(durability=PAGE_CACHE))
    log = rig.log()
    append(log, [b"v"], 5)
    rig.turn()
    rig.files.fail("rename", OSError(errno.ENOSPC, "full"))
    rig.directory.checkpoints.take()
    rig.chores.run(2)
    rig.settle()
    assert KEY not in rig.directory.checkpoints.written_points
    assert not log.leader_epochs.saved
    append(log, [b"v"], 5)
    rig.settle()
    assert log.leader_epochs.saved
    rig.directory.checkpoints.take()
    rig.settle()
    assert rig.directory.checkpoints.written_points[KEY] == 2


def test_a_checkpoint_that_cannot_be_written_is_tried_again() -> None:
    rig = LogRig(OFTEN, LogConfig(index_interval_bytes=200))
    fill(rig, 10)
    rig.files.fail("pwrite", OSError(errno.ENOSPC, "full"))
    rig.settle()
    assert rig.directory.checkpoints.written_points.get(KEY) is None
    assert not rig.directory.offline
    fill(rig, 20)
    rig.settle()
    assert rig.directory.checkpoints.written_points[KEY] >= 10
    assert scanned_after_kill(rig) < 2500


def test_a_sync_that_fails_in_a_checkpoint_takes_the_directory_offline() -> None:
    rig = LogRig(DirectoryConfig(sync_method="fdatasync"))
    fill(rig, 3)
    rig.settle()
    rig.files.fail("sync_data", OSError(errno.EIO, "broken"))
    rig.directory.write_checkpoints()
    rig.settle()
    assert rig.directory.offline


def test_a_checkpoint_of_a_deleted_log_does_not_get_into_the_next_of_its_name() -> None:
    rig = LogRig(defaults=LogConfig(index_interval_bytes=60))
    fill(rig, 20)
    rig.settle()
    rig.directory.checkpoints.take()  # captured, and the worker is slow
    log = rig.log()
    rig.directory.delete_log(*KEY)
    append(rig.log(), [b"another life"])
    rig.turn()
    assert log is not rig.log()
    rig.settle()
    names = rig.disk.list(rig.log().directory)
    assert [name for name in names if name.endswith((".index", ".snapshot"))] == []


def test_a_checkpoint_whose_directory_is_gone_takes_it_offline() -> None:
    rig = LogRig()
    fill(rig, 3)
    rig.settle()
    rig.files.fail("rename", FileNotFoundError(errno.ENOENT, "gone"))
    rig.directory.checkpoints.take(recovery=True)
    rig.settle()
    fill(rig, 1)
    rig.settle()

    def root_is_gone(source: str, _target: str) -> None:
        if source.startswith(f"{ROOT}/{RECOVERY_POINTS_FILE}"):
            raise FileNotFoundError(errno.ENOENT, "gone")

    rig.files.before("rename", root_is_gone)
    rig.directory.checkpoints.take(recovery=True)
    rig.settle()
    assert rig.directory.offline
    assert "gone" in rig.directory.problem


def test_nothing_of_an_unwritten_batch_gets_into_a_checkpoint() -> None:
    rig = LogRig(OFTEN, LogConfig(index_interval_bytes=60))
    fill(rig, 3)
    rig.settle()
    log = rig.log()
    for n in range(3, 6):
        append(log, [b"x" * 50], sender=Sender(7, 0, n))
    rig.directory.checkpoints.take()
    rig.calls.pop()()  # it looks at the logs; the writer does not yet
    rig.chores.run()
    log.go_offline()
    rig.kill()
    log = rig.log()
    assert log.end_offset == 3
    state = log.producers.state(7)
    assert state is not None
    assert state[1][-1][0] == 2
    assert snapshot_path(log.directory, 3) in [f"{log.directory}/{name}" for name in rig.disk.list(log.directory)]


def test_a_segment_that_rolls_right_after_a_checkpoint_gets_its_last_entry() -> None:
    """Else its index stays behind for good, and a compacted log is never cleaned from there on."""
    rig = LogRig(defaults=LogConfig(internal_segment_bytes=200))
    log = rig.log()
    for number in range(6):
        append(log, [b"x" * 50], timestamp=1_700_000_000_000 + number)
        rig.settle()
        rig.directory.checkpoints.take()
        rig.settle()
    assert len(log.segments) > 2
    for segment in log.segments[:-1]:
        assert segment.times.flushed == len(segment.times) == 1


def test_many_logs_are_checkpointed_in_chunks() -> None:
    rig = LogRig(OFTEN)
    for n in range(150):
        append(rig.log("many", n), [b"x"])
    rig.settle()
    rig.directory.write_checkpoints()
    rig.turn()
    assert len(rig.chores.waiting) == 2  # the first 64 logs, and the other checkpoint files
    rig.settle()
    assert len(rig.directory.checkpoints.recovery_points) == 150


def test_a_deleted_log_leaves_no_point() -> None:
    rig = LogRig(OFTEN)
    fill(rig, 20)
    rig.settle()
    rig.directory.delete_log("orders", 0)
    rig.directory.write_checkpoints()
    rig.settle()
    assert decode_offsets(rig.disk.read_file(f"{ROOT}/{RECOVERY_POINTS_FILE}")) == {}
    assert read_written_points(rig.disk, ROOT) == {}


def test_a_truncation_lowers_the_recovery_point_on_disk() -> None:
    rig = LogRig(OFTEN)
    fill(rig, 20)
    rig.settle()
    rig.directory.write_checkpoints()
    rig.settle()
    rig.log().truncate_to(4)
    assert decode_offsets(rig.disk.read_file(f"{ROOT}/{RECOVERY_POINTS_FILE}"))[KEY] == 4
    assert read_written_points(rig.disk, ROOT) == {}
    rig.crash()
    assert len(stored(rig.log())) == 4


def test_checkpoints_of_many_logs_are_further_apart() -> None:
    rig = LogRig(DirectoryConfig(checkpoint_bytes=1000, checkpoint_batch_bytes=0), LogConfig(durability=PAGE_CACHE))

    def taken_for(logs: int, batches: int) -> int:
        before = rig.directory.checkpoints.taken
        for _ in range(batches):
            for number in range(logs):
                append(rig.log("orders", number), [b"x" * 50])
            rig.settle()
        return rig.directory.checkpoints.taken - before

    assert taken_for(60, 5) >= 5
    taken_for(80, 1)
    assert taken_for(80, 5) == 0


def test_a_checkpoint_knows_nothing_of_what_is_still_to_be_written() -> None:
    """It falls due while the writer hands a batch to the worker: a retry after a crash is no duplicate then."""
    config = LogConfig(durability=PAGE_CACHE, segment_bytes=MIB)
    rig = LogRig(
        DirectoryConfig(checkpoint_bytes=900_000, checkpoint_batch_bytes=0, inline_write_bytes=2 * MIB), config
    )
    orders = rig.log()
    others = rig.log("others")
    append(orders, [b"x" * 800_000], sender=Sender(7, 0, 0))
    append(others, [b"first"])
    rig.settle()
    assert rig.directory.checkpoints.taken == 0
    rig.eager = False
    append(orders, [b"x" * 800_000], sender=Sender(7, 0, 1))  # for a new segment, which the worker makes
    append(others, [b"x" * 110_000])
    for _ in range(5):
        rig.turn()
        rig.chores.run()
    assert rig.directory.checkpoints.taken == 1
    assert orders.written_offset == 1
    rig.disk.kill()
    rig.open()
    assert append(rig.log(), [b"x" * 800_000], sender=Sender(7, 0, 1)) == 1


def test_a_checkpoint_does_not_wait_for_the_sync_of_a_deleted_log() -> None:
    rig = LogRig()
    append(rig.log(), [b"v"])
    rig.settle()
    append(rig.log(), [b"v"])
    rig.turn()
    rig.directory.checkpoints.take(recovery=True)
    rig.turn()
    rig.chores.run()
    assert not rig.directory.checkpoints.idle
    rig.directory.delete_log("orders", 0)
    rig.sync.waiting.clear()
    rig.turn()
    rig.chores.run()
    rig.turn()
    assert rig.directory.checkpoints.idle
