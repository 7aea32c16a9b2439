"""Which losses a start finds, and that they are remembered."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.core.base.errors import CorruptData
from moldau.core.base.files import OsFiles, remove_tree, unlink_all
from moldau.core.log.config import LogConfig
from moldau.core.log.file_names import DAMAGE_FILE, segment_file, segment_paths
from moldau.core.log.segments.damage import DamageKind, load_damage, missing_records
from moldau.core.offline.verify_repair import repair_partition, verify_partition
from tests.support.log.log_rig import LogRig, append, stored

SMALL = LogConfig(internal_segment_bytes=400)


def stopped() -> tuple[LogRig, str, list[int]]:
    """A log that was shut down: its directory, and the offsets at which its segments begin and it ends."""
    rig = LogRig(defaults=SMALL)
    log = rig.log()
    for _ in range(20):
        append(log, [b"x" * 50])
        rig.settle()
    rig.shut_down()
    return rig, log.directory, [*(segment.base_offset for segment in log.segments), log.end_offset]


@pytest.mark.parametrize(("number", "kind"), [(0, DamageKind.HEAD), (2, DamageKind.GAP), (-2, DamageKind.TAIL)])
def test_a_missing_segment_is_found_and_remembered(number: int, kind: DamageKind) -> None:
    rig, directory, bounds = stopped()
    rig.disk.unlink(segment_paths(directory, bounds[number])[0])
    for _ in range(2):
        rig.open()
        assert rig.log().damage == missing_records(kind, bounds[number], bounds[number + 1])
        rig.shut_down()


def test_a_gap_without_index_files_is_left_to_whoever_knows_the_cleanup_policy() -> None:
    rig, directory, bounds = stopped()
    unlink_all(rig.disk, segment_paths(directory, bounds[2]))
    rig.open()
    assert (rig.log().damage, rig.log().gaps) == (None, ((bounds[2], bounds[3]),))


def test_deleted_records_are_no_damage_and_end_it() -> None:
    rig, directory, bounds = stopped()
    rig.disk.unlink(segment_paths(directory, bounds[1])[0])
    rig.open()
    rig.log().advance_start_offset(bounds[2])
    rig.log().forget_expired_damage()
    rig.settle()
    rig.kill()
    assert (rig.log().damage, rig.log().gaps) == (None, ())


def test_a_segment_that_vanishes_at_run_time_marks_the_log_as_damaged() -> None:
    rig, directory, bounds = stopped()
    rig.open()
    rig.disk.unlink(segment_paths(directory, bounds[1])[0])
    with pytest.raises(CorruptData):
        stored(rig.log())
    assert rig.log().damage is not None


def test_a_missing_partition_directory_is_noticed_after_a_crash() -> None:
    rig, directory, bounds = stopped()
    rig.open()
    remove_tree(rig.disk, directory)
    assert rig.kill().vanished == {("orders", 0): bounds[-1]}


def test_log_repair_accepts_a_gap(tmp_path: Path) -> None:
    rig, directory, bounds = stopped()
    unlink_all(rig.disk, segment_paths(directory, bounds[2]))
    for name in rig.disk.list(directory):
        (tmp_path / name).write_bytes(rig.disk.read_file(f"{directory}/{name}"))
    (tmp_path / DAMAGE_FILE).write_text(f"gap {bounds[2]} {bounds[3]} some are missing\n")
    found = verify_partition(str(tmp_path), OsFiles())
    assert [problem.what for problem in found.problems] == ["some are missing"]
    repair_partition(found, OsFiles())
    assert verify_partition(str(tmp_path), OsFiles()).problems == []
    for suffix in (".log", ".index", ".timeindex"):
        name = segment_file(bounds[2], suffix)
        rig.disk.write_file(f"{directory}/{name}", (tmp_path / name).read_bytes())
    rig.open()
    assert (rig.log().damage, rig.log().gaps) == (None, ())


def test_an_unreadable_damage_file_still_means_damage(tmp_path: Path) -> None:
    (tmp_path / DAMAGE_FILE).write_bytes(b"\xff")
    assert load_damage(OsFiles(), str(tmp_path)) is not None


@pytest.mark.parametrize("delay_ms", [0, 60_000])
def test_a_deleted_partition_is_not_missing_after_a_crash(delay_ms: int) -> None:
    rig, _, _ = stopped()
    directory = rig.open()
    rig.log().reconfigure(LogConfig(file_delete_delay_ms=delay_ms))
    directory.delete_log("orders", 0)
    assert rig.kill().vanished == {}


def test_a_segment_that_recovery_truncates_below_the_recovery_point_is_kept() -> None:
    rig, directory, bounds = stopped()
    path = segment_paths(directory, bounds[-2])[0]
    broken = rig.disk.read_file(path)[:-10]
    rig.disk.write_file(path, broken)
    for _ in range(2):
        rig.open()
        assert rig.log().end_offset == bounds[-1] - 1
        assert rig.disk.read_file(f"{path}.original") == broken
        rig.shut_down()
