"""The stream index on disk: what a start replays, memory, damage, crashes, deletions and moves."""

from __future__ import annotations

import errno
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from itertools import count

import pytest

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.log.conditional_append import index_store
from moldau.core.log.conditional_append.index_memory import ENTRY_MEMORY, IndexMemory
from moldau.core.log.conditional_append.run_file import Run
from moldau.core.log.conditional_append.run_writer import RunWriter, Task
from moldau.core.log.conditional_append.stream_location import StreamLocation
from moldau.core.log.config import KEY_VERSION, LogConfig
from moldau.core.log.file_names import STREAM_RUN_PREFIX, VERSIONS_FILE
from moldau.core.log.retention import delete_old_segments
from moldau.core.protocol.batch import ProducerSequence, Record, build_batch
from moldau.core.protocol.event_records import DELETED_VERSION
from moldau.core.replication.append.conditional_log import ConditionalLog
from moldau.core.replication.append.standby_versions import StandbyVersions
from tests.support.faults.crash_points import CrashTrigger, Stop
from tests.support.log.log_rig import LogRig
from tests.support.log.versioned_batches import TIMESTAMP, headers, versioned_batch

CONFIG = LogConfig(append_condition=KEY_VERSION)


@pytest.fixture(autouse=True)
def _small_memtables(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(index_store, "FLUSH_ENTRIES", 8)
    monkeypatch.setattr(index_store, "SLICE_BYTES", 200)


class Leader:
    """One partition, in which record N is version N // 3 + 1 of the key N % 3, with the id `id-N`."""

    def __init__(self, records: int = 0, memory_bytes: int = 1 << 20) -> None:
        self.rig = LogRig(defaults=CONFIG)
        self._memory_bytes = memory_bytes
        self._clock = count(index_store.RETRY_MS, index_store.RETRY_MS)
        self.start()
        self.fill(records)

    def start(self) -> None:
        self.log, self.memory = self.rig.log(), IndexMemory(self._memory_bytes)
        self.appends = ConditionalLog(self.log, 1, self.rig.chores.submit, memory=self.memory)
        self.rig.settle()

    def restart(self) -> int:
        """Returns the number of replayed records."""
        self.rig.kill()
        self.start()
        return self.appends._keeper.replayed

    def tick(self) -> None:
        self.memory.tick(next(self._clock))
        self.rig.settle()

    def append(self, key: str, version: int = 1, id: str | None = None, epoch: int = 1) -> object:
        outcome = self.appends.append(versioned_batch([(key, version)], id), epoch)
        self.rig.settle()
        return outcome

    def fill(self, records: int) -> None:
        for offset in range(self.log.end_offset, self.log.end_offset + records):
            assert self.append(str(offset % 3), offset // 3 + 1, f"id-{offset}") == offset

    def check(self) -> None:
        for offset in range(self.log.start_offset, self.log.end_offset):
            key = str(offset % 3).encode()
            version = offset // 3 + 1
            found = self.appends.locate(key, after=version - 1, limit=1, id=f"id-{offset}".encode())
            assert isinstance(found, StreamLocation)
            assert (found.ranges, found.found) == ([(version, version, offset)], (version, offset))
            assert self.log.end_offset - 3 <= found.last_offset < self.log.end_offset

    def runs(self) -> list[str]:
        names = self.rig.disk.list(self.log.directory)
        return [f"{self.log.directory}/{name}" for name in names if name.startswith(STREAM_RUN_PREFIX)]


def code(outcome: object) -> ErrorCode:
    assert isinstance(outcome, Refusal)
    return outcome.code


@pytest.mark.slow
def test_a_start_replays_only_the_records_after_the_runs() -> None:
    leader = Leader(200)
    assert 1 <= len(leader.runs()) <= 6
    assert leader.restart() <= 5
    leader.check()
    for path in leader.runs():
        leader.rig.disk.unlink(path)
    leader.rig.disk.write_file(old := f"{leader.log.directory}/{VERSIONS_FILE}", b"of an earlier release")
    assert leader.restart() == 200
    leader.check()
    assert len(leader.appends.index) == 3
    assert not leader.rig.disk.exists(old)
    assert leader.restart() <= 8


def test_a_replay_ignores_checks() -> None:
    leader = Leader()
    record = Record(0, TIMESTAMP, b"a", b"", [*headers(1), ("moldau.expect", b"anything")])
    assert code(leader.appends.append(build_batch([record]), 1)) is ErrorCode.INVALID_RECORD
    assert leader.log.append(build_batch([record]), 1) == 0  # as an earlier release did
    leader.rig.settle()
    leader.restart()
    assert leader.appends.index.version(b"a") == 1


@pytest.mark.slow
@pytest.mark.parametrize("torn", [False, True])
def test_a_crash_at_any_point_leaves_an_exact_index(torn: bool) -> None:
    for point in count():
        leader = Leader(7)
        CrashTrigger(leader.rig.files, point, torn=torn)
        try:
            leader.fill(3)
        except Stop:
            leader.rig.files.heal()
            leader.rig.crash(point)
            leader.start()
            leader.check()
            leader.fill(5)
            leader.check()
        else:
            break
    assert [path.rpartition("/")[2] for path in leader.runs()] == ["moldau-streams-0-8"]  # a flush and a merge
    assert point > 15


@pytest.mark.parametrize("found_by", ["lookup", "merge"])
@pytest.mark.parametrize("position", [20, 16 * 36 + 3])  # in a block, and in the page
def test_a_damaged_run_is_rebuilt(found_by: str, position: int, caplog: pytest.LogCaptureFixture) -> None:
    leader = Leader(10)
    (path,) = leader.runs()
    content = bytearray(leader.rig.disk.read_file(path))
    content[position] ^= 1
    leader.rig.disk.write_file(path, bytes(content))
    leader.restart()
    if found_by == "merge":
        leader.appends._keeper._merge(leader.appends._keeper.runs[:])
        leader.rig.settle()
    if position == 20:  # the start has already read the page
        assert code(leader.appends.locate(b"0", limit=9)) is ErrorCode.NOT_LEADER_OR_FOLLOWER
    leader.rig.settle()
    leader.check()
    assert "rebuilt from the log" in caplog.text


def test_a_run_of_a_log_that_was_truncated_and_grew_again_never_counts() -> None:
    leader = Leader(20)
    leader.log.truncate_to(6)
    for version in range(1, 21):  # without the index, as Apache Kafka would
        leader.log.append(versioned_batch([("other", version)]), 2)
    leader.rig.settle()
    leader.restart()
    assert [leader.appends.index.version(key) for key in (b"0", b"other")] == [2, 20]


def test_appends_wait_while_the_memory_is_full_and_the_disk_fails() -> None:
    leader = Leader(1, memory_bytes=2 * 40 * ENTRY_MEMORY)
    leader.rig.files.fail("open_write", OSError(errno.ENOSPC, "full"), times=1000)
    leader.fill(19)
    assert code(leader.append("new")) is ErrorCode.KAFKA_STORAGE_ERROR
    leader.check()
    leader.rig.files.heal()
    leader.tick()
    leader.fill(20)
    leader.check()


def test_a_load_is_repeated_after_a_lack_of_descriptors() -> None:
    leader = Leader(30)
    leader.rig.kill()
    log = leader.rig.log()
    leader.rig.files.fail("open_read", OSError(errno.EMFILE, "too many open files"))
    appends = ConditionalLog(log, 1, leader.rig.chores.submit)
    assert isinstance(appends.locate(b"0", limit=0), Refusal)
    leader.rig.settle()
    leader.log = log
    leader.appends = appends
    leader.check()


def test_a_follower_goes_on_after_a_lack_of_descriptors() -> None:
    leader = Leader(30)
    leader.rig.kill()
    standby = StandbyVersions(leader.rig.log(), 1, leader.rig.chores.submit)
    leader.rig.files.fail("open_read", OSError(errno.EMFILE, "too many open files"))
    for _ in range(2):
        standby.follow(30)
        leader.rig.settle()
    assert standby.index.version(b"0") == 10


def test_a_merge_that_does_not_fit_pauses_by_its_size_and_delays_no_flush(monkeypatch: pytest.MonkeyPatch) -> None:
    leader = Leader()
    merge = RunWriter.merge
    attempts = list[int]()

    def merge_unless_oldest(writer: RunWriter, runs: Sequence[Run]) -> Task:
        if runs[0].scope.begin == 0:
            attempts.append(len(runs))
            raise OSError(errno.ENOSPC, "full")
        yield from merge(writer, runs)

    with monkeypatch.context() as patch:
        patch.setattr(RunWriter, "merge", merge_unless_oldest)
        patch.setattr(index_store, "MERGE_PAUSE_ENTRIES", 1, raising=False)
        for _ in range(10):
            leader.fill(10)
            leader.tick()
        assert len(attempts) == 1
        assert leader.memory.entries < 16
        assert len(leader.runs()) < 8  # the newer runs are still merged
    for _ in range(20):
        leader.tick()
    assert len(leader.runs()) < 4
    leader.check()


@pytest.mark.parametrize("kind", ["key", "checks"])
def test_compression_does_not_multiply_the_work_of_a_batch(kind: str) -> None:
    leader = Leader(1)

    def append(size: int) -> object:
        checks = [("moldau.expect", b"0:" + b"k" * 1000)] * (size // 1000 if kind == "checks" else 0)
        record = Record(0, TIMESTAMP, b"k" * (size if kind == "key" else 1), b"", [*headers(1), *checks])
        return leader.appends.append(build_batch([record], compression="zstd"), 1)

    assert code(append(5 * CONFIG.max_message_bytes)) is ErrorCode.MESSAGE_TOO_LARGE
    assert append(2 * CONFIG.max_message_bytes) == 1


def test_each_id_of_a_batch_is_found_with_its_own_last_version() -> None:
    leader = Leader()
    claims = [("a", 1, "x"), ("a", 2, "x"), ("b", 1, "x"), ("a", 3, "y"), ("a", 4, None), ("a", 5, "z"), ("a", 6, "z")]
    records = [Record(at, TIMESTAMP, key.encode(), b"", headers(v, id)) for at, (key, v, id) in enumerate(claims)]
    assert leader.appends.append(build_batch(records), 1) == 0
    expected = {(b"a", b"x"): (2, 1), (b"b", b"x"): (1, 2), (b"a", b"y"): (3, 3), (b"a", b"z"): (6, 6)}

    def lose_the_runs() -> None:
        leader.rig.disk.unlink(*leader.runs())
        leader.restart()

    for step in (leader.rig.settle, leader.restart, partial(leader.append, "c", id="c"), leader.tick, lose_the_runs):
        step()
        for (key, id), found in {**expected, (b"b", b"y"): None}.items():
            location = leader.appends.locate(key, limit=0, id=id)
            assert isinstance(location, StreamLocation)
            assert location.found == found


def test_a_rebuild_waits_for_the_disk() -> None:
    leader = Leader(60)
    for path in leader.runs():
        leader.rig.disk.unlink(path)
    leader.rig.kill()
    leader.rig.files.fail("open_write", OSError(errno.ENOSPC, "full"), times=1000)
    leader.start()
    assert leader.memory.entries < 40
    assert code(leader.append("new")) is ErrorCode.NOT_LEADER_OR_FOLLOWER
    leader.rig.files.heal()
    for _ in range(2):
        leader.tick()
    leader.check()


def test_many_partitions_share_one_budget(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(index_store, "FLUSH_ENTRIES", 1 << 20)
    rig = LogRig(defaults=CONFIG)
    memory = IndexMemory(2 * 100 * ENTRY_MEMORY)
    logs = [ConditionalLog(rig.log(f"t{number}"), 1, rig.chores.submit, memory=memory) for number in range(10)]
    for appends in logs:
        for key in range(30):
            assert appends.append(versioned_batch([(str(key), 1)]), 1) == key
            rig.settle()
            assert memory.used_bytes <= 2 * 100 * ENTRY_MEMORY
        memory.tick(0)
    assert all(appends.index.version(b"%d" % key) == 1 for appends in logs for key in range(30))
    rig.settle()
    rig.directory.delete_log("t0", 0)
    memory.tick(0)
    assert len(memory.owners) == 9
    memory.close()
    assert memory.used_bytes == 0
    assert not [path for path in rig.disk.open_handles() if STREAM_RUN_PREFIX in path]


def test_an_open_transaction_is_bounded_and_delays_no_flush() -> None:
    leader = Leader(memory_bytes=2 * 40 * ENTRY_MEMORY)
    outcomes = [
        leader.appends.append(
            versioned_batch([(f"t{number}", 1)], producer=ProducerSequence(7, 0, number), transactional=True),
            1,
            transactional=True,
        )
        for number in range(12)
    ]
    assert outcomes[:11] == list(range(11))
    assert code(outcomes[11]) is ErrorCode.POLICY_VIOLATION
    assert [leader.append(f"k{number}") for number in range(50)] == list(range(11, 61))
    assert leader.restart() < 11 + 10
    assert leader.appends.locate(b"t0", limit=1) == (1, True, 0, [(1, 1, 0)], None)


@pytest.mark.parametrize("limit", [3, 20])  # in the memtable, and in runs
def test_deleted_keys_make_room_under_a_limit(limit: int) -> None:
    leader = Leader()
    leader.log.reconfigure(replace(CONFIG, append_keys_max=limit))
    assert [leader.append(f"k{number}") for number in range(limit)] == list(range(limit))
    assert code(leader.append("new")) is ErrorCode.POLICY_VIOLATION
    leader.log.advance_start_offset(1)
    leader.tick()
    assert leader.append("new") == limit
    assert code(leader.append("newer")) is ErrorCode.POLICY_VIOLATION


def test_versions_outlast_retention_merges_and_restarts(caplog: pytest.LogCaptureFixture) -> None:
    leader = Leader(30)
    leader.append("1", DELETED_VERSION)
    delete_old_segments(leader.log, 2 * TIMESTAMP)
    leader.rig.settle()
    assert leader.log.start_offset == 31
    for step in (leader.restart, leader.tick, leader.restart):
        step()
        assert [leader.appends.index.version(key) for key in (b"0", b"1", b"2")] == [10, DELETED_VERSION, 10]
    assert [run.count for run in leader.appends._keeper.runs] == [3]
    assert leader.append("2", 11) == 31
    assert "before this replica indexed them" not in caplog.text
    leader.rig.disk.unlink(*leader.runs())
    leader.restart()
    assert "offsets 0 to 30 were deleted before this replica indexed them" in caplog.text
    assert leader.appends.locate(b"2", limit=9) == (11, False, 31, [(11, 11, 31)], None)


def test_a_trim_does_not_wait_for_an_index_that_cannot_be_written() -> None:
    leader = Leader(2)
    leader.rig.files.fail("open_write", OSError(errno.ENOSPC, "full"))
    delete_old_segments(leader.log, 2 * TIMESTAMP)
    leader.rig.settle()
    leader.memory.tick(1)
    assert leader.log.start_offset == 2
    leader.tick()
    leader.restart()
    assert leader.appends.index.version(b"1") == 1


def test_deleted_records_free_the_disk() -> None:
    leader = Leader(100)
    before = sum(len(leader.rig.disk.read_file(path)) for path in leader.runs())
    leader.log.advance_start_offset(90)
    leader.tick()
    assert sum(len(leader.rig.disk.read_file(path)) for path in leader.runs()) < before / 5
    assert leader.restart() <= 5
    leader.check()


def test_a_log_that_moved_gets_its_index_without_a_replay(monkeypatch: pytest.MonkeyPatch) -> None:
    leader = Leader(30)
    for path in leader.runs():
        leader.rig.disk.unlink(path)
    leader.rig.disk.make_directory("/other")
    monkeypatch.setattr(leader.log, "directory", "/other")
    leader.tick()
    assert leader.runs() == ["/other/moldau-streams-0-28"]
    leader.check()
