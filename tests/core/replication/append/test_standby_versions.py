"""Followers know the versions of keys when they take over."""

from __future__ import annotations

import errno
from types import SimpleNamespace
from typing import Any, cast

import pytest

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.log.conditional_append import index_store
from moldau.core.log.conditional_append.version_index import VersionIndex
from moldau.core.log.config import KEY_VERSION, LogConfig
from moldau.core.log.partition_log import PartitionLog
from moldau.core.replication.append.conditional_log import ConditionalLog
from moldau.core.replication.append.standby_versions import StandbyVersions
from tests.support.log.log_rig import LogRig
from tests.support.log.versioned_batches import heads, versioned_batch
from tests.support.scale import seed_range, slow_after_first
from tests.support.simulation.replica_simulation import Sender, Simulation

CONFIG = LogConfig(append_condition=KEY_VERSION)


class Copied:
    """A log with a key at version 9, and what a follower knows of it."""

    def __init__(self) -> None:
        self.rig = LogRig(defaults=CONFIG)
        before = ConditionalLog(self.rig.log(), 1, self.rig.chores.submit)
        for version in range(1, 10):
            assert before.append(versioned_batch([("a", version)]), 1) == version - 1
        self.rig.settle()
        self.standby = StandbyVersions(self.rig.log(), 1, self.rig.chores.submit)

    def follow(self, committed: int) -> None:
        self.standby.follow(committed)
        self.rig.settle()

    def version(self) -> int:
        return self.standby.index.version(b"a")


@pytest.fixture(autouse=True)
def _small_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(index_store, "SLICE_BYTES", 1)


def test_a_former_follower_accepts_appends_without_a_replay() -> None:
    copied = Copied()
    follows = versioned_batch([("a", 10)])
    for _ in range(2):
        copied.follow(9)
    late = ConditionalLog(copied.rig.log(), 1, copied.rig.chores.submit, at_once=False)
    refusal = late.append(follows, 2)
    assert isinstance(refusal, Refusal)
    assert refusal.code is ErrorCode.NOT_LEADER_OR_FOLLOWER
    ready = ConditionalLog(copied.rig.log(), 1, copied.rig.chores.submit, at_once=False, standby=copied.standby)
    assert ready.append(follows, 2) == 9
    assert copied.standby.keeper.replayed == 0


def test_only_committed_records_count_toward_versions() -> None:
    copied = Copied()
    copied.follow(0)
    copied.follow(6)
    assert copied.version() == 6
    copied.rig.log().truncate_to(7)
    copied.follow(7)
    assert copied.version() == 7
    copied.rig.log().truncate_to(4)
    copied.follow(4)
    copied.follow(4)
    assert copied.version() == 4


def test_an_unreadable_log_is_logged_once_and_read_at_takeover(caplog: pytest.LogCaptureFixture) -> None:
    copied = Copied()
    copied.rig.files.before("pread", _fail)
    for _ in range(5):
        copied.follow(9)
    assert [record.levelname for record in caplog.records] == ["ERROR"]
    copied.rig.files.heal()
    ready = ConditionalLog(copied.rig.log(), 1, copied.rig.chores.submit, standby=copied.standby)
    assert ready.append(versioned_batch([("a", 10)]), 2) == 9


def _fail(*_: object) -> None:
    raise OSError(errno.EIO, "Input/output error")


def test_a_restart_does_not_read_all_of_it_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(index_store, "FLUSH_ENTRIES", 1)
    copied = Copied()
    for committed in (0, *[9] * 9):
        copied.follow(committed)
    copied.rig.kill()
    keeper = index_store.VersionIndexStore(copied.rig.log(), VersionIndex(), copied.rig.chores.submit)
    assert keeper.load() == 0


class Writers(Simulation):
    """Three replicas of a conditional topic, whose writers know the newest versions."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed, min_isr=1 + seed % 2, conditional=True)
        self.senders = [cast(Sender, SimpleNamespace(go_on=self.write, reset=lambda: None))]

    def write(self) -> None:
        leader = self.nodes.get(self.controller.state.leader)
        partition = None if leader is None else leader.partition
        if leader is not None and leader.alive and partition is not None:
            assert isinstance(partition.appends, ConditionalLog)
            key = self.dice.choice("abc")
            batch = versioned_batch([(key, partition.appends.index.version(key.encode()) + 1)])
            self.produce(leader, batch, lambda _code, _offset: None)


def entries(log: PartitionLog) -> dict[bytes, tuple[int, int]]:
    """By the log alone."""
    index = VersionIndex()
    for batch in log.batches(log.start_offset, log.written_offset):
        index_store.apply_batch(index, batch)
    return heads(index, "abc")


@pytest.mark.slow
@pytest.mark.parametrize("seed", slow_after_first(seed_range("standby_seeds", test=2, prove=120)))
def test_leaders_and_followers_agree_whatever_happens(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(index_store, "FLUSH_ENTRIES", 5)
    writers = Writers(seed)
    writers.run(1200, fault_rate=0.01)
    for _ in range(60):
        writers.write()
        writers.calm()
    writers.heal()
    for _ in range(100):
        writers.calm()
    expected = entries(writers.leader.log)
    assert expected
    found: list[Any] = []
    for node in writers.nodes.values():
        partition = node.partition
        if partition is not None:
            assert isinstance(partition.appends, ConditionalLog)
            found.append(heads(partition.appends.index, "abc"))
        found += [heads(standby.index, "abc") for standby in node.replicas._standbys.values()]
    assert found == [expected] * 3
