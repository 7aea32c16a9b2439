"""Links to the files of a cut."""

from __future__ import annotations

import os
from pathlib import Path

from moldau.core.log.file_names import is_deleted_directory
from moldau.core.log.log_dirs.backup_snapshot import DirectorySnapshot, LogSnapshot, SegmentSnapshot
from moldau.core.offline.backup.staging_area import StagingArea, remove_stale_staging

FIRST, SECOND, THIRD = (f"{base:020d}" for base in (0, 10, 20))


def cut(root: Path, *segments: SegmentSnapshot, end: int = 25, name: str = "orders") -> DirectorySnapshot:
    return DirectorySnapshot(
        str(root),
        [
            LogSnapshot(
                topic=name, partition=0, start_offset=0, end_offset=end, watermark=end, point=0, segments=list(segments)
            )
        ],
    )


def partition(root: Path, *names: str) -> None:
    (root / "orders-0").mkdir()
    for name in names:
        (root / "orders-0" / name).write_bytes(b"12345678")


def taken(staging: StagingArea) -> dict[str, int | None]:
    return {piece.name.removeprefix("orders-0/"): piece.size for piece in staging.pieces}


def test_files_are_found_under_the_names_they_have_by_now(tmp_path: Path) -> None:
    partition(
        tmp_path,
        f"{FIRST}.log.deleted",
        f"{FIRST}.index.deleted",
        f"{SECOND}.log",
        f"{THIRD}.log",
        f"{25:020d}.snapshot",
        f"{26:020d}.snapshot",
        "leader-epoch-checkpoint",
    )
    staging = StagingArea(str(tmp_path))
    wanted = [
        SegmentSnapshot(base_offset=0, size=8, suffix="", settled=True),
        SegmentSnapshot(base_offset=10, size=8, suffix=".swap", settled=True),
        SegmentSnapshot(base_offset=20, size=5, suffix="", settled=False),
    ]
    assert staging.take(cut(tmp_path, *wanted)) == []
    assert taken(staging) == {
        f"{FIRST}.log": 8,
        f"{FIRST}.index": None,
        f"{SECOND}.log": 8,
        f"{THIRD}.log": 5,
        "leader-epoch-checkpoint": None,
        f"{25:020d}.snapshot": None,
    }
    (tmp_path / "orders-0" / f"{SECOND}.log").unlink()
    assert all(Path(piece.path).read_bytes() == b"12345678" for piece in staging.pieces)
    staging.close()
    assert [path.name for path in tmp_path.iterdir()] == ["orders-0"]


def test_a_partition_with_missing_files_is_named(tmp_path: Path) -> None:
    partition(tmp_path)
    staging = StagingArea(str(tmp_path))
    empty = SegmentSnapshot(base_offset=10, size=0, suffix="", settled=False)
    full = SegmentSnapshot(base_offset=0, size=8, suffix="", settled=True)
    assert staging.take(cut(tmp_path, full, empty)) == [f"{tmp_path}/orders-0/{FIRST}.log"]
    assert staging.take(cut(tmp_path, full, name="gone")) == [f"{tmp_path}/gone-0"]
    assert staging.take(cut(tmp_path, empty, name="never-written")) == []
    staging.close()


def test_indexes_are_cut_at_the_snapshot_offset(tmp_path: Path) -> None:
    partition(tmp_path, f"{FIRST}.log")
    offsets = b"".join(number.to_bytes(4, "big") for number in (4, 100, 9, 200, 14, 300))
    (tmp_path / "orders-0" / f"{FIRST}.index").write_bytes(offsets)
    staging = StagingArea(str(tmp_path))
    staging.take(cut(tmp_path, SegmentSnapshot(base_offset=0, size=8, suffix="", settled=False), end=10))
    assert taken(staging)[f"{FIRST}.index"] == 16
    staging.close()


def test_snapshots_of_the_metadata_that_are_newer_are_left_out(tmp_path: Path) -> None:
    directory = tmp_path / "__cluster_metadata-0"
    directory.mkdir()
    for offset in (5, 10, 11):
        (directory / f"{offset:020d}-0000000001.checkpoint").write_bytes(b"x")
    staging = StagingArea(str(tmp_path))
    staging.take_metadata_snapshots()
    (directory / f"{5:020d}-0000000001.checkpoint").unlink()
    staging.take(
        cut(
            tmp_path,
            SegmentSnapshot(base_offset=0, size=0, suffix="", settled=False),
            end=10,
            name="__cluster_metadata",
        )
    )
    assert [int(piece.name.partition("/")[2][:20]) for piece in staging.pieces] == [5, 10]
    staging.close()


def test_the_staging_area_of_a_killed_backup_is_removed(tmp_path: Path) -> None:
    staging = StagingArea(str(tmp_path))
    left = tmp_path / staging.path.rpartition("/")[2].replace("-0.", "-0.", 1)
    assert is_deleted_directory(left.name)
    remove_stale_staging(str(tmp_path))
    assert left.exists()  # its owner lives
    os.close(staging._lock)
    remove_stale_staging(str(tmp_path))
    assert not left.exists()
