"""The audit log on a disk that fails, and after a power loss."""

from __future__ import annotations

import errno

import pytest

from moldau.security.audit.events import AuditEventFactory, AuditEventType
from moldau.security.audit.files import AuditFiles
from moldau.security.audit.journal import AuditFileEnd, AuditJournal, file_name, first_sequence
from moldau.security.audit.verification import AuditVerification, verify
from tests.support.faults.memory_files import MemoryFiles

MAKER = AuditEventFactory("c", 1, "r")
EVENT = MAKER.event(AuditEventType.ADMINISTRATION, 0, {"a": "b"})


def journal(files: AuditFiles, file_bytes_max: int = 1 << 20) -> AuditJournal:
    return AuditJournal(files.end(), file_bytes_max, lambda told: MAKER.event(AuditEventType.OPENED, 0, told))


def verdict(disk: MemoryFiles) -> AuditVerification:
    names = [name for name in disk.list("/audit") if first_sequence(name)]
    return verify((name, disk.read_file(f"/audit/{name}").splitlines(keepends=True)) for name in names)


def test_written_events_survive_a_crash_and_the_chain_continues() -> None:
    disk = MemoryFiles()
    for run in range(3):
        files = AuditFiles(disk, "/audit", 1 << 30)
        lines = journal(files)
        files.write(lines.write([EVENT] * 5))
        disk.crash(seed=run)
        found = verdict(disk)
        assert (found.problems, found.lines) == ([], 6 * (run + 1))


@pytest.mark.parametrize("seed", range(20))
def test_a_crash_within_a_line_leaves_a_log_that_verifies(seed: int) -> None:
    """Half a line stays where it is; the next run says how long it is."""
    disk = MemoryFiles()
    files = AuditFiles(disk, "/audit", 1 << 30)
    lines = journal(files)
    files.write(lines.write([EVENT]))
    (write,) = lines.write([EVENT] * 3)
    handle = disk.open_append(f"/audit/{write.name}")
    disk.writev(handle, [b"".join(write.lines)[: 50 + seed * 37]])
    disk.kill()
    files = AuditFiles(disk, "/audit", 1 << 30)
    files.write(journal(files).write([EVENT]))
    found = verdict(disk)
    assert found.problems == []
    assert any("follows an unclean shutdown" in remark for remark in found.remarks)


def test_a_write_that_failed_is_done_again() -> None:
    disk = MemoryFiles()
    files = AuditFiles(disk, "/audit", 1 << 30)
    lines = journal(files, 1500)
    files.write(lines.write([EVENT]))
    writes = lines.write([EVENT] * 10)
    assert len(writes) > 2
    disk.capacity = 2500
    for _ in range(3):
        with pytest.raises(OSError) as full:
            files.write(writes)
        assert full.value.errno == errno.ENOSPC
    disk.capacity = None
    files.write(writes)
    found = verdict(disk)
    assert (found.problems, found.last.sequence) == ([], lines.sequence)


def test_the_oldest_files_make_room() -> None:
    disk = MemoryFiles()
    files = AuditFiles(disk, "/audit", 5000)
    lines = journal(files, 1000)
    for _ in range(50):
        files.write(lines.write([EVENT]))
    assert sum(len(disk.read_file(f"/audit/{name}")) for name in disk.list("/audit")) < 7000
    found = verdict(disk)
    assert found.problems == []
    assert found.first > 1
    assert "older files are not here" in found.remarks[0]
    files.close()
    assert disk.open_handles() == []


def test_a_file_without_a_complete_line_does_not_break_the_chain() -> None:
    disk = MemoryFiles()
    assert AuditFiles(disk, "/audit", 1).end() == AuditFileEnd()
    files = AuditFiles(disk, "/audit", 1 << 30)
    lines = journal(files)
    files.write(lines.write([EVENT]))
    for begun in (b"", b'{"specver'):
        handle = disk.open_append(f"/audit/{file_name(3)}")
        disk.writev(handle, [begun])
        assert AuditFiles(disk, "/audit", 1).end() == AuditFileEnd(sequence=2, chain=lines.chain, torn=0, closed=False)
    files = AuditFiles(disk, "/audit", 1 << 30)
    files.write(journal(files).write([EVENT]))
    assert (verdict(disk).problems, verdict(disk).lines) == ([], 4)
