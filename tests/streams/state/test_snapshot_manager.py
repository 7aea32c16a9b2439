"""A restart begins with a snapshot that fits the changelog and the program; of every other one it says why not."""

from __future__ import annotations

import logging
from collections.abc import Mapping

import polars as pl
import pytest

from moldau.client.consumer.fingerprints import RecordIdentity
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.streams.state.snapshot_file import PendingSnapshot
from moldau.streams.state.snapshot_manager import ChangelogExtent, FingerprintReader, Partition, StateSnapshotManager
from tests.support.faults.memory_files import MemoryFiles

PLACE = ("app-t-changelog", 3)
FITS = ChangelogExtent(b"i" * 16, 0, 100)
HOUR_MS = 3_600_000


def unchanged(offsets: Mapping[Partition, int]) -> dict[Partition, RecordIdentity]:
    return dict.fromkeys(offsets, RecordIdentity(3, "fingerprint"))


class State:
    def __init__(self) -> None:
        self.offset = 50
        self.taken = 0

    def snapshot(self) -> PendingSnapshot:
        self.taken += 1
        return PendingSnapshot(self.offset, "n by page", b"times", lambda: [pl.DataFrame({"n": [self.taken]})])


class SnapshottedTask:
    """A task's state and its snapshots, on files in memory."""

    def __init__(self) -> None:
        self.files = MemoryFiles()
        self.now_ms = 0
        self.state = State()
        self.snapshots = self.started()
        assert self.snapshots.find(PLACE, FITS, "n by page", unchanged) is None

    def started(self, interval_ms: int = 1000) -> StateSnapshotManager:
        return StateSnapshotManager("/state/app", interval_ms, self.files, lambda: self.now_ms, fingerprints=unchanged)

    def take(self, *, last: bool = False) -> None:
        self.snapshots.take(lambda: {PLACE: self.state}, last=last)
        if self.snapshots._writing is not None:
            self.snapshots._writing.join()


def test_a_snapshot_is_found_again_with_its_rows() -> None:
    task = SnapshottedTask()
    task.take(last=True)
    found = task.started().find(PLACE, FITS, "n by page", unchanged)
    assert found is not None
    assert (found.offset, found.times, next(iter(found.frames))["n"].to_list()) == (50, b"times", [1])
    assert task.started(0).find(PLACE, FITS, "n by page", unchanged) is None  # switched off


def test_only_changes_are_saved_and_not_too_often() -> None:
    task = SnapshottedTask()
    task.take()
    assert task.state.taken == 0
    task.now_ms = 1000
    task.take()
    task.take()
    assert task.state.taken == 1
    task.now_ms = 2000
    task.take()
    assert task.state.taken == 1
    task.state.offset = 51
    task.now_ms = 3000
    task.take()
    assert task.state.taken == 2
    task.now_ms += 2 * HOUR_MS  # compaction goes on: the snapshot has to stay young
    task.take()
    assert task.state.taken == 3


@pytest.mark.parametrize(
    ("extent", "shape", "after_ms", "said"),
    [
        (ChangelogExtent(b"j" * 16, 0, 100), "n by page", 0, "was recreated"),
        (
            ChangelogExtent(b"i" * 16, 0, 49),
            "n by page",
            0,
            "ahead of the changelog: it is at offset 50, and the changelog ends at 49",
        ),
        (ChangelogExtent(b"i" * 16, 51, 100), "n by page", 0, "starts at offset 51, after"),
        (FITS, "n by user", 0, "holds n by page, and the program needs n by user"),
        (FITS, "n by page", 13 * HOUR_MS, "46800 s old, and delete.retention.ms of app-t-changelog is 86400000"),
    ],
)
def test_a_snapshot_that_does_not_match_the_changelog_is_not_used(
    extent: ChangelogExtent, shape: str, after_ms: int, said: str, caplog: pytest.LogCaptureFixture
) -> None:
    task = SnapshottedTask()
    task.take(last=True)
    task.now_ms += after_ms
    with caplog.at_level(logging.WARNING):
        assert task.started().find(PLACE, extent, shape, unchanged) is None
    assert said in caplog.text
    assert "the whole changelog is read instead" in caplog.text


def test_a_damaged_snapshot_is_not_used(caplog: pytest.LogCaptureFixture) -> None:
    task = SnapshottedTask()
    task.take(last=True)
    path = "/state/app/app-t-changelog-3.snapshot"
    task.files.write_file(path, task.files.read_file(path)[:-1])
    with caplog.at_level(logging.WARNING):
        assert task.started().find(PLACE, FITS, "n by page", unchanged) is None
    assert "it is corrupt: it is truncated" in caplog.text


def test_a_full_disk_is_logged_and_the_next_snapshot_succeeds(caplog: pytest.LogCaptureFixture) -> None:
    task = SnapshottedTask()
    task.files.capacity = 10
    with caplog.at_level(logging.WARNING):
        task.take(last=True)
    assert "cannot write snapshots to /state/app" in caplog.text
    task.files.capacity = None
    task.take(last=True)
    assert task.started().find(PLACE, FITS, "n by page", unchanged) is not None


@pytest.mark.parametrize(
    ("saved", "current", "log_start", "is_used", "warning"),
    [
        ("a", "a", 0, True, ""),
        ("a", "b", 0, False, "another record at offset 49"),
        ("a", "b", 10, False, "another record at offset 49"),
        ("a", None, 0, False, "cannot be verified"),
        (None, "b", 0, False, "normal after an upgrade"),
        ("a", None, 50, True, "is used although"),
    ],
    ids=["same", "other", "other with retention", "compacted", "saved without", "the log cannot replace it"],
)
def test_a_snapshot_needs_the_changelog_to_confirm_its_last_record(
    saved: str | None,
    current: str | None,
    log_start: int,
    is_used: bool,
    warning: str,
    caplog: pytest.LogCaptureFixture,
) -> None:
    def changelog(last_record: str | None) -> FingerprintReader:
        return lambda offsets: {PLACE: RecordIdentity(3, last_record)} if last_record and offsets == {PLACE: 49} else {}

    task = SnapshottedTask()
    task.snapshots._fingerprints = changelog(saved)
    task.take(last=True)
    snapshot = task.started().find(PLACE, FITS._replace(first=log_start), "n by page", changelog(current))
    assert (snapshot is not None) is is_used
    assert warning in caplog.text if warning else not caplog.text


@pytest.mark.parametrize(("epoch_end", "is_used"), [(49, False), (50, True)])
def test_the_epoch_decides_if_the_last_record_and_the_log_start_are_gone(
    epoch_end: int, is_used: bool, caplog: pytest.LogCaptureFixture
) -> None:
    task = SnapshottedTask()
    task.take(last=True)
    extent = FITS._replace(first=10, epoch_end={3: (3, epoch_end)}.get)
    assert (task.started().find(PLACE, extent, "n by page", lambda _: {}) is not None) is is_used
    assert "Delete it" not in caplog.text


def test_a_snapshot_of_an_empty_changelog_needs_no_confirmation() -> None:
    task = SnapshottedTask()
    task.state.offset = 0
    task.take(last=True)
    assert task.started().find(PLACE, FITS, "n by page", unchanged) is not None


def test_no_snapshot_is_written_while_its_last_record_cannot_be_read(caplog: pytest.LogCaptureFixture) -> None:
    def unreachable(_offsets: object) -> dict[tuple[str, int], str]:
        raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, "the broker is down")

    task = SnapshottedTask()
    task.snapshots._fingerprints = unreachable
    task.take(last=True)
    assert "the broker is down" in caplog.text
    assert task.started().find(PLACE, FITS, "n by page", unchanged) is None
