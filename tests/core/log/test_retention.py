"""Old segments go by size and by age, as Kafka has it; their files later."""

from __future__ import annotations

import logging

import pytest

from moldau.core.base.errors import InvariantBroken
from moldau.core.log.config import PAGE_CACHE, LogConfig
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.retention import FAR_MS, NAMED, SLICE, RetentionChecker, delete_old_segments
from moldau.core.protocol.batch import NO_TIMESTAMP
from tests.support.faults.crash_points import CrashTrigger, Stop
from tests.support.log.log_batches import TIMESTAMP, Sender, make_batch
from tests.support.log.log_rig import ROOT, Heard, LogRig, append, stored

SIZE = len(make_batch([b"x" * 50]))
DAY = 86_400_000


def config(**changes: object) -> LogConfig:
    values = {"segment_bytes": 4 * SIZE, "index_interval_bytes": SIZE, "retention_ms": -1, **changes}
    return LogConfig(**values)  # type: ignore[arg-type]


def filled(rig: LogRig, count: int, **changes: object) -> PartitionLog:
    """Batches in segments of four, a second apart."""
    log = rig.log(config=config(**changes))
    for n in range(count):
        append(log, [b"x" * 50], timestamp=TIMESTAMP + 1000 * n, sender=Sender(7, 0, n))
        rig.settle()
    return log


def bases(log: PartitionLog) -> list[int]:
    return [segment.base_offset for segment in log.segments]


def files_of(rig: LogRig) -> list[str]:
    return [name for name in rig.disk.list(f"{ROOT}/orders-0") if name.endswith((".log", ".log.deleted"))]


@pytest.mark.parametrize(
    ("retention_bytes", "left"),
    [(-1, [0, 4, 8]), (11 * SIZE, [0, 4, 8]), (7 * SIZE, [0, 4, 8]), (6 * SIZE, [4, 8]), (2 * SIZE, [8]), (0, [10])],
)
def test_retention_by_size_deletes_the_oldest_segments(retention_bytes: int, left: list[int]) -> None:
    rig = LogRig()
    log = filled(rig, 10, retention_bytes=retention_bytes)
    delete_old_segments(log, TIMESTAMP)
    assert bases(log) == left
    assert log.start_offset == left[0]
    assert log.end_offset == 10


@pytest.mark.parametrize(
    ("retention_ms", "now", "left"),
    [(-1, 1 << 50, [0, 4, 8]), (1000, 4000, [0, 4, 8]), (1000, 4001, [4, 8]), (0, 7500, [8]), (DAY, 2 * DAY, [10])],
)
def test_retention_by_time_uses_the_newest_record_of_a_segment(retention_ms: int, now: int, left: list[int]) -> None:
    rig = LogRig()
    log = filled(rig, 10, retention_ms=retention_ms)
    delete_old_segments(log, TIMESTAMP + now)
    assert bases(log) == left


def test_the_log_names_both_retention_limits(caplog: pytest.LogCaptureFixture) -> None:
    rig = LogRig()
    log = filled(rig, 10, retention_ms=1000, retention_bytes=6 * SIZE)
    with caplog.at_level(logging.INFO):
        assert delete_old_segments(log, TIMESTAMP + 8500) == 2
    assert "exceed retention.bytes=" in caplog.text
    assert "retention.ms=1000" in caplog.text
    assert "deleting offsets 0 to 7" in caplog.text


def test_a_compacted_topic_keeps_everything() -> None:
    rig = LogRig()
    log = filled(rig, 10, retention_ms=0, retention_bytes=0, cleanup_policy=("compact",))
    assert delete_old_segments(log, TIMESTAMP + DAY) == 0
    log.reconfigure(config(retention_ms=0, cleanup_policy=("compact", "delete")))
    assert delete_old_segments(log, TIMESTAMP + DAY) == 3


def test_retention_keeps_uncommitted_records() -> None:
    rig = LogRig()
    log = filled(rig, 8, retention_bytes=0)
    append(log, [b"on its way"])
    rig.turn()
    assert (log.written_offset, log.synced_offset) == (9, 8)
    delete_old_segments(log, TIMESTAMP)
    assert bases(log) == [8]
    rig.settle()
    delete_old_segments(log, TIMESTAMP)
    assert bases(log) == [9]


def test_an_empty_log_stays() -> None:
    rig = LogRig()
    log = rig.log(config=config(retention_ms=0, retention_bytes=0))
    assert delete_old_segments(log, TIMESTAMP + DAY) == 0
    assert not rig.disk.exists(log.directory)


def test_records_without_timestamps_are_as_old_as_their_file() -> None:
    rig = LogRig()
    log = rig.log(config=config(retention_ms=1000))
    append(log, [b"v"], timestamp=NO_TIMESTAMP)
    rig.settle()
    assert delete_old_segments(log, rig.disk.now_ms + 1000) == 0
    assert delete_old_segments(log, rig.disk.now_ms + 1001) == 1


@pytest.mark.parametrize("durability", ["synced", PAGE_CACHE])
def test_the_active_segment_goes_too_and_an_empty_one_follows(durability: str) -> None:
    rig = LogRig()
    log = filled(rig, 6, retention_ms=0, durability=durability)
    assert delete_old_segments(log, TIMESTAMP + DAY) == 2
    rig.settle()
    assert files_of(rig) == [
        "00000000000000000000.log.deleted",
        "00000000000000000004.log.deleted",
        "00000000000000000006.log",
    ]
    assert (log.start_offset, log.end_offset, log.synced_offset if log.durable else 6) == (6, 6, 6)
    append(log, [b"goes on"], sender=Sender(7, 0, 6))
    rig.settle()
    assert len(stored(log)) == 1
    rig.crash() if log.durable else rig.kill()
    log = rig.log()
    assert (log.start_offset, log.end_offset) == (6, 7)
    assert log.producers.state(7) is not None
    append(log, [b"and on"], sender=Sender(7, 0, 7))


@pytest.mark.parametrize("way", ["orderly", "kill", "power"])
def test_an_emptied_log_keeps_its_offsets_across_a_restart(way: str) -> None:
    rig = LogRig()
    log = filled(rig, 6, retention_ms=0)
    delete_old_segments(log, TIMESTAMP + DAY)
    rig.settle()
    if way == "orderly":
        rig.shut_down()
        rig.open()
    elif way == "kill":
        rig.disk.unlink(f"{ROOT}/log-start-offset-checkpoint")
        rig.kill()
    else:
        rig.crash()
    log = rig.log()
    assert (log.start_offset, log.end_offset) == (6, 6)
    state = log.producers.state(7)
    assert state is not None
    assert state[1][-1][1] == 5
    rig.settle()
    assert files_of(rig) == ["00000000000000000006.log"]


def test_a_start_that_was_moved_into_the_active_segment_is_no_hindrance() -> None:
    rig = LogRig()
    log = filled(rig, 3, retention_ms=0)
    log.advance_start_offset(3)
    assert bases(log) == [0]
    assert delete_old_segments(log, TIMESTAMP + DAY) == 1
    assert bases(log) == [3]
    rig.settle()
    append(log, [b"v"], sender=Sender(7, 0, 3))
    rig.settle()
    assert len(stored(log)) == 1


def test_readers_keep_what_they_hold_and_files_go_when_their_time_has_come() -> None:
    rig = LogRig()
    log = filled(rig, 6, retention_bytes=2 * SIZE, file_delete_delay_ms=5000)
    piece = log.read(0, 4 * SIZE, upto=6, at_least_one=True)
    delete_old_segments(log, TIMESTAMP)
    rig.settle()
    assert files_of(rig) == ["00000000000000000000.log.deleted", "00000000000000000004.log"]
    rig.clock.advance(4999)
    rig.directory.tick(rig.clock.monotonic_ms())
    rig.settle()
    assert len(files_of(rig)) == 2
    rig.clock.advance(1)
    rig.directory.tick(rig.clock.monotonic_ms())
    rig.settle()
    assert files_of(rig) == ["00000000000000000004.log"]
    assert piece is not None
    assert len(piece.read()) == 4 * SIZE
    piece.release()
    assert [path for path in rig.disk.open_handles() if "0000.log" in path] == []


def test_a_start_removes_what_waited() -> None:
    rig = LogRig()
    log = filled(rig, 6, retention_bytes=2 * SIZE)
    delete_old_segments(log, TIMESTAMP)
    rig.settle()
    rig.kill()
    assert files_of(rig) == ["00000000000000000004.log"]
    assert not [name for name in rig.disk.list(f"{ROOT}/orders-0") if name.startswith("00000000000000000000")]


def test_retention_runs_periodically_and_only_on_led_logs() -> None:
    rig = LogRig()
    log = filled(rig, 6, retention_bytes=0)
    rig.clock.advance(rig.config.initial_task_delay_ms)
    rig.directory.tick(rig.clock.monotonic_ms())
    assert bases(log) == [0, 4]  # nobody leads it: whose it is, is not known yet
    Heard(log)
    rig.directory.tick(rig.clock.monotonic_ms())
    assert bases(log) == [0, 4]
    rig.clock.advance(rig.config.retention_check_interval_ms)
    rig.directory.tick(rig.clock.monotonic_ms())
    assert bases(log) == [6]
    rig.directory.fail("over")
    rig.clock.advance(rig.config.retention_check_interval_ms)
    rig.directory.tick(rig.clock.monotonic_ms())


@pytest.mark.slow
def test_many_logs_are_looked_at_in_turns_and_one_that_fails_does_not_stop_the_others(
    caplog: pytest.LogCaptureFixture,
) -> None:
    rig = LogRig()
    logs = []
    for n in range(SLICE + 1):
        log = rig.log(partition=n, config=config(retention_ms=1000))
        append(log, [b"v"], timestamp=NO_TIMESTAMP)
        Heard(log)
        logs.append(log)
    rig.settle()
    rig.files.fail("modified_ms", OSError("no"))
    retention = RetentionChecker(lambda: logs, rig.calls.append)
    retention.begin(rig.disk.now_ms + DAY)
    retention.begin(rig.disk.now_ms + DAY)
    assert sum(log.start_offset for log in logs) == SLICE - 1
    assert "is postponed: no" in caplog.text
    rig.settle()
    assert sum(log.start_offset for log in logs) == SLICE


def test_a_log_cannot_begin_behind_its_end() -> None:
    log = filled(LogRig(), 2)
    with pytest.raises(InvariantBroken):
        log.advance_start_offset(3)


def aged(rig: LogRig) -> PartitionLog:
    """A log that is emptied by its age, goes on, and whose old files are removed."""
    log = filled(rig, 6, retention_ms=0, file_delete_delay_ms=10)
    rig.directory.checkpoints.take(recovery=True)
    rig.settle()
    return log


def emptied(rig: LogRig, log: PartitionLog) -> None:
    delete_old_segments(log, TIMESTAMP + DAY)
    rig.settle()
    rig.clock.advance(10)
    rig.directory.tick(rig.clock.monotonic_ms())
    rig.settle()
    rig.directory.write_checkpoints()
    rig.settle()


def changes_of_retention() -> int:
    rig = LogRig()
    log = aged(rig)
    fuse = CrashTrigger(rig.files, None)
    emptied(rig, log)
    return fuse.count


@pytest.mark.slow
@pytest.mark.parametrize("power", [False, True])
def test_a_crash_at_any_step_of_retention_keeps_the_end_offset(power: bool) -> None:
    assert changes_of_retention() > 15
    for at in range(changes_of_retention()):
        rig = LogRig()
        log = aged(rig)
        CrashTrigger(rig.files, at)
        with pytest.raises(Stop):
            emptied(rig, log)
        rig.files.heal()
        rig.crash(at) if power else rig.kill()
        log = rig.log(config=config(retention_ms=0))
        assert (log.start_offset in (0, 4, 6), log.end_offset) == (True, 6), at
        assert log.producers.state(7) is not None, at
        assert append(log, [b"goes on"], sender=Sender(7, 0, 6)) == 6
        rig.settle()
        assert len(stored(log)) == 7 - log.start_offset, at
        assert delete_old_segments(log, TIMESTAMP + DAY) >= 1
        rig.settle()
        rig.kill()
        assert (rig.log().start_offset, rig.log().end_offset) == (7, 7), at


def walks(rig: LogRig, caplog: pytest.LogCaptureFixture, count: int = 1) -> list[str]:
    """What `count` walks over all logs warn about."""
    for log in rig.directory.logs.values():
        log.listen(Heard(log))
    caplog.clear()
    retention = RetentionChecker(lambda: list(rig.directory.logs.values()), rig.calls.append)
    for _ in range(count):
        retention.begin(TIMESTAMP)
        rig.settle()
    return [record.getMessage() for record in caplog.records if record.levelno == logging.WARNING]


@pytest.mark.parametrize(
    ("timestamp", "named"),
    [
        (TIMESTAMP + 365 * DAY, "(2024-"),
        (TIMESTAMP * 1000, f"(timestamp {TIMESTAMP * 1000})"),
        (TIMESTAMP + FAR_MS, None),
    ],
)
def test_records_dated_in_the_future_are_named_once(
    timestamp: int, named: str | None, caplog: pytest.LogCaptureFixture
) -> None:
    rig = LogRig()
    ahead = config(retention_ms=1000, message_timestamp_after_max_ms=1 << 62)
    append(rig.log(config=ahead), [b"v"], timestamp=timestamp)
    append(rig.log("endless", config=config(message_timestamp_after_max_ms=1 << 62)), [b"v"], timestamp=timestamp)
    rig.settle()
    found = walks(rig, caplog, 3)
    if named is None:
        assert found == []
    else:
        assert len(found) == 1
        assert f"{ROOT}/orders-0: " in found[0]
        assert named in found[0]


def test_many_partitions_with_future_records_do_not_flood_the_log(caplog: pytest.LogCaptureFixture) -> None:
    rig = LogRig()
    ahead = config(retention_ms=1000, message_timestamp_after_max_ms=1 << 62)
    for partition in range(NAMED + 5):
        append(rig.log(partition=partition, config=ahead), [b"v"], timestamp=TIMESTAMP + DAY)
    rig.settle()
    found = walks(rig, caplog, 2)
    assert len(found) == NAMED + 1
    assert found[-1].startswith("5 more partitions")
