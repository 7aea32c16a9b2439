"""Finding records by timestamp."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import CorruptData
from moldau.core.log import timestamp_lookup
from moldau.core.log.config import LogConfig
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.recovery.recovery_checkpoints import (
    capture_checkpoint,
    mark_checkpoint_written,
    write_log_checkpoints,
)
from moldau.core.log.segments.indexes import TimeIndex
from moldau.core.log.timestamp_lookup import TimestampAndOffset
from moldau.core.protocol.batch import Record, build_batch
from tests.support.log.log_batches import TIMESTAMP
from tests.support.log.log_rig import LogRig, append


def filled(rig: LogRig, timestamps: list[list[int]], config: LogConfig | None = None) -> PartitionLog:
    """A batch for each list, a record for each timestamp in it."""
    log = rig.log(config=config)
    for batch in timestamps:
        records = [Record(n, TIMESTAMP + at, None, b"x" * 30) for n, at in enumerate(batch)]
        assert isinstance(log.append(build_batch(records, compression="zstd"), 4), int)
        rig.turn()
    rig.settle()
    return log


def found(log: PartitionLog, at: int, upto: int | None = None) -> tuple[int, int] | None:
    result = log.offset_for_timestamp(TIMESTAMP + at, log.synced_offset if upto is None else upto)
    return None if result is None else (result.offset, result.timestamp - TIMESTAMP)


@pytest.mark.parametrize("segment_bytes", [1 << 20, 300])
def test_a_lookup_finds_the_first_record_at_or_after_a_time(segment_bytes: int) -> None:
    config = LogConfig(segment_bytes=segment_bytes, index_interval_bytes=150)
    log = filled(LogRig(), [[0, 10], [20], [15, 40, 30], [50], [50], [45], [70]], config)
    assert found(log, -5) == (0, 0)
    assert found(log, 1) == (1, 10)
    assert found(log, 20) == (2, 20)
    assert found(log, 21) == (4, 40)
    assert found(log, 41) == (6, 50)
    assert found(log, 51) == (9, 70)
    assert found(log, 71) is None
    assert found(log, 51, upto=9) is None
    assert found(log, 50, upto=6) is None


def test_answers_carry_the_epoch() -> None:
    log = filled(LogRig(), [[0], [1]])
    assert log.offset_for_timestamp(TIMESTAMP, 2) == TimestampAndOffset(0, TIMESTAMP, 4)


def test_the_largest_timestamp_is_found_without_reading_the_whole_index(monkeypatch: pytest.MonkeyPatch) -> None:
    """Who asks while others write gets that of what is committed: the newest one is not."""
    log = filled(LogRig(), [[at] for at in range(2000)], LogConfig(index_interval_bytes=0))
    taken = capture_checkpoint(log)
    assert write_log_checkpoints([taken]) == [None]
    mark_checkpoint_written(taken)
    assert log.segments[0].times.flushed > 1900
    decoded: list[int] = []
    decode = TimeIndex._absolute
    monkeypatch.setattr(TimeIndex, "_absolute", lambda self, entry: decoded.append(1) or decode(self, entry))  # type: ignore[func-returns-value]
    assert log.max_timestamp(1999) == TimestampAndOffset(1998, TIMESTAMP + 1998, 4)
    assert len(decoded) < 50


def test_index_entries_of_unwritten_batches_are_ignored(caplog: pytest.LogCaptureFixture) -> None:
    """Else all of the segment is searched, and the log says that its index is broken."""
    rig = LogRig()
    log = filled(rig, [[0], [1], [2]], LogConfig(index_interval_bytes=0))
    append(log, [b"x"], timestamp=TIMESTAMP + 3)
    assert log.segments[0].times.last == (TIMESTAMP + 3, 3)
    assert found(log, 2) == (2, 2)
    assert found(log, 3) is None
    log.advance_start_offset(3)
    assert found(log, 3) is None
    assert caplog.messages == []


@pytest.mark.parametrize("segment_bytes", [1 << 20, 300])
def test_max_timestamp_finds_the_largest_one_before_an_offset(segment_bytes: int) -> None:
    log = filled(LogRig(), [[0, 10], [90, 80, 95], [20], [95], [30], [96]], LogConfig(segment_bytes=segment_bytes))
    assert log.max_timestamp(9) == TimestampAndOffset(8, TIMESTAMP + 96, 4)
    assert log.max_timestamp(8) == TimestampAndOffset(4, TIMESTAMP + 95, 4)
    assert log.max_timestamp(2) == TimestampAndOffset(1, TIMESTAMP + 10, 4)
    assert log.max_timestamp(0) is None


def test_nothing_below_the_start_is_found() -> None:
    log = filled(LogRig(), [[0, 10, 20], [30]])
    log.advance_start_offset(2)
    assert found(log, 0) == (2, 20)
    assert log.max_timestamp(4) == TimestampAndOffset(3, TIMESTAMP + 30, 4)


def test_the_largest_timestamp_is_known_while_its_segment_is_there() -> None:
    log = filled(LogRig(), [[70, 10], [30]])
    log.advance_start_offset(2)
    assert log.max_timestamp(3) == TimestampAndOffset(0, TIMESTAMP + 70, 4)
    assert found(log, 31) is None


def test_the_brokers_time_counts_for_the_whole_batch() -> None:
    rig = LogRig()
    log = rig.log(config=LogConfig(message_timestamp_type="LogAppendTime"))
    append(log, [b"a", b"b"], timestamp=5)
    rig.settle()
    assert found(log, 0) == (0, 0)
    assert timestamp_lookup.timestamp_at_offset(log, 0) == log.segments[0].max_timestamp


@pytest.mark.parametrize("segment_bytes", [1 << 20, 300])
def test_the_time_at_an_offset_comes_from_its_batch_and_leaves_no_file_open(segment_bytes: int) -> None:
    config = LogConfig(segment_bytes=segment_bytes, index_interval_bytes=150)
    log = filled(LogRig(), [[0, 10], [20], [15, 40, 30], [50], [70]], config)
    open_before = [segment.file is not None for segment in log.segments]
    ages = [timestamp_lookup.timestamp_at_offset(log, offset) for offset in range(9)]
    assert ages == [*[TIMESTAMP + at for at in (0, 0, 20, 15, 15, 15, 50, 70)], None]
    assert [segment.file is not None for segment in log.segments] == open_before


def test_timestamp_at_offset_raises_for_a_corrupt_batch() -> None:
    rig = LogRig()
    log = filled(rig, [[0], [10]])
    rig.files.pwrite(log.segments[0].opened().handle, b"\xff" * 20, 0)
    with pytest.raises(CorruptData):
        timestamp_lookup.timestamp_at_offset(log, 1)


def test_records_without_a_timestamp_are_not_found_by_time() -> None:
    rig = LogRig()
    log = rig.log()
    append(log, [b"a"], timestamp=-1)
    rig.settle()
    assert log.max_timestamp(1) is None
    assert timestamp_lookup.timestamp_at_offset(log, 0) is None
    assert found(log, 0) is None


def test_a_wrong_time_index_entry_is_logged_and_ignored(caplog: pytest.LogCaptureFixture) -> None:
    log = filled(LogRig(), [[n] for n in range(20)])
    log.segments[0].times.append(TIMESTAMP + 5, 12)
    assert found(log, 7) == (7, 7)
    assert "does not match the log" in caplog.text


def test_timestamps_are_found_after_a_kill_and_after_a_shutdown() -> None:
    rig = LogRig()
    filled(rig, [[n] for n in range(40)], LogConfig(segment_bytes=900, index_interval_bytes=200))
    rig.kill()
    log = rig.log()
    assert [found(log, n) for n in range(40)] == [(n, n) for n in range(40)]
    rig.shut_down()
    rig.open()
    log = rig.log()
    assert [found(log, n) for n in range(40)] == [(n, n) for n in range(40)]
    assert log.max_timestamp(40) == TimestampAndOffset(39, TIMESTAMP + 39, 4)
