"""The machine stops at every call to the disk in the life of a node's metadata; what was answered stands after.

From the formatting of an empty directory over elections, records and snapshots to the next starts: each write, rename
and sync is a point where the power fails (unsynced bytes lost, or torn) or the process ends.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from moldau.core.base.errors import StorageError
from moldau.core.metadata.topics.topic_creation import CreatedTopic, NewTopic
from moldau.core.metadata.topics.topic_records import TopicToDelete
from moldau.core.quorum.config import QuorumConfig
from tests.support.faults.crash_points import CrashTrigger, Stop, points_to_try
from tests.support.faults.memory_files import FaultyFiles, MemoryFiles
from tests.support.metadata.disk_node import DiskNode
from tests.support.metadata.images import Random
from tests.support.scale import amount

CONFIG = QuorumConfig(snapshot_bytes=400)


class Life:
    """A node that is started, asked, and started again; `known` is what it answered, `maybe` what it may have done."""

    def __init__(self) -> None:
        self.disk = MemoryFiles()
        self.files = FaultyFiles(self.disk)
        self.random = Random()
        self.known: set[str] = set()
        self.maybe: set[str] = set()
        self.ids = -1  # the highest producer id that was given out

    def start(self) -> DiskNode:
        return DiskNode(Path("/d"), files=self.files, config=CONFIG, random=self.random)  # type: ignore[arg-type]

    def live(self) -> None:
        for round in range(2):
            node = self.start()
            for number in range(amount("topics_per_start", test=2, prove=4)):
                self.create(node, f"t{round}-{number}")
            doomed = f"t{round}-0"
            self.maybe.add(doomed)
            node.answer(node.controller.delete_topics([TopicToDelete(doomed)]))
            self.known.discard(doomed)
            self.maybe.discard(doomed)
            block = node.answer(node.controller.allocate_producer_ids())
            self.ids = block[-1]
            node.stop()

    def create(self, node: DiskNode, name: str) -> None:
        self.maybe.add(name)
        (answer,) = node.answer(node.controller.create_topics([NewTopic(name, 2)])).values()
        assert isinstance(answer, CreatedTopic)
        self.known.add(name)
        self.maybe.discard(name)

    def check(self) -> None:
        node = self.start()
        found = set(node.controller.image.topics_by_name)
        assert self.known - self.maybe <= found <= self.known | self.maybe
        assert {len(topic.partitions) for topic in node.controller.image.topics_by_name.values()} <= {2}
        block = node.answer(node.controller.allocate_producer_ids())
        assert block[0] > self.ids, "no producer id is given out twice"
        self.create(node, "after")
        node.stop()


STOPS: dict[str, Callable[[MemoryFiles], None]] = {
    "kill": MemoryFiles.kill,
    "power": MemoryFiles.crash,
    "torn": lambda disk: disk.crash(5),
}


@pytest.mark.slow
@pytest.mark.parametrize("how", STOPS)
def test_metadata_recovers_from_a_crash_at_every_point(how: str) -> None:
    whole = Life()
    fuse = CrashTrigger(whole.files, None)
    whole.live()
    assert fuse.count > 60
    for at in points_to_try(fuse.count, how):
        life = Life()
        CrashTrigger(life.files, at, torn=at % 2 == 1)
        with pytest.raises(Stop):
            life.live()
        life.files.heal()
        STOPS[how](life.disk)
        life.check()


@pytest.mark.prove
def test_a_planted_bug_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """Answers that do not wait for the disk are caught."""
    monkeypatch.setattr(MemoryFiles, "sync_data", lambda _self, _handle: None)
    monkeypatch.setattr(MemoryFiles, "sync_filesystem", lambda _self, _handle: None)
    with pytest.raises((AssertionError, StorageError)):
        test_metadata_recovers_from_a_crash_at_every_point("power")
