"""The machine stops at every single call to the disk in the life of a log directory; what was promised is there after.

Every making, write, cut, rename, removal and sync of logs, indexes, snapshots and checkpoints is such a point. At each
the process is killed (what was written stays), or the power fails (unsynced bytes are lost, or torn).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

import pytest

from moldau.core.base.errors import Refusal
from moldau.core.log.config import PAGE_CACHE, SYNCED, DirectoryConfig, LogConfig
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.producer_state.state_manager import DuplicateBatch
from moldau.core.log.write_path import preallocation_policy
from moldau.core.protocol.batch import HEADER, HEADER_SIZE, checksum
from tests.support.faults.crash_points import CrashTrigger, Stop, points_to_try
from tests.support.log.log_batches import TIMESTAMP, Sender, make_batch
from tests.support.log.log_rig import LogRig
from tests.support.scale import amount

PRODUCER = 7


@pytest.fixture(autouse=True, params=[preallocation_policy.APPENDS_FIRST, 1], ids=["", "with room ahead"])
def room_ahead(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Files end where their batches end, or have room for more."""
    monkeypatch.setattr(preallocation_policy, "APPENDS_FIRST", request.param)


CONFIG = DirectoryConfig(
    inline_write_bytes=4000, checkpoint_bytes=1500, checkpoint_batch_bytes=0, recovery_checkpoint_bytes=3000
)
SMALL = {"segment_bytes": 900, "index_interval_bytes": 300, "segment_index_bytes": 64}


@dataclass
class Life:
    """A directory with a synced and a page-cache topic, and what was promised of each."""

    rig: LogRig
    sent: dict[str, dict[int, bytes]] = field(default_factory=lambda: {"synced": {}, "cached": {}})
    promised: dict[str, int] = field(default_factory=lambda: {"synced": 0, "cached": 0})
    starts: dict[str, int] = field(default_factory=lambda: {"synced": 0, "cached": 0})
    sequence: int = 0

    def log(self, topic: str) -> PartitionLog:
        durability = SYNCED if topic == "synced" else PAGE_CACHE
        return self.rig.log(topic, config=LogConfig(durability=durability, **SMALL))

    def send(self, topic: str, size: int, epoch: int) -> None:
        log = self.log(topic)
        batch = make_batch(
            [b"x" * size] * 2, timestamp=TIMESTAMP + log.end_offset, sender=Sender(PRODUCER, 0, self.sequence)
        )
        offset = log.append(batch, epoch)
        assert isinstance(offset, int), offset
        self.sent[topic][offset] = batch
        if topic == "synced":
            self.sequence += 2
        else:
            log.producers.clear()

    def note(self) -> None:
        """What is promised by now: the synced end of one, the written end of the other (as long as the power stays)."""
        self.promised = {"synced": self.log("synced").synced_offset, "cached": self.log("cached").written_offset}

    def live(self) -> None:
        """Appends over several segments, checkpoints, a start that moves, a cut, a deleted topic."""
        for number in range(8):
            self.send("synced", 40 + 20 * (number % 3), epoch=number // 3)
            self.send("cached", 60, epoch=number // 3)
            if number % 2:
                self.rig.settle()
                self.note()
        self.rig.directory.checkpoints.take(recovery=True)
        self.rig.settle()
        log = self.log("synced")
        self.starts["synced"] = log.segments[1].base_offset
        log.advance_start_offset(self.starts["synced"])
        self.rig.settle()
        self.rig.log("gone").append(make_batch([b"y"]), 0)
        self.rig.settle()
        self.rig.directory.delete_log("gone", 0)
        self.rig.settle()
        for _ in range(3):
            self.send("synced", 100, epoch=4)
        self.rig.settle()
        self.note()
        self.rig.shut_down()


def check(life: Life, *, power: bool) -> None:
    """What was promised is there, in order and whole, and the log goes on."""
    for topic in ("synced", "cached"):
        log = life.log(topic)
        sent = life.sent[topic]
        promised = 0 if power and topic == "cached" else life.promised[topic]
        assert log.end_offset >= promised, topic
        assert log.start_offset <= max(life.starts[topic], 0), topic
        expected = log.start_offset
        for stored in log.batches(log.start_offset, log.written_offset):
            header = HEADER.unpack_from(stored)
            assert header[0] == expected, "no gap"
            assert checksum(stored[21:]) == header[4]
            assert stored[HEADER_SIZE:] == sent[header[0]][HEADER_SIZE:]
            expected = header[0] + header[6] + 1
        assert expected == log.end_offset
        for segment in log.segments[:-1]:
            assert [entry for entry in segment.offsets.entries() if entry[1] >= segment.size] == []
    retried_is_known(life)
    log = life.log("synced")
    before = log.end_offset
    assert log.append(make_batch([b"after"], timestamp=TIMESTAMP), 9) == before
    life.rig.settle()
    assert log.synced_offset == before + 1


def retried_is_known(life: Life) -> None:
    """The retry of a promised batch is a duplicate, whatever the machine forgot."""
    log = life.log("synced")
    whole = [offset for offset in life.sent["synced"] if log.start_offset <= offset and offset + 2 <= log.end_offset]
    if not whole:
        return
    newest = max(whole)
    verdict = log.append(life.sent["synced"][newest], 9)
    assert not isinstance(verdict, Refusal), verdict
    assert isinstance(verdict, DuplicateBatch), "appended twice"
    assert verdict.base_offset == newest


def count_points() -> int:
    life = Life(LogRig(CONFIG))
    fuse = CrashTrigger(life.rig.files, None)
    life.live()
    return fuse.count


STOPS: dict[str, Callable[[LogRig], object]] = {
    "kill": lambda rig: rig.kill(),
    "power": lambda rig: rig.crash(),
    "torn": lambda rig: rig.crash(3),
    "torn otherwise": lambda rig: rig.crash(11),
}
CASES = [
    *((preallocation_policy.APPENDS_FIRST, how) for how in ("kill", "power", "torn")),
    *((1, how) for how in ("kill", "torn", "torn otherwise")),
    pytest.param(1, "power", marks=pytest.mark.prove),
]


@pytest.mark.slow
@pytest.mark.parametrize(("room_ahead", "how"), CASES, indirect=["room_ahead"])
def test_the_log_recovers_from_a_crash_at_every_point(how: str) -> None:
    points = count_points()
    assert points > 100
    for at in points_to_try(points, how):
        life = Life(LogRig(CONFIG))
        CrashTrigger(life.rig.files, at, torn=at % 2 == 1)
        try:
            life.live()
        except Stop:
            life.note()
        life.rig.files.heal()
        STOPS[how](life.rig)
        check(life, power=how != "kill")


@pytest.mark.slow
def test_the_log_recovers_from_a_second_crash_during_recovery() -> None:
    """A start writes too: it may be stopped at any of its own points, and the next one finds the same."""
    points = count_points()
    for at in range(3, points, amount("second_crash_stride", test=41, prove=1)):
        life = Life(LogRig(CONFIG))
        CrashTrigger(life.rig.files, at)
        try:
            life.live()
        except Stop:
            life.note()
        for inner in range(200):
            fuse = CrashTrigger(life.rig.files, inner)
            try:
                life.rig.crash(at)
            except Stop:
                continue
            assert fuse.count <= inner
            break
        life.rig.files.heal()
        check(life, power=True)


@pytest.mark.prove
def test_a_planted_bug_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """A directory that vouches for what it has not synced loses promised records, and the check says so."""
    monkeypatch.setattr("tests.support.faults.memory_files.MemoryFiles.sync_data", lambda _self, _handle: None)
    monkeypatch.setattr("tests.support.faults.memory_files.MemoryFiles.sync_filesystem", lambda _self, _handle: None)
    with pytest.raises(AssertionError):
        test_the_log_recovers_from_a_crash_at_every_point("power")
