"""When snapshots are due, and what happens to those that cannot be written."""

from __future__ import annotations

import pytest

from moldau.core.base.executors import InlineExecutor
from moldau.core.quorum import snapshot_generator
from moldau.core.quorum.environment import QuorumEnvironment
from moldau.core.quorum.snapshot import SnapshotId, SnapshotStore
from moldau.core.quorum.snapshot_generator import SnapshotGenerator
from moldau.core.quorum.voters import VoterSet
from tests.support.faults.memory_files import MemoryFiles
from tests.support.manual_clock import ManualClock
from tests.support.metadata.manual_log import Deferred

ID = SnapshotId(5, 1)


def taker(files: MemoryFiles, deferred: Deferred, taken: list[SnapshotId]) -> SnapshotGenerator:
    files.make_directory("/d")
    host = QuorumEnvironment(files, ManualClock(), InlineExecutor(), deferred)
    return SnapshotGenerator(SnapshotStore(files, "/d"), host, 100, taken.append)


def test_a_snapshot_is_due_after_enough_bytes_unless_one_is_being_written() -> None:
    files = MemoryFiles()
    deferred = Deferred()
    taken = list[SnapshotId]()
    snapshots = taker(files, deferred, taken)
    snapshots.appended_bytes = 99
    assert not snapshots.due
    snapshots.appended_bytes = 100
    assert snapshots.due
    snapshots.take(ID, VoterSet(()), iter([b"a"]), 0)
    snapshots.appended_bytes = 100
    assert not snapshots.due
    deferred.run()
    assert taken == [ID]
    assert snapshots.due


def test_a_snapshot_is_due_after_a_long_replay(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_generator, "REPLAY_BYTES", 10)
    snapshots = taker(MemoryFiles(), Deferred(), [])
    snapshots.appended_bytes = 50
    snapshots.replayed(25)
    assert not snapshots.due
    snapshots.replayed(24)
    assert snapshots.due


def test_a_snapshot_that_cannot_be_written_is_logged_and_not_used(caplog: pytest.LogCaptureFixture) -> None:
    files = MemoryFiles()
    deferred = Deferred()
    taken = list[SnapshotId]()
    snapshots = taker(files, deferred, taken)
    files.capacity = 0
    snapshots.take(ID, VoterSet(()), iter([]), 0)
    deferred.run()
    assert taken == []
    assert "could not be written" in caplog.text
