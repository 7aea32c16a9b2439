"""A tiered log stores its producers and its start before it deletes local segments."""

from __future__ import annotations

import errno

import pytest

from moldau.core.base.executors import do_nothing
from moldau.core.log.config import LogConfig
from moldau.core.log.file_names import snapshot_path
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.producer_state.state_manager import DuplicateBatch
from moldau.core.log.remote.local_start import LocalStart
from moldau.core.log.retention import delete_local_copies, expired_local_copies
from moldau.core.protocol.batch import ProducerSequence, Record, build_batch
from tests.support.log.log_rig import LogRig, append

BATCH = build_batch(
    [Record(offset=0, timestamp=1_700_000_000_000, key=None, value=b"first")], producer=ProducerSequence(7, 0, 0)
)


@pytest.fixture
def rig() -> LogRig:
    """The producer's only batch is in the first of two segments."""
    rig = LogRig(defaults=LogConfig(remote_storage_enable=True, local_retention_bytes=1))
    rig.log().append(BATCH, 0)
    rig.settle()
    rig.log().roll_soon()
    rig.settle()
    append(rig.log(), [b"second", b"third"])
    rig.settle()
    return rig


def delete(rig: LogRig) -> PartitionLog:
    """One round of the partition's task, after the first segment was uploaded."""
    log = rig.log()
    log.local_start = log.local_start or LocalStart(log, rig.directory.in_background)
    delete_local_copies(log, 1, rig.clock.wall_ms(), do_nothing)
    return log


def delete_and_settle(rig: LogRig) -> None:
    for _ in range(2):
        log = delete(rig)
        rig.settle()
    assert (log.earliest_offset, log.start_offset) == (0, 1)


@pytest.mark.parametrize("snapshot", ["queued", "written", "torn", "lost in a crash"])
def test_a_producer_with_only_remote_batches_is_known_after_a_power_cut(rig: LogRig, snapshot: str) -> None:
    if snapshot == "lost in a crash":
        rig.crash()
    elif snapshot != "queued":
        rig.directory.checkpoints.take()
        rig.settle()
    if snapshot == "torn":
        rig.disk.write_file(snapshot_path(rig.log().directory, 1), b"")
    delete_and_settle(rig)
    rig.crash()
    assert isinstance(rig.log().append(BATCH, 0), DuplicateBatch)


def test_recovery_takes_the_snapshots_of_the_rolls_that_it_replays(rig: LogRig) -> None:
    queued = rig.log().checkpoint.snapshots
    rig.crash()
    assert rig.log().checkpoint.snapshots == queued != ()


def test_a_truncation_during_the_deletion_does_not_lose_the_remote_part(rig: LogRig) -> None:
    while not delete(rig).start_offset:
        rig.settle()
    rig.turn()
    rig.log().truncate_to(1)
    rig.settle()
    rig.crash()
    assert (rig.log().earliest_offset, rig.log().start_offset) == (0, 1)


def test_nothing_is_deleted_until_the_snapshot_can_be_written(rig: LogRig) -> None:
    delete(rig)
    rig.files.fail("sync_data", OSError(errno.ENOSPC, "no space"))
    rig.settle()
    assert delete(rig).start_offset == 0
    delete_and_settle(rig)


def test_a_record_from_the_future_does_not_keep_its_local_copy() -> None:
    rig = LogRig(
        defaults=LogConfig(remote_storage_enable=True, local_retention_ms=1000, message_timestamp_after_max_ms=10**12)
    )
    rig.log().append(build_batch([Record(0, rig.clock.wall_ms() + 10**11, None, b"early")]), 0)
    rig.settle()
    written_ms = rig.disk.modified_ms(rig.log().segments[0].path())
    assert [expired_local_copies(rig.log(), written_ms + age_ms) for age_ms in (1000, 1001)] == [0, 1]
