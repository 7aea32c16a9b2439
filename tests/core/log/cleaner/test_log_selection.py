"""Which log is cleaned next."""

from __future__ import annotations

from dataclasses import replace

from moldau.core.log.cleaner.log_selection import DirtyRange, LogToClean, dirtiest_first, dirty_range, needs_cleaning
from moldau.core.log.config import PAGE_CACHE, LogConfig
from moldau.core.log.partition_log import PartitionLog
from tests.support.log.log_batches import TIMESTAMP, make_batch
from tests.support.log.log_rig import LogRig, append

SIZE = len(make_batch([b"x" * 50]))
COMPACTED = LogConfig(cleanup_policy=("compact",), segment_bytes=2 * SIZE, min_cleanable_dirty_ratio=0.5)
LATER = TIMESTAMP + 1_000_000


def log_of(rig: LogRig, batches: int = 7, config: LogConfig = COMPACTED) -> PartitionLog:
    """Segments of two batches, a millisecond from one to the next."""
    log = rig.log(config=config)
    for n in range(batches):
        append(log, [b"x" * 50], timestamp=TIMESTAMP + n)
    rig.settle()
    return log


def test_everything_but_the_active_segment_is_cleanable() -> None:
    log = log_of(LogRig())
    assert dirty_range(log, 0, LATER) == DirtyRange(
        first_dirty=0, upto=6, clean_bytes=0, cleanable_bytes=6 * SIZE, overdue=False
    )
    assert needs_cleaning(log, dirty_range(log, 0, LATER))
    assert dirty_range(log, 2, LATER) == DirtyRange(2, 6, 2 * SIZE, 4 * SIZE, overdue=False)
    assert dirty_range(log, 6, LATER) == DirtyRange(
        first_dirty=6, upto=6, clean_bytes=6 * SIZE, cleanable_bytes=0, overdue=False
    )
    assert not needs_cleaning(log, dirty_range(log, 6, LATER))


def test_the_dirty_share_decides() -> None:
    log = log_of(LogRig())
    half = dirty_range(log, 4, LATER)
    assert half.ratio == 2 / 6
    assert not needs_cleaning(log, half)
    log.reconfigure(replace(COMPACTED, min_cleanable_dirty_ratio=0.3))
    assert needs_cleaning(log, half)


def test_a_partly_cleaned_segment_counts_on_both_sides_as_in_kafka() -> None:
    assert dirty_range(log_of(LogRig()), 3, LATER) == DirtyRange(3, 6, 4 * SIZE, 4 * SIZE, overdue=False)


def test_a_point_outside_the_log_counts_for_nothing() -> None:
    rig = LogRig()
    log = log_of(rig)
    assert dirty_range(log, 100, LATER).first_dirty == 0
    log.advance_start_offset(3)
    rig.settle()
    assert dirty_range(log, 0, LATER) == DirtyRange(3, 6, 2 * SIZE, 4 * SIZE, overdue=False)


def test_uncommitted_records_are_not_cleanable() -> None:
    rig = LogRig()
    log = log_of(rig)
    for n in range(7, 11):
        append(log, [b"x" * 50], timestamp=TIMESTAMP + n)
    for _ in range(3):
        rig.turn()
    assert len(log.segments) == 6
    assert dirty_range(log, 0, LATER).upto == 6
    rig.settle()
    assert dirty_range(log, 0, LATER).upto == 10

    loose = LogRig()
    log = log_of(loose, config=replace(COMPACTED, durability=PAGE_CACHE))
    assert dirty_range(log, 0, LATER).upto == 6


def test_young_segments_are_left_alone() -> None:
    log = log_of(LogRig(), config=replace(COMPACTED, min_compaction_lag_ms=1000))
    assert dirty_range(log, 0, TIMESTAMP + 1001).upto == 2
    assert dirty_range(log, 0, TIMESTAMP + 1003).upto == 4
    assert dirty_range(log, 0, TIMESTAMP + 500) == DirtyRange(
        first_dirty=0, upto=0, clean_bytes=0, cleanable_bytes=0, overdue=False
    )


def test_records_that_waited_too_long_make_a_log_due() -> None:
    config = replace(COMPACTED, max_compaction_lag_ms=1000, min_cleanable_dirty_ratio=1.0)
    rig = LogRig()
    log = log_of(rig, config=config)
    assert not needs_cleaning(log, dirty_range(log, 4, TIMESTAMP + 1004))
    assert needs_cleaning(log, dirty_range(log, 4, TIMESTAMP + 1005))
    rig.shut_down()
    rig.open()
    log = rig.log(config=config)
    assert needs_cleaning(log, dirty_range(log, 4, TIMESTAMP + 1005)), "the segments' first timestamps are read again"


def test_the_dirtiest_log_is_selected_first() -> None:
    rig = LogRig()
    one = log_of(rig)
    two = rig.log("other", config=COMPACTED)

    def found(log: PartitionLog, clean: int, dirty: int, *, overdue: bool = False) -> LogToClean:
        return LogToClean(rig.directory, log, DirtyRange(0, 5, clean, dirty, overdue))

    assert dirtiest_first([found(one, 40, 60), found(two, 10, 60)]) == [found(two, 10, 60), found(one, 40, 60)]
    assert dirtiest_first([found(one, 40, 60), found(two, 90, 10)]) == [found(one, 40, 60)]
    assert dirtiest_first([found(two, 90, 10, overdue=True)]) == [found(two, 90, 10, overdue=True)]
    assert dirtiest_first([found(two, 90, 0, overdue=True)]) == []
    assert DirtyRange(first_dirty=0, upto=0, clean_bytes=0, cleanable_bytes=0, overdue=False).ratio == 0
