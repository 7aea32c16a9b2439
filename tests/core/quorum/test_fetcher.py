"""Replicas that follow: what they copy, cut and begin anew; in a calm cluster of the simulation."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import CorruptData
from moldau.core.quorum.raft import RaftRole
from moldau.core.quorum.snapshot import SnapshotId, encode
from tests.support.simulation.quorum_simulation import DIRECTORY, Broken, Node, World


def cluster(size: int = 3, *, logged: int = 0) -> World:
    """Nodes that have a leader."""
    world = World(1, size, logged=logged, calm=True)
    for node in world.nodes.values():
        node.start()
    world.run(3000)
    assert world.leader is not None
    return world


def leader_of(world: World) -> Node:
    assert world.leader is not None
    return world.leader


def test_committed_records_soon_reach_every_replica() -> None:
    world = cluster()
    leader_of(world).machine.append(b"a")
    world.run(100)
    assert len({node.machine.state for node in world.nodes.values()}) == 1
    assert leader_of(world).machine.state != 0


def test_a_leader_whose_process_ends_is_replaced_within_a_second() -> None:
    world = cluster()
    first = leader_of(world)
    first.stop(power=False)
    world.run(700)
    second = leader_of(world)
    assert second is not first
    second.machine.append(b"b")
    world.run(100)
    assert second.machine.state != 0


def test_a_leader_that_is_about_to_stop_is_replaced_at_once() -> None:
    world = cluster()
    first = leader_of(world)
    first.quorum.retire()
    world.run(50)
    assert leader_of(world) is not first
    world.run(10_000)
    assert first.quorum.raft.role is not RaftRole.LEADER  # it does not stand again, however long its end takes


def test_records_that_only_a_former_leader_had_are_truncated() -> None:
    world = cluster()
    first = leader_of(world)
    for other in world.nodes:
        world.part_from(first.id, other)
    first.machine.append(b"nobody has this")
    world.run(6000)
    assert leader_of(world) is not first
    leader_of(world).machine.append(b"this is kept")
    world.heal()
    world.run(3000)
    assert first.quorum.raft.role is RaftRole.FOLLOWER
    assert len({node.machine.state for node in world.nodes.values()}) == 1


def left_behind() -> tuple[World, Node]:
    """A cluster, and a node of it that was stopped before most of its log was written."""
    world = cluster()
    late = next(node for node in world.nodes.values() if node is not world.leader)
    late.stop(power=False)
    for number in range(60):
        leader_of(world).machine.append(b"%d" % number)
        world.run(50)
    return world, late


def test_a_replica_that_is_far_behind_begins_with_a_snapshot() -> None:
    world, late = left_behind()
    assert leader_of(world).log.start_offset > late.log.end_offset
    late.start()
    world.run(2000)
    assert late.log.start_offset > 0
    assert late.machine.state == leader_of(world).machine.state


def test_a_snapshot_for_which_there_is_no_room_is_not_fetched_all_the_time(monkeypatch: pytest.MonkeyPatch) -> None:
    world, late = left_behind()
    late.start()
    tries: list[SnapshotId] = []

    def write(id: SnapshotId, _content: bytes) -> None:
        tries.append(id)
        raise OSError("no space left")

    with monkeypatch.context() as full:
        full.setattr(late.quorum.snapshots, "write", write)
        world.run(3000)
    assert 2 <= len(tries) <= 4
    world.run(3000)
    assert late.machine.state == leader_of(world).machine.state


def test_records_for_which_there_is_no_room_are_not_fetched_all_the_time(monkeypatch: pytest.MonkeyPatch) -> None:
    world = cluster()
    late = next(node for node in world.nodes.values() if node is not world.leader)
    failures: list[float] = []

    def write() -> None:
        failures.append(world.now_ms)
        late.log._busy = False
        late.log.fail(late.log.written_offset)

    with monkeypatch.context() as full:
        full.setattr(late.log, "_write", write)
        leader_of(world).machine.append(b"a")
        world.run(3000)
    assert 2 <= len(failures) <= 4
    world.run(3000)
    assert late.machine.state == leader_of(world).machine.state


def test_a_snapshot_that_was_on_the_disk_already_replaces_the_log_with_the_next_start() -> None:
    """The process ended in between. What the log has there is from an epoch before, and was never committed."""
    world = cluster()
    late = next(node for node in world.nodes.values() if node is not world.leader)
    leader_of(world).machine.append(b"a")
    world.run(100)
    late.stop(power=False)
    id = SnapshotId(late.log.end_offset, late.quorum.epoch + 1)
    state = str(late.machine.state).encode()
    late.files.write_file(f"{DIRECTORY}/{id.file}", b"".join(encode(id, late.quorum.voters, [state], 0, 0)))
    late.start()
    assert (late.log.start_offset, late.log.end_offset) == (id.offset, id.offset)


def test_a_record_that_cannot_be_replayed_ends_the_node(monkeypatch: pytest.MonkeyPatch) -> None:
    world = cluster()
    other = next(node for node in world.nodes.values() if node is not world.leader)

    def replay(_entries: object) -> None:
        raise CorruptData("a record of the future")

    monkeypatch.setattr(other.machine, "replay", replay)
    leader_of(world).machine.append(b"a")
    with pytest.raises(Broken, match="cannot be replayed: a record of the future"):
        world.run(100)


def test_an_observer_finds_the_leader_by_asking_around() -> None:
    world = cluster(4, logged=3)
    leader_of(world).machine.append(b"a")
    world.run(100)
    observer = world.nodes[4]
    assert not observer.quorum.raft.votes
    assert observer.quorum.leader_id == leader_of(world).id
    assert observer.machine.state == leader_of(world).machine.state
