"""Putting a run on the disk, and taking it off again."""

from __future__ import annotations

import errno
from typing import Any

import pytest

from moldau.core.base.ids import uuid_text
from moldau.core.log.config import LogConfig
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.write_path.pending_write import JOIN_PIECES, PendingWrite, WriteRollbackFailed, write_pending
from tests.support.log.log_rig import ROOT, TOPIC_ID, LogRig, append

DIRECTORY = f"{ROOT}/orders-0"


def gathered(
    rig: LogRig, count: int = 3, size: int = 10, config: LogConfig | None = None
) -> tuple[PartitionLog, PendingWrite]:
    log = rig.log(config=config)
    for _ in range(count):
        append(log, [b"x" * size])
    run = log.take_pending_write()
    assert run is not None
    return log, run


def content(run: PendingWrite) -> bytes:
    return b"".join(bytes(piece) for part in run.parts for piece in part.pieces)


def test_the_first_run_makes_the_directory_with_its_topics_id() -> None:
    rig = LogRig()
    _, run = gathered(rig)
    assert run.batches == 3
    write_pending(rig.files, run)
    assert rig.disk.list(DIRECTORY) == ["00000000000000000000.log", "partition.metadata"]
    assert uuid_text(TOPIC_ID).encode() in rig.disk.read_file(f"{DIRECTORY}/partition.metadata")
    assert rig.disk.read_file(f"{DIRECTORY}/00000000000000000000.log") == content(run)


@pytest.mark.parametrize(("count", "size"), [(3, 10), (JOIN_PIECES, 10), (700, 1000)])
@pytest.mark.parametrize("most", [7, 100_000])
def test_short_writes_are_completed(count: int, size: int, most: int) -> None:
    rig = LogRig()
    _, run = gathered(rig, count, size)

    class Short:
        """Takes at most `most` bytes a call."""

        def __getattr__(self, name: str) -> Any:
            return getattr(rig.disk, name)

        def writev(self, handle: int, buffers: list[bytes]) -> int:
            taken = b"".join(buffers)[:most]
            return rig.disk.writev(handle, [taken])

    if count == 700 and most == 7:
        return  # the same code, only slower
    write_pending(Short(), run)  # type: ignore[arg-type]
    assert rig.disk.read_file(f"{DIRECTORY}/00000000000000000000.log") == content(run)


def test_a_full_disk_leaves_the_file_as_it_was() -> None:
    rig = LogRig()
    log, run = gathered(rig)
    write_pending(rig.files, run)
    log.write_completed(run)
    before = rig.disk.read_file(log.segments[0].path())
    _, second = gathered(rig, 5)
    rig.disk.capacity = sum(len(node.content) for node in rig.disk._names.values()) + 200
    with pytest.raises(OSError, match=r".") as caught:
        write_pending(rig.files, second)
    assert caught.value.errno == errno.ENOSPC
    assert rig.disk.read_file(log.segments[0].path()) == before


def test_segments_that_a_failed_run_began_are_removed() -> None:
    rig = LogRig()
    _, run = gathered(rig, 10, 50, LogConfig(segment_bytes=300))
    assert len(run.parts) == 5
    rig.files.before("writev", lambda handle, _: rig.files.calls["writev"] == 4 and rig.files.fail("writev", full()))
    with pytest.raises(OSError, match="full"):
        write_pending(rig.files, run)
    assert rig.disk.list(DIRECTORY) == ["00000000000000000000.log", "partition.metadata"]
    assert rig.disk.read_file(f"{DIRECTORY}/00000000000000000000.log") == b""


def test_a_segment_that_cannot_be_opened_needs_no_cutting_back() -> None:
    """The process has no descriptor left: only this run fails."""
    rig = LogRig()
    log, run = gathered(rig)
    rig.files.fail("open_append", OSError(errno.EMFILE, "too many"))
    with pytest.raises(OSError, match="too many"):
        write_pending(rig.files, run)
    write_pending(rig.files, run)
    log.write_completed(run)
    assert rig.disk.read_file(log.segments[0].path()) == content(run)


def test_a_failed_truncation_after_a_failed_write_raises_rollback_failed() -> None:
    rig = LogRig()
    _, run = gathered(rig)
    rig.files.fail("writev", full())
    rig.files.fail("truncate", OSError(errno.EIO, "broken"))
    with pytest.raises(WriteRollbackFailed, match="broken"):
        write_pending(rig.files, run)


def full() -> OSError:
    return OSError(errno.ENOSPC, "full")


def test_a_directory_that_is_gone_is_not_made_again() -> None:
    """Its disk may be: what lies under its name then is another one's."""
    rig = LogRig(defaults=LogConfig(segment_bytes=300))
    log = rig.log()
    append(log, [b"x" * 200])
    rig.settle()
    for name in rig.disk.list(log.directory):
        rig.disk.unlink(f"{log.directory}/{name}")
    rig.disk.remove_directory(log.directory)
    append(log, [b"x" * 200])
    rig.turn()
    assert rig.directory.offline
    assert "No such file" in rig.directory.problem
    assert not rig.disk.exists(log.directory)


@pytest.mark.parametrize("gone", [".lock", None])
def test_a_root_that_is_not_ours_gets_no_directory(gone: str | None) -> None:
    rig = LogRig()
    _, run = gathered(rig)
    if gone is not None:
        rig.disk.unlink(f"{ROOT}/{gone}")
        with pytest.raises(FileNotFoundError):
            write_pending(rig.files, run)
    else:
        write_pending(rig.files, run)
    assert rig.disk.exists(DIRECTORY) == (gone is None)
