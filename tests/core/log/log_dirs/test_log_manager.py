"""Several log directories of one broker."""

from __future__ import annotations

import logging
from collections.abc import Callable

import pytest

from moldau.core.base.errors import ErrorCode, Refusal, StorageError
from moldau.core.base.executors import InlineExecutor
from moldau.core.log.config import DirectoryConfig, LogConfig
from moldau.core.log.log_dirs.log_directory import DirectoryExecutors, LogDirectory
from moldau.core.log.log_dirs.log_manager import LogManager
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.recovery.checkpoint_files import MetaProperties
from tests.support.faults.memory_files import MemoryFiles
from tests.support.log.log_batches import make_batch
from tests.support.log.log_rig import TOPIC_ID, append
from tests.support.log.meta_properties import write_meta
from tests.support.manual_clock import ManualClock

NOWHERE = bytes(16)


class Case:
    """Three directories, whose ids are all ones, twos and threes."""

    def __init__(self) -> None:
        self.files = MemoryFiles()
        self.calls: list[Callable[[], None]] = []
        self.made = [self.open(n) for n in (1, 2, 3)]
        self.directories = LogManager(self.made)

    def open(self, number: int) -> LogDirectory:
        inline = InlineExecutor()
        directory = LogDirectory(
            f"/d{number}",
            self.files,
            ManualClock(),
            DirectoryConfig(),
            workers=DirectoryExecutors(inline, inline, inline, inline),
            call_soon=self.calls.append,
        )
        directory.open()
        write_meta(directory, MetaProperties("cluster", 1, bytes([number] * 16)))
        return directory

    def append(self, log: PartitionLog) -> None:
        append(log, [b"v"])
        while self.calls:
            self.calls.pop(0)()

    def create(self, topic: str, partition: int = 0, wanted: bytes = NOWHERE) -> LogDirectory:
        self.directories.create_log(topic, partition, TOPIC_ID, LogConfig(), wanted)
        home = self.directories.directory_of(topic, partition)
        assert home is not None
        return home


def test_a_new_log_goes_where_the_fewest_are() -> None:
    case = Case()
    one, two, three = case.made
    one.create_log("__cluster_metadata", 0, TOPIC_ID, LogConfig())  # counts for nothing
    assert [case.create("a", n) for n in range(4)] == [one, two, three, one]
    assert case.create("b", wanted=one.id) is one
    assert case.create("c", wanted=b"?" * 16) is two
    two.fail("over")
    assert [case.create("d", n) for n in range(3)] == [three, three, one]
    assert case.directories.online_ids == (one.id, three.id)
    assert sum(1 for _ in case.directories.logs()) == 10


def test_a_log_assigned_to_an_offline_directory_is_offline() -> None:
    case = Case()
    case.made[1].fail("over")
    assert case.create("a", wanted=case.made[1].id) is case.made[1]
    log = case.directories.get("a", 0)
    assert log is not None
    assert log.append(make_batch(), 0) == Refusal(ErrorCode.KAFKA_STORAGE_ERROR)
    case.directories.delete_log("a", 0)
    assert case.directories.get("a", 0) is None
    case.directories.delete_log("a", 0)


def test_an_unreadable_directory_is_opened_but_not_online() -> None:
    case = Case()
    one, two, three = case.made
    three.meta = None
    three.mark_offline("it could not even be read")
    assert case.directories.opened == [one, two, three]
    assert case.directories.online == [one, two]
    three.tick(0)
    three.housekeeping()
    assert three.shut_down().value is False


def test_the_records_of_deleted_logs_stay_counted() -> None:
    case = Case()
    for topic in "ab":
        case.create(topic)
        log = case.directories.get(topic, 0)
        assert log is not None
        case.append(log)
    assert case.directories.offsets_assigned() == 2
    case.directories.delete_log("a", 0)
    case.directories.delete_log("a", 0)
    assert case.directories.offsets_assigned() == 2
    case.create("a")
    assert case.directories.offsets_assigned() == 2


def test_a_directory_that_cannot_rename_is_lost() -> None:
    case = Case()
    home = case.create("a")
    log = case.directories.get("a", 0)
    assert log is not None
    case.append(log)
    case.files.rename = lambda source, target: (_ for _ in ()).throw(OSError("no"))  # type: ignore[method-assign]
    case.directories.delete_log("a", 0)
    assert (home.offline, home.problem) == (True, "a-0 cannot be deleted: no")


def test_a_partition_that_stands_twice_is_refused() -> None:
    case = Case()
    case.directories.check_duplicates()
    for directory in case.made[:2]:
        directory.create_log("a", 0, TOPIC_ID, LogConfig())
    with pytest.raises(StorageError, match="a-0 exists in both /d1 and /d2"):
        case.directories.check_duplicates()


def test_a_power_loss_brings_no_deleted_log_back_beside_its_successor() -> None:
    case = Case()
    one, two, _ = case.made
    case.append(one.create_log("t", 0, TOPIC_ID, LogConfig()))
    case.files.sync_directory(one.path)
    case.directories.delete_log("t", 0)
    case.directories.create_log("t", 0, TOPIC_ID, LogConfig(), two.id)
    case.files.crash()
    assert not any(name.startswith("t-0") and not name.endswith("-delete") for name in case.files.list(one.path))


def test_strays_are_set_aside(caplog: pytest.LogCaptureFixture) -> None:
    case = Case()
    for n in range(3):
        case.create("a", n)
    for log in list(case.directories.logs()):
        case.append(log)
    case.create("b")  # it has no directory yet
    with caplog.at_level(logging.WARNING):
        assert case.directories.rename_strays(lambda log: log.partition == 1) == 3
    assert [(log.topic, log.partition) for log in case.directories.logs()] == [("a", 1)]
    names = [name for n in (1, 2, 3) for name in case.files.list(f"/d{n}") if name.startswith("a-")]
    assert sorted(name.rpartition("-")[2] for name in names) == ["1", "stray", "stray"]
    assert caplog.text.count("is not in the metadata") == 2


def test_ticks_and_housekeeping_reach_every_directory() -> None:
    case = Case()
    own = case.open(4)
    directories = LogManager(case.made, own)
    assert directories.opened[0] is own
    calls: list[str] = []
    for directory in directories.opened:
        directory.tick = lambda now_ms: calls.append("tick")  # type: ignore[method-assign]
        directory.housekeeping = lambda: calls.append("keep")  # type: ignore[method-assign]
    directories.tick(0)
    directories.housekeeping()
    assert calls == ["tick"] * 4 + ["keep"] * 4


def test_cordoned_directories_get_nothing_new() -> None:
    case = Case()
    assert case.directories.cordon(["/d1", "/d3"]) == (bytes([1] * 16), bytes([3] * 16))
    assert [case.create(topic).path for topic in "ab"] == ["/d2", "/d2"]
    assert len(case.directories.cordon(["*"])) == 3
    assert case.create("c").path == "/d1", "what was decided before has to be somewhere"
    assert case.directories.cordon([]) == ()


def test_a_preferred_directory_is_used_once() -> None:
    case = Case()
    case.directories.prefer("a", 0, case.made[2])
    assert [case.create(topic).path for topic in "ab"] == ["/d3", "/d1"]
    case.directories.delete_log("a", 0)
    assert case.create("a").path == "/d2"


@pytest.mark.parametrize("size", [12, 0])
def test_arriving_replicas_fill_disks_of_different_sizes_evenly(monkeypatch, size) -> None:
    case = Case()
    totals = {"/d1": 30, "/d2": 300, "/d3": 1000}
    monkeypatch.setattr(case.files, "space", lambda path: (totals[path], totals[path]))
    case.directories.cordon(["/d3"])
    for index in range(20):
        log = case.directories.create_log("t", index, TOPIC_ID, LogConfig(), NOWHERE, size=size)
        log.replica.set_under_replicated(True)
    assert [len(directory.logs) for directory in case.made] == [1, 19, 0]
