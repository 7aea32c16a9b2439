"""What a sync round covers, how it reaches the disk, and what follows when it fails."""

from __future__ import annotations

import errno
import logging
from collections.abc import Callable
from types import SimpleNamespace
from unittest import mock

import pytest

from moldau.core.base.errors import ErrorCode, Refusal, StorageError
from moldau.core.log.config import PAGE_CACHE, DirectoryConfig, LogConfig
from moldau.core.log.file_names import METADATA_TOPIC, WRITTEN_POINTS_FILE
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.write_path.inline_sync import ROUNDS, InlineSyncPolicy
from moldau.core.log.write_path.sync_rounds import (
    LINGER_BYTES_MAX,
    LINGER_MS,
    LINGER_TURNS,
    SyncPlan,
    run_plan,
    sync_method,
)
from tests.support.faults.memory_files import FaultyFiles, MemoryFiles
from tests.support.log.log_batches import make_batch
from tests.support.log.log_rig import ROOT, TOPIC_ID, Heard, LogRig, ManualWorker, append, stored

ONE_BY_ONE = DirectoryConfig(sync_method="fdatasync")


def test_a_round_covers_what_was_written_before_it_began() -> None:
    rig = LogRig()
    log = rig.log()
    heard = Heard(log)
    append(log, [b"v"])
    rig.turn()
    append(log, [b"v"])
    append(log, [b"v"])
    rig.turn()
    assert len(rig.sync.waiting) == 1
    rig.sync.run(1)
    assert heard.calls[-1] == ("synced", 1)
    for _ in range(LINGER_TURNS + 1):
        rig.turn()
    rig.sync.run(1)
    assert heard.calls[-1] == ("synced", 3)
    assert rig.directory.writer.durable_rounds.rounds == 2
    assert rig.directory.writer.durable_rounds.idle


def test_after_a_small_round_the_next_lingers_for_acknowledged_producers() -> None:
    rig = LogRig()
    log = rig.log()
    append(log, [b"v"])
    rig.turn()
    append(log, [b"v"])
    rig.turn()
    rig.sync.run(1)
    assert not rig.sync.waiting  # one was answered, and may come back any moment
    append(log, [b"v"])
    rig.turn()
    assert len(rig.sync.waiting) == 1
    rig.sync.run(1)
    assert log.synced_offset == 3


def test_the_linger_ends_after_its_timeout() -> None:
    rig = LogRig()
    log = rig.log()
    append(log, [b"v"])
    rig.turn()
    append(log, [b"v"])
    rig.turn()
    rig.sync.run(1)
    rig.clock.advance(LINGER_MS + 1)
    rig.turn()
    assert len(rig.sync.waiting) == 1


def test_after_a_large_round_the_next_begins_at_once() -> None:
    rig = LogRig()
    log = rig.log()
    append(log, [b"v" * (LINGER_BYTES_MAX + 1)])
    rig.turn()
    append(log, [b"v"])
    rig.turn()
    rig.sync.run(1)
    assert len(rig.sync.waiting) == 1


def test_one_filesystem_sync_covers_many_partitions() -> None:
    rig = LogRig()
    logs = [rig.log("orders", n) for n in range(20)]
    for log in logs:
        append(log, [b"v"])
    rig.settle()
    rig.files.calls.clear()
    for log in logs:
        append(log, [b"v"])
    rig.turn()
    rig.sync.run(1)
    assert all(log.synced_offset == 2 for log in logs)
    assert rig.files.calls["sync_filesystem"] == 1
    assert "sync_data" not in rig.files.calls


def uses_syncfs(rig: LogRig, logs: list[PartitionLog]) -> bool:
    """Run one round over new records in `logs`."""
    rig.files.calls.clear()
    for log in logs:
        append(log, [b"v"])
    rig.settle()
    assert all(log.synced_offset == log.end_offset for log in logs)
    return "sync_filesystem" in rig.files.calls


def after_single_file_rounds(config: DirectoryConfig | None = None) -> tuple[LogRig, list[PartitionLog]]:
    rig = LogRig(config)
    logs = [rig.log("orders", index) for index in range(9)]
    uses_syncfs(rig, [*logs, rig.log(METADATA_TOPIC)])
    for _ in range(100):
        uses_syncfs(rig, logs[:1])
    return rig, logs


def test_an_occasional_round_of_a_few_files_is_durable_without_syncfs() -> None:
    rig, logs = after_single_file_rounds(DirectoryConfig(sync_occasional_files_max=8))
    assert not uses_syncfs(rig, logs[:3])
    assert not uses_syncfs(rig, [logs[0], rig.log("new")])
    rig.crash()
    assert [rig.log("orders", index).end_offset for index in range(3)] == [103, 2, 2]
    assert rig.log("new").end_offset == 1


def test_metadata_changes_do_not_make_a_producer_wait_for_syncfs() -> None:
    rig, logs = after_single_file_rounds()
    assert not any(uses_syncfs(rig, [logs[0], rig.log(METADATA_TOPIC)]) for _ in range(50))


@pytest.mark.parametrize(("limit", "files", "expected"), [(2, 2, False), (2, 3, True), (1, 1, True)])
def test_the_metadata_log_does_not_count_as_an_occasional_file(limit: int, files: int, expected: bool) -> None:
    rig, logs = after_single_file_rounds(DirectoryConfig(sync_occasional_files_max=limit))
    assert uses_syncfs(rig, [*logs[:files], rig.log(METADATA_TOPIC)]) == expected


def test_producers_hear_of_a_sync_before_new_metadata_is_applied() -> None:
    rig = LogRig()
    listeners = mock.Mock()
    metadata = rig.log(METADATA_TOPIC)
    orders = rig.log("orders")
    metadata.listen(listeners.metadata)
    orders.listen(listeners.orders)
    uses_syncfs(rig, [metadata, orders])
    assert listeners.mock_calls[-2:] == [mock.call.orders.on_synced(), mock.call.metadata.on_synced()]


def test_a_steady_load_on_several_files_returns_to_syncfs() -> None:
    rig, logs = after_single_file_rounds(DirectoryConfig(sync_occasional_files_max=8))
    methods = [uses_syncfs(rig, logs[:3]) for _ in range(30)]
    assert not methods[0]
    assert all(methods[15:])


@pytest.mark.parametrize(
    ("config", "files"),
    [(None, 3), (DirectoryConfig(sync_occasional_files_max=1), 2), (DirectoryConfig(sync_method="syncfs"), 1)],
)
def test_an_occasional_round_above_the_limit_uses_syncfs(config: DirectoryConfig | None, files: int) -> None:
    rig, logs = after_single_file_rounds(config)
    assert uses_syncfs(rig, logs[:files])


def test_few_files_are_synced_one_by_one() -> None:
    rig = LogRig()
    log = rig.log()
    append(log, [b"v"])
    rig.settle()
    rig.files.calls.clear()
    append(log, [b"v"])
    rig.settle()
    assert rig.files.calls["sync_data"] == 1
    assert "sync_filesystem" not in rig.files.calls


@pytest.mark.parametrize(
    ("method", "reports", "many"), [("fdatasync", True, False), ("syncfs", True, True), ("auto", False, False)]
)
def test_the_configured_sync_method_decides_whether_syncfs_is_used(method: str, reports: bool, many: bool) -> None:
    files = MemoryFiles()
    files.filesystem_sync_reports_errors = lambda: reports  # type: ignore[method-assign]
    assert (sync_method(files, DirectoryConfig(sync_method=method), "/").files_max < 5) == many


def test_syncfs_is_not_used_where_it_may_not_report(caplog: pytest.LogCaptureFixture) -> None:
    rig = LogRig(DirectoryConfig(sync_method="syncfs"))
    rig.disk.filesystem_type = lambda _path: "overlay"  # type: ignore[method-assign]
    with caplog.at_level(logging.INFO, "moldau.core.log.log_dirs.log_directory"):
        rig.kill()
    assert "moldau.log.sync.method=syncfs is ignored; synced by fdatasync of each file" in caplog.text
    assert "overlay" in caplog.text
    for topic in ("orders", "bills", "parcels"):
        for config in (LogConfig(), LogConfig(durability=PAGE_CACHE, flush_messages=2)):
            append(rig.log(f"{topic}-{config.durability}", config=config), [b"v", b"v"])
    rig.settle()
    rig.directory.write_checkpoints()
    rig.settle()
    rig.shut_down()
    assert rig.files.calls["sync_data"] >= 6
    assert "sync_filesystem" not in rig.files.calls


class LostPages:
    """A disk that has lost pages: as the kernel does it, every handle hears of them once, at its next sync."""

    def __init__(self, rig: LogRig) -> None:
        self._told: set[int] = set()
        for call in ("sync_data", "sync_filesystem"):
            rig.files.before(call, self._tell)

    def _tell(self, handle: int) -> None:
        if handle not in self._told:
            self._told.add(handle)
            raise OSError(errno.EIO, "pages were lost")


def run_work(worker: ManualWorker) -> Callable[[], None]:
    """Do the next work, but keep its outcome from the loop until the result is called."""
    work, done = worker.waiting.popleft()
    try:
        result = work()
        failure = None
    except OSError as error:
        result = None
        failure = error
    return lambda: done(result, failure)


def test_a_syncfs_error_seen_by_one_round_fails_the_other_too() -> None:
    rig = LogRig(DirectoryConfig(sync_method="syncfs"))
    durable = rig.log()
    cached = rig.log("clicks", config=LogConfig(durability=PAGE_CACHE, flush_messages=2))
    heard = Heard(durable)
    append(cached, [b"v", b"v"])
    append(durable, [b"v"])
    rig.turn()
    LostPages(rig)
    background_ends = run_work(rig.background)
    run_work(rig.sync)()
    background_ends()
    assert durable.synced_offset == 0
    assert heard.calls[-1] == ("KAFKA_STORAGE_ERROR", 1)


def test_a_checkpoint_detects_lost_pages_and_takes_the_directory_offline() -> None:
    rig = LogRig(DirectoryConfig(sync_method="syncfs"))
    append(rig.log(), [b"v"])
    rig.settle()
    pages = LostPages(rig)
    with pytest.raises(OSError, match="lost"):
        rig.files.sync_filesystem(rig.directory.writer.durable_rounds._root_handle)
    assert pages is not None
    append(rig.log("bills"), [b"v"])
    rig.directory.write_checkpoints()
    rig.settle()
    assert rig.directory.offline


def test_a_log_that_changes_its_durability_is_in_one_round_at_a_time() -> None:
    rig = LogRig(ONE_BY_ONE)
    log = rig.log(config=LogConfig(durability=PAGE_CACHE, flush_messages=2))
    append(log, [b"v", b"v"])
    rig.turn()
    LostPages(rig)
    background_ends = run_work(rig.background)  # hears of the lost pages of the file
    log.reconfigure(LogConfig())
    rig.sync.run()
    assert log.synced_offset == 0
    background_ends()
    rig.settle()
    assert log.synced_offset == 0
    assert rig.directory.offline


def test_a_log_that_waited_for_the_other_round_is_synced_after_it() -> None:
    rig = LogRig(ONE_BY_ONE)
    log = rig.log(config=LogConfig(durability=PAGE_CACHE, flush_messages=2))
    append(log, [b"v", b"v"])
    rig.turn()
    log.reconfigure(LogConfig())
    append(log, [b"v"])
    other = rig.log("bills")
    append(other, [b"v"])
    rig.turn()
    rig.sync.run(1)
    assert (log.synced_offset, other.synced_offset) == (0, 1)
    rig.background.run()
    rig.settle()
    assert log.synced_offset == 3


def test_lost_pages_at_a_start_discard_the_written_points() -> None:
    rig = LogRig(DirectoryConfig(checkpoint_bytes=1024))
    for _ in range(20):
        append(rig.log(), [b"v" * 100])
        rig.settle()
    append(rig.log(), [b"v"])
    rig.turn()
    rig.disk.kill()
    LostPages(rig)
    with pytest.raises(StorageError, match="lost"):
        rig.open()
    rig.files.heal()
    assert not rig.disk.exists(f"{ROOT}/{WRITTEN_POINTS_FILE}")
    rig.open()
    assert rig.log().end_offset == 21


def test_everything_that_leads_to_a_record_survives_a_power_loss() -> None:
    rig = LogRig(ONE_BY_ONE)
    log = rig.log(config=LogConfig(segment_bytes=300))
    for n in range(16):
        append(log, [b"x" * 50], 1 + min(n // 5, 2))
        rig.turn()
        rig.sync.run()
    assert log.synced_offset == 16
    rig.crash()
    log = rig.log()
    assert (log.end_offset, log.synced_offset) == (16, 16)
    assert len(stored(log)) == 16
    assert log.leader_epochs.entries == [(1, 0), (2, 5), (3, 10)]
    assert log.topic_id == bytes(range(16))


@pytest.mark.parametrize("call", ["sync_data", "sync_filesystem"])
def test_a_failed_sync_takes_the_directory_offline(call: str) -> None:
    rig = LogRig(DirectoryConfig(sync_method="fdatasync" if call == "sync_data" else "syncfs"))
    log = rig.log()
    heard = Heard(log)
    other = Heard(rig.log("bills"))
    problems: list[str] = []
    rig.directory.on_offline = problems.append
    append(log, [b"v"])
    rig.turn()
    append(log, [b"v"])
    rig.turn()
    rig.files.fail(call, OSError(errno.EIO, "broken"))
    rig.sync.run()
    assert heard.calls == [("written", 1), ("written", 2), ("KAFKA_STORAGE_ERROR", 2)]
    assert other.calls == [("KAFKA_STORAGE_ERROR", 0)]
    assert log.synced_offset == 0
    assert log.offline
    assert log.append(make_batch(), 0) == Refusal(ErrorCode.KAFKA_STORAGE_ERROR)
    assert len(problems) == 1
    assert "broken" in problems[0]
    rig.settle()
    assert rig.files.calls[call] == 1  # a second sync would report success for data that is gone


def test_reads_go_on_while_the_directory_is_offline() -> None:
    rig = LogRig()
    log = rig.log()
    append(log, [b"v"])
    rig.settle()
    rig.directory.fail("broken")
    assert len(stored(log)) == 1


def test_page_cache_logs_are_synced_when_they_roll() -> None:
    rig = LogRig()
    log = rig.log(config=LogConfig(segment_bytes=300, durability=PAGE_CACHE))
    synced = []
    for _ in range(6):
        append(log, [b"x" * 50])
        rig.settle()
        synced.append(log.synced_offset)
    # Batches 2 and 4 begin new segments.
    assert synced == [0, 0, 3, 3, 5, 5]


def test_a_long_sync_of_page_cache_logs_does_not_hold_up_the_others() -> None:
    rig = LogRig()
    lazy = rig.log("lazy", config=LogConfig(durability=PAGE_CACHE, flush_messages=2))
    durable = rig.log("durable")
    append(lazy, [b"v", b"w"])
    rig.turn()
    assert len(rig.background.waiting) == 1
    append(durable, [b"v"])
    rig.turn()
    rig.sync.run()
    assert (durable.synced_offset, lazy.synced_offset) == (1, 0)


def test_the_age_and_bytes_of_a_round_reset_when_it_completes() -> None:
    rig = LogRig()
    rounds = rig.directory.writer.durable_rounds
    rig.clock.advance(5)
    assert rounds.age_ms() == 0
    append(rig.log(), [b"v"])
    rig.turn()
    rig.clock.advance(7)
    assert rounds.age_ms() == 7
    assert rounds.unsynced_bytes > 0
    rig.settle()
    assert rounds.age_ms() == 0
    assert rounds.unsynced_bytes == 0


def test_a_file_that_cannot_be_opened_now_is_synced_later() -> None:
    rig = LogRig()
    log = rig.log(config=LogConfig(segment_bytes=200))
    append(log, [b"x" * 50])
    rig.turn()
    rig.sync.run()
    append(log, [b"x" * 50])
    log.segments[0].close()
    log.unsynced[log.segments[0]] = None
    failing = OSError(errno.EMFILE, "too many open files")
    rig.files.before("open_read", lambda path: path == log.segments[0].path() and rig.files.fail("open_read", failing))
    rig.turn()
    assert not rig.sync.waiting
    assert not rig.directory.offline
    rig.files.heal()
    append(log, [b"x" * 50])
    rig.settle()
    assert log.synced_offset == 3


def test_a_log_that_was_cut_meanwhile_is_left_alone() -> None:
    rig = LogRig()
    log = rig.log()
    for _ in range(3):
        append(log, [b"v"])
    rig.turn()
    log.truncate_to(1)
    synced = log.synced_offset
    rig.sync.run(1)
    assert log.synced_offset == synced <= 1


def test_the_files_of_a_sync_plan_survive_a_power_loss() -> None:
    files = FaultyFiles(MemoryFiles())
    files.make_directory("/d")
    files.sync_directory("/")
    handle = files.open_append("/d/log")
    files.writev(handle, [b"x"])
    run_plan(files, SyncPlan([handle], {"/d": files}, [(files, "/d/epochs", b"e")], None))
    files.inner.crash()
    assert files.read_file("/d/log") == b"x"
    assert files.read_file("/d/epochs") == b"e"


@pytest.mark.parametrize("config", [ONE_BY_ONE, DirectoryConfig()])
def test_deleting_a_log_before_its_first_sync_does_not_affect_others(config: DirectoryConfig) -> None:
    rig = LogRig(config)
    other = rig.log("bills")
    append(rig.log(), [b"v"])
    append(other, [b"v"])
    rig.turn()
    rig.directory.delete_log("orders", 0)
    rig.settle()
    assert not rig.directory.offline
    assert other.synced_offset == 1
    assert "orders-0" not in rig.disk.list(ROOT)


def test_a_log_that_is_cut_during_its_sync_is_synced_again() -> None:
    rig = LogRig()
    log = rig.log()
    for _ in range(3):
        append(log, [b"v"])
        rig.turn()
    log.truncate_to(2)
    rig.settle()
    assert (log.synced_offset, log.end_offset) == (2, 2)


def test_a_first_sync_of_the_file_system_writes_no_topic_id_again() -> None:
    rig = LogRig()
    for topic in ("orders", "bills"):
        append(rig.log(topic), [b"v"])
    rig.turn()
    replaced: list[str] = []
    rig.files.before("rename", lambda _source, target: replaced.append(target.rpartition("/")[2]))
    rig.sync.run()
    assert rig.files.calls["sync_filesystem"] == 1
    assert "partition.metadata" not in replaced
    rig.crash()
    assert rig.log().topic_id == TOPIC_ID


def test_the_loop_syncs_for_a_client_that_is_alone() -> None:
    """Only more bytes of a file that is there already: all else may take long."""
    rig = LogRig()
    clients = SimpleNamespace(requests=0)
    solitude = rig.directory.writer.durable_rounds.inline_policy = InlineSyncPolicy(clients)
    solitude.other_nodes = False
    log = rig.log()
    for _ in range(ROUNDS + 1):
        clients.requests += 1
        append(log, [b"v"])
        rig.turn()
        rig.sync.run(1)
    clients.requests += 1
    append(log, [b"longer"])
    rig.turn()
    assert (log.synced_offset, len(rig.sync.waiting)) == (log.end_offset, 0)
    clients.requests += 1
    append(rig.log("another"), [b"its first record"])  # in a new file, which its directory has to name
    rig.turn()
    assert len(rig.sync.waiting) == 1
    rig.sync.run(1)
    clients.requests += 2
    append(log, [b"what two clients sent, as much as in the round before"])
    rig.turn()
    assert len(rig.sync.waiting) == 1
