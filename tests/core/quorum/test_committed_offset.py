"""A replica with committed metadata stops rather than follow voters that lost their disks."""

from __future__ import annotations

import pytest

from moldau.core.quorum import committed_offset
from tests.support.faults.memory_files import MemoryFiles
from tests.support.scale import only_in_prove
from tests.support.simulation.quorum_simulation import DIRECTORY, Broken, Log, Node, World

PATH = f"{DIRECTORY}/{committed_offset.FILE}"


def stopped_cluster(seed: int = 1) -> World:
    """Three voters that committed some records and were killed."""
    world = World(seed, 3, logged=0, calm=True)
    for node in world.nodes.values():
        node.start()
    world.run(4000)
    append(world, b"old", 5)
    world.run(2000)
    for node in world.nodes.values():
        node.stop(power=False)
    return world


def append(world: World, value: bytes, count: int) -> None:
    assert world.leader is not None
    for _ in range(count):
        world.leader.machine.append(value)
        world.run(20)


def wipe(node: Node) -> None:
    node.files, node.log = MemoryFiles(), Log(node)


@pytest.mark.slow
@pytest.mark.parametrize("has_file", [True, False])
@pytest.mark.parametrize(("records", "restarts"), [(0, 2), (5, 0), (12, 0)])
def test_the_survivor_stops_and_keeps_its_log(records: int, restarts: int, has_file: bool) -> None:
    """The new log may have the same epochs and offsets as the old one."""
    world = stopped_cluster()
    one, two, survivor = sorted(world.nodes.values(), key=lambda node: node.quorum.leader_id == node.id, reverse=True)
    world.agreed = world.leads = lambda *_: None  # type: ignore[method-assign]
    world._look = lambda: None  # type: ignore[method-assign]
    if not has_file:
        survivor.files.unlink(PATH)
    wipe(one)
    wipe(two)
    for _ in range(restarts + 1):
        for node in (one, two):
            if node.up:
                node.stop(power=False)
            node.start()
        world.run(8000)
    append(world, b"new", records)
    before = dict(survivor.log.stored)
    survivor.start()
    with pytest.raises(Broken, match=r"does not have the metadata .* To recover"):
        world.run(10_000)
    assert survivor.log.stored == before


def test_the_committed_offset_is_known_after_a_restart() -> None:
    node = stopped_cluster().nodes[1]
    assert node.files.read_file(PATH) == b"6 1\n"
    node.start()
    assert (node.quorum.high_watermark, node.quorum.committed.offset) == (0, 6)


@pytest.mark.parametrize("content", [b"", b"\xff", b"600 1\n", b"6 9\n"])
def test_a_file_that_does_not_match_the_log_is_ignored(content: bytes) -> None:
    world = stopped_cluster()
    node = world.nodes[1]
    node.files.write_file(PATH, content)
    node.start()
    assert node.quorum.committed.offset == 1  # the batch that opened the epoch
    world.settle()


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, 1, 2, *only_in_prove(3, 4, 5)])
def test_if_the_old_leader_survives_one_side_stops_and_its_log_is_kept(seed: int) -> None:
    """It may be elected again. Then the voters that started anew are the ones that stop."""
    world = stopped_cluster(seed)
    one, two, survivor = sorted(world.nodes.values(), key=lambda node: node.quorum.leader_id == node.id)
    world.agreed = world.leads = lambda *_: None  # type: ignore[method-assign]
    world._look = lambda: None  # type: ignore[method-assign]
    for node in (one, two):
        wipe(node)
        node.start()
    world.run(8000)
    append(world, b"new", 2)
    before = dict(survivor.log.stored)
    survivor.start()
    with pytest.raises(Broken, match="does not have the metadata"):
        world.run(10_000)
    assert before.items() <= survivor.log.stored.items()
