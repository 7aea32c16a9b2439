"""Much is cut off a log in small steps, and whatever comes in between finds a whole log."""

from __future__ import annotations

import errno
from collections.abc import Callable

import pytest

from moldau.core.log import async_truncation
from moldau.core.log.config import LogConfig
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.write_path import preallocation_policy
from tests.support.log.log_batches import Sender
from tests.support.log.log_rig import LogRig, append, stored

BATCHES = 60
END = 41
SLICE = 5


@pytest.fixture(autouse=True)
def _everything_is_long(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(async_truncation, "LONG_BYTES", -1)
    monkeypatch.setattr(async_truncation, "SLICE_BATCHES", SLICE)
    monkeypatch.setattr(preallocation_policy, "APPENDS_FIRST", 1)


def filled(*, settled: bool = True) -> LogRig:
    """Two producers take turns, in segments of some batches and two leader epochs."""
    rig = LogRig(defaults=LogConfig(segment_bytes=1500, index_interval_bytes=100))
    log = rig.log()
    for number in range(BATCHES):
        append(log, [b"%d" % number], epoch=number // 50, sender=Sender(number % 2, 0, number // 2))
        rig.turn()
    if settled:
        rig.settle()
    return rig


def state(log: PartitionLog) -> tuple[object, ...]:
    ends = (log.start_offset, log.end_offset, log.written_offset)
    indexes = [(each.base_offset, each.size, each.offsets.entries()) for each in log.segments]
    return ends, indexes, log.producers.state(0), log.producers.state(1), log.leader_epochs.entries, stored(log)


def cut_at_once(rig: LogRig) -> tuple[object, ...]:
    rig.log().truncate_to(END)
    return state(rig.log())


@pytest.mark.parametrize("settled", [True, False], ids=["checkpointed", "fresh"])
def test_a_long_cut_leaves_what_a_short_one_does(settled: bool) -> None:
    rig = filled(settled=settled)
    log = rig.log()
    log.truncate_async(END)
    assert log.end_offset == BATCHES
    rig.settle()
    assert log.truncation is None
    assert state(log) == cut_at_once(filled(settled=settled))
    append(log, [b"new"], epoch=2, sender=Sender(1, 0, END // 2))
    rig.settle()
    before = state(log)[0], stored(log)
    rig.kill()
    assert (state(rig.log())[0], stored(rig.log())) == before


def test_no_turn_of_the_loop_looks_at_many_batches() -> None:
    rig = filled(settled=False)
    rig.directory.checkpoints.stopped = True  # so that no snapshot is near
    log = rig.log()
    log.checkpoint.snapshot_offsets.clear()
    log.truncate_async(END)
    cut = log.truncation
    assert cut is not None
    turns = 0
    while not rig.background.waiting:
        assert cut.slices == turns + 1
        rig.turn()
        turns += 1
    assert turns >= END // SLICE


def until_learning(rig: LogRig) -> None:
    rig.turn()


def until_the_snapshot(rig: LogRig) -> None:
    while not rig.background.waiting:
        rig.turn()


def until_files_are_shorter(rig: LogRig) -> None:
    """The worker has done it, and the loop does not know."""
    until_the_snapshot(rig)
    rig.background.run(1)
    work, done = rig.background.waiting.popleft()
    work()
    rig.background.waiting.append((lambda: None, done))


def until_the_worker_begins(rig: LogRig) -> None:
    until_the_snapshot(rig)
    rig.background.run(1)


MOMENTS = [until_learning, until_the_snapshot, until_the_worker_begins, until_files_are_shorter]


@pytest.mark.parametrize("moment", MOMENTS)
def test_a_pending_truncation_can_be_finished_at_any_moment(moment: Callable[[LogRig], None]) -> None:
    rig = filled()
    log = rig.log()
    log.truncate_async(END)
    moment(rig)
    log.finish_truncation()
    assert log.truncation is None
    begun = moment in MOMENTS[2:]
    assert log.end_offset == (END if begun else BATCHES)
    if begun:
        assert state(log) == cut_at_once(filled())
    added = append(log, [b"x" * 400], epoch=2)
    rig.settle()  # what the cut still had on its way changes nothing
    assert (log.end_offset, log.written_offset) == (added + 1, added + 1)
    assert len(stored(log)) == added + 1
    assert log.checkpoint.blockers == 0


@pytest.mark.parametrize("power", [True, False])
@pytest.mark.parametrize("moment", MOMENTS)
def test_a_crash_in_between_leaves_a_log_that_can_be_cut_again(moment: Callable[[LogRig], None], power: bool) -> None:
    rig = filled()
    whole = stored(rig.log())
    rig.log().truncate_async(END)
    moment(rig)
    if power:
        rig.crash(seed=3)
    else:
        rig.kill()
    log = rig.log()
    assert END <= log.end_offset <= BATCHES
    assert stored(log) == whole[: log.end_offset]
    log.truncate_async(END)
    rig.settle()
    assert stored(log) == whole[:END]


def test_a_log_that_changes_its_place_is_left_alone() -> None:
    rig = filled()
    log = rig.log()
    log.truncate_async(END)
    until_the_snapshot(rig)
    rig.directory.writer.pause(log)
    rig.background.run()
    assert (log.truncation, log.end_offset) == (None, BATCHES)
    rig.directory.writer.unpause(log)
    log.truncate_async(END)
    rig.settle()
    assert log.end_offset == END


def test_a_log_that_is_deleted_meanwhile_is_left_alone() -> None:
    rig = filled()
    log = rig.log()
    log.truncate_async(END)
    until_the_worker_begins(rig)
    rig.directory.delete_log("orders", 0)
    rig.settle()
    assert not rig.directory.offline
    assert rig.log() is not log


def test_files_that_cannot_be_cut_take_the_directory_offline() -> None:
    rig = filled()
    rig.log().truncate_async(END)
    until_the_worker_begins(rig)
    rig.files.fail("truncate", OSError(errno.EIO, "broken"))
    rig.settle()
    assert rig.directory.offline


def test_a_small_truncation_completes_synchronously(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.undo()
    rig = filled()
    rig.log().truncate_async(END)
    assert (rig.log().truncation, rig.log().end_offset) == (None, END)
