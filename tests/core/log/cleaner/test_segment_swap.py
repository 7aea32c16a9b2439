"""Closed segments replaced by a cleaned one, whatever happens on the way."""

from __future__ import annotations

import errno

import pytest

from moldau.core.log.config import LogConfig
from moldau.core.log.file_names import (
    CLEANED_SUFFIX,
    INDEX_SUFFIX,
    LOG_SUFFIX,
    TIME_INDEX_SUFFIX,
    segment_file,
    segment_paths,
)
from moldau.core.log.segments.log_segment import LogSegment
from moldau.core.protocol.batch import RecordBatch
from tests.support.log.log_batches import TIMESTAMP, make_batch
from tests.support.log.log_rig import ROOT, LogRig, append, stored

SIZE = len(make_batch([b"x" * 50]))
CONFIG = LogConfig(segment_bytes=4 * SIZE, index_interval_bytes=SIZE, file_delete_delay_ms=10)
DIRECTORY = f"{ROOT}/orders-0"


class Case:
    """A log of three segments whose first two are to be replaced by their last batches, and what came of it."""

    def __init__(self) -> None:
        self.rig = LogRig()
        self.log = self.rig.log(config=CONFIG)
        for n in range(10):
            append(self.log, [b"x" * 50], timestamp=TIMESTAMP + n)
            self.rig.settle()
        self.rig.directory.write_checkpoints()
        self.rig.settle()
        self.told: list[Exception | None] = []

    def clean(self) -> list[LogSegment]:
        """The cleaned files of the first two segments: batches 3, 6 and 7."""
        old = self.log.segments[:2]
        batches = stored(self.log)
        kept = b"".join(batches[n] for n in (3, 6, 7))
        contents = {
            LOG_SUFFIX: kept,
            INDEX_SUFFIX: (7).to_bytes(4, "big") + (2 * SIZE).to_bytes(4, "big"),
            TIME_INDEX_SUFFIX: (TIMESTAMP + 7).to_bytes(8, "big") + (7).to_bytes(4, "big"),
        }
        for suffix, content in contents.items():
            self.rig.disk.write_file(f"{DIRECTORY}/{segment_file(0, suffix)}{CLEANED_SUFFIX}", content)
        return old

    def replace(self, old: list[LogSegment]) -> None:
        self.rig.directory.replace_segments(self.log, old, self.told.append)

    def offsets(self) -> list[int]:
        return [RecordBatch(batch).base_offset for batch in stored(self.log)]

    def names(self) -> list[str]:
        return self.rig.disk.list(DIRECTORY)


def test_readers_find_the_new_segment_and_the_old_files_go_later() -> None:
    case = Case()
    before = case.log.read(0, 2 * SIZE, upto=10, at_least_one=True)
    case.replace(case.clean())
    case.rig.settle()
    assert case.told == [None]
    assert case.offsets() == [3, 6, 7, 8, 9]
    assert [(segment.base_offset, segment.size) for segment in case.log.segments] == [(0, 3 * SIZE), (8, 2 * SIZE)]
    assert case.log.segments[0].max_timestamp == TIMESTAMP + 7
    assert case.log.offset_for_timestamp(TIMESTAMP + 5, 10) is not None
    assert sum(name.endswith(".deleted") for name in case.names()) == 6
    assert [name for name in case.names() if name.endswith((".swap", ".cleaned"))] == []
    case.rig.clock.advance(10)
    case.rig.directory.tick(case.rig.clock.monotonic_ms())
    case.rig.settle()
    assert sum(name.endswith(".deleted") for name in case.names()) == 0
    assert before is not None
    assert len(before.read()) == 2 * SIZE  # type: ignore[union-attr]
    before.release()  # type: ignore[union-attr]
    case.rig.shut_down()
    case.rig.open()
    case.log = case.rig.log()
    assert case.offsets() == [3, 6, 7, 8, 9]


def test_appends_and_reads_go_on_at_every_step() -> None:
    case = Case()
    case.replace(case.clean())
    steps = 0
    while case.rig.chores.waiting:
        case.rig.chores.run(1)
        append(case.log, [b"x" * 50])
        case.rig.turn()
        case.rig.sync.run()
        assert len(case.offsets()) in (11 + steps, 6 + steps)
        steps += 1
    case.rig.settle()
    assert case.told == [None]
    assert steps >= 2


def test_a_log_that_lost_the_segments_meanwhile_keeps_what_it_has() -> None:
    case = Case()
    old = case.clean()
    case.replace(old)
    case.log.advance_start_offset(4)
    case.rig.settle()
    assert "segments are deleted" in str(case.told[0])
    assert case.offsets() == [4, 5, 6, 7, 8, 9]
    assert [name for name in case.names() if name.endswith((".swap", ".cleaned"))] == []


@pytest.mark.parametrize("end", ["offline", "deleted"])
def test_a_swap_into_an_offline_or_deleted_log_is_rejected(end: str) -> None:
    case = Case()
    case.replace(case.clean())
    if end == "offline":
        case.rig.directory.fail("broken")
    else:
        case.rig.directory.delete_log("orders", 0)
    case.rig.settle()
    assert "offline or deleted" in str(case.told[0])


def test_open_or_unsynced_segments_are_not_replaced() -> None:
    case = Case()
    case.clean()
    case.replace(case.log.segments[1:])
    case.replace([case.log.segments[0], case.log.segments[2]])
    case.log.synced_offset = 7
    case.replace(case.log.segments[:2])
    case.rig.settle()
    assert [str(told).split(": ")[-1] for told in case.told] == [
        "the segments are deleted, not consecutive or not closed",
        "the segments are deleted, not consecutive or not closed",
        "the segments are not synced",
    ]


def test_a_rename_that_fails_leaves_the_old_segments(monkeypatch: pytest.MonkeyPatch) -> None:
    case = Case()
    case.rig.files.fail("rename", OSError(errno.EIO, "broken"))
    case.replace(case.clean())
    case.rig.settle()
    assert "broken" in str(case.told[0])
    assert case.offsets() == list(range(10))


def test_a_last_rename_that_fails_is_said_and_the_segment_is_served_as_it_is() -> None:
    case = Case()
    case.replace(case.clean())
    case.rig.chores.run(1)
    case.rig.files.fail("rename", OSError(errno.EIO, "broken"))
    case.rig.settle()
    assert "could not be renamed" in str(case.told[0])
    assert case.offsets() == [3, 6, 7, 8, 9]


def test_no_file_stays_of_a_segment_that_retention_takes_between_the_renames() -> None:
    """The worker goes on with what retention asked of it, before the loop hears of the old files."""
    case = Case()
    case.replace(case.clean())
    case.rig.chores.run(1)
    work, done = case.rig.chores.waiting.popleft()
    renamed = work()
    case.log.drop_segments(1)
    case.rig.turn()
    case.rig.chores.run()
    done(renamed, None)
    case.rig.clock.advance(10)
    case.rig.directory.tick(case.rig.clock.monotonic_ms())
    case.rig.settle()
    assert case.offsets() == [8, 9]
    assert [name for name in case.names() if name.startswith(segment_file(0, ""))] == []


def test_a_cleaned_segment_has_the_cleaned_suffix() -> None:
    segment = LogSegment(LogRig().disk, DIRECTORY, 4, CLEANED_SUFFIX)
    assert segment.path() == segment_paths(DIRECTORY, 4)[0] + CLEANED_SUFFIX
