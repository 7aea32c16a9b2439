"""What is found in a partition's files, and what a repair makes of it."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.core.base.errors import CorruptData, StorageError
from moldau.core.base.files import OsFiles
from moldau.core.log.segments.preallocation import PREALLOCATE_BYTES
from moldau.core.offline.verify_repair import (
    batches_of,
    index_entries,
    lock_log_directory,
    partitions_below,
    repair_partition,
    verify_partition,
)
from moldau.core.protocol.batch import Record, build_batch

FILES = OsFiles()
BATCH_BYTES = 3000


def batch(base: int, count: int = 2) -> bytes:
    records = [Record(base + n, 1000 + base + n, None, b"x" * (BATCH_BYTES // count), ()) for n in range(count)]
    return build_batch(records, base_offset=base)


def partition(tmp_path: Path, *, segments: int = 3) -> Path:
    """Segments of four batches of two records each, with indexes."""
    path = tmp_path / "orders-0"
    path.mkdir()
    for number in range(segments):
        base = number * 8
        (path / f"{base:020d}.log").write_bytes(b"".join(batch(base + 2 * n) for n in range(4)))
    found = verify_partition(str(path), FILES)
    assert {problem.repair for problem in found.problems} <= {"rebuilt"}
    repair_partition(found, FILES)
    (path / f"{8 * (segments - 1):020d}.index").unlink(missing_ok=True)
    return path


def test_an_intact_partition_verifies_without_problems(tmp_path: Path) -> None:
    path = partition(tmp_path)
    found = verify_partition(str(path), FILES)
    assert (found.problems, found.cut) == ([], None)
    assert (found.segments, found.batches, found.records, found.start, found.end) == ([0, 8, 16], 12, 24, 0, 24)
    entries = index_entries(str(path / f"{8:020d}.index"))
    assert entries
    assert all(entry["offset"] in range(8, 16) for entry in entries)
    assert index_entries(str(path / f"{8:020d}.timeindex"))[-1] == {"timestamp": 1015, "offset": 15}


def test_partitions_are_found_in_or_below_a_path(tmp_path: Path) -> None:
    path = partition(tmp_path)
    assert partitions_below(str(tmp_path)) == [str(path)]
    assert partitions_below(f"{path}/") == [str(path)]
    (tmp_path / "empty").mkdir()
    with pytest.raises(StorageError, match="not a partition"):
        partitions_below(str(tmp_path / "empty"))


@pytest.mark.parametrize("damage", [b"\xff", b""])
def test_a_break_in_a_closed_segment_cuts_the_log_there(tmp_path: Path, damage: bytes) -> None:
    path = partition(tmp_path)
    middle = path / f"{8:020d}.log"
    content = bytearray(middle.read_bytes())
    at = len(batch(8)) + 100
    middle.write_bytes(bytes(content[:at]) + damage + (bytes(content[at + 1 :]) if damage else b""))
    found = verify_partition(str(path), FILES)
    assert found.cut == (8, len(batch(8)))
    assert found.problems[0].path == str(middle)
    assert "later segments renamed" in found.problems[0].repair
    repair_partition(found, FILES)
    again = verify_partition(str(path), FILES)
    assert (again.problems, again.segments, again.end) == ([], [0, 8], 10)
    assert (path / f"{16:020d}.log.damaged").exists()


def test_a_torn_end_is_cut(tmp_path: Path) -> None:
    path = partition(tmp_path)
    last = path / f"{16:020d}.log"
    last.write_bytes(last.read_bytes() + batch(24)[:50])
    found = verify_partition(str(path), FILES)
    assert [problem.repair for problem in found.problems] == ["truncated there"]
    repair_partition(found, FILES)
    again = verify_partition(str(path), FILES)
    assert (again.problems, again.end) == ([], 24)


@pytest.mark.parametrize("suffix", ["index", "timeindex"])
@pytest.mark.parametrize("damage", ["gone", "short", "wrong"])
def test_a_broken_index_is_made_anew(tmp_path: Path, suffix: str, damage: str) -> None:
    path = partition(tmp_path)
    index = path / f"{0:020d}.{suffix}"
    before = index.read_bytes()
    if damage == "gone":
        index.unlink()
    else:
        index.write_bytes(before[:-1] if damage == "short" else bytes(len(before) - 1) + b"\1")
    found = verify_partition(str(path), FILES)
    assert [(problem.path, problem.repair) for problem in found.problems] == [(str(index), "rebuilt")]
    repair_partition(found, FILES)
    assert index.read_bytes() == before


def test_overlapping_segments_are_reported_without_a_repair(tmp_path: Path) -> None:
    path = partition(tmp_path, segments=1)
    (path / f"{6:020d}.log").write_bytes(batch(8))
    found = verify_partition(str(path), FILES)
    assert [problem.repair for problem in found.problems if "below offset 8" in problem.what] == [""]


def test_each_batch_of_a_file_is_checked_for_damage(tmp_path: Path) -> None:
    path = partition(tmp_path, segments=1)
    file = path / f"{0:020d}.log"
    content = bytearray(file.read_bytes())
    content[-1] ^= 1
    file.write_bytes(content)
    assert [intact for _, _, intact in batches_of(str(file))] == [True, True, True, False]
    with pytest.raises(CorruptData):
        index_entries(str(file).replace(".log", ".none"))


def test_a_directory_that_a_broker_holds_is_not_repaired(tmp_path: Path) -> None:
    path = partition(tmp_path)
    lock_log_directory(str(path), FILES)
    (tmp_path / "meta.properties").write_text("")
    handle = FILES.lock(str(tmp_path / ".lock"))
    try:
        with pytest.raises(StorageError, match="stop it first"):
            lock_log_directory(str(path), FILES)
    finally:
        FILES.close(handle)
    (tmp_path / ".lock").unlink()
    (tmp_path / ".lock").mkdir()
    with pytest.raises(StorageError, match="cannot be locked: Is a directory"):
        lock_log_directory(str(path), FILES)


def test_preallocated_zeros_are_not_damage(tmp_path: Path) -> None:
    path = partition(tmp_path)
    newest = path / f"{16:020d}.log"
    content = newest.read_bytes()
    newest.write_bytes(content + bytes(PREALLOCATE_BYTES))
    assert verify_partition(str(path), FILES).problems == []
    assert len(list(batches_of(str(newest)))) == 4
    newest.write_bytes(content + bytes(100) + b"x")
    assert len(verify_partition(str(path), FILES).problems) == 1
    with pytest.raises(CorruptData):
        list(batches_of(str(newest)))
