"""Damaged replicas in a simulated cluster of three real brokers."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from moldau.core.base.errors import CorruptData
from moldau.core.base.files import remove_tree, unlink_all
from moldau.core.log import file_names
from moldau.core.log.file_names import segment_paths
from moldau.core.protocol.batch import Record, build_batch
from tests.support.scale import only_in_prove
from tests.support.virtual_cluster.clients import TOPIC, Client
from tests.support.virtual_cluster.cluster_simulation import World

DIRECTORY = f"/data/{TOPIC}-0"


class Cluster:
    """One partition with three replicas and several segments."""

    def __init__(self) -> None:
        self.world = world = World(2)
        world.network.losses = world.network.doubles = 0.0
        world.network.calm = True
        world.timeline.watch = lambda: None  # it would read the damaged logs
        world._common |= {"min.insync.replicas": "1", "replica.fetch.max.bytes": "300"}
        for machine in world.machines.values():
            machine.start()
        client = Client(101, 3, world.network, world.ledger)
        client.start(lambda: client.create_topic(1, 3, {"internal.segment.bytes": "1024"}))
        self.until(lambda: client.done and self.healthy())
        self.write(30)

    def until(self, condition: Callable[[], object], step_ms: int = 50) -> None:
        for _ in range(30_000 // step_ms):
            if condition():
                return
            self.world.run(step_ms)
        raise AssertionError(f"it did not happen: {self.state}")

    def running(self) -> list[int]:
        return [id for id, each in self.world.machines.items() if each.process is not None and each.process.serving]

    def broker(self, id: int) -> Any:
        return self.world.machines[id].broker

    def log(self, id: int) -> Any:
        return self.broker(id).directories.get(TOPIC, 0)

    @property
    def state(self) -> Any:
        images = [self.broker(id).controller.image for id in self.running()]
        return max(images, key=lambda image: image.offset).topics_by_name[TOPIC].partitions[0]

    def problem(self, id: int) -> str | None:
        return None if self.log(id) is None else self.broker(id).replicas.repairs.problem(self.log(id))

    def kept(self, id: int) -> list[str]:
        return [name for name in self.world.machines[id].disk.list("/data") if name.endswith("-damaged")]

    def healthy(self) -> bool:
        return len(self.running()) == 3 and len(self.state.isr) == 3 and not any(map(self.problem, (1, 2, 3)))

    def write(self, count: int) -> None:
        self.until(lambda: self.broker(self.state.leader).replicas.get(TOPIC, 0))
        partition = self.broker(self.state.leader).replicas.get(TOPIC, 0)
        for _ in range(count):
            partition.append(build_batch([Record(offset=0, timestamp=1_700_000_000_000, key=None, value=b"x" * 100)]))
        self.until(lambda: partition.high_watermark == partition.end_offset)
        self.bases = [segment.base_offset for segment in partition.log.segments]
        self.written = list(partition.log.batches(0, partition.end_offset))

    def stop(self, id: int) -> None:
        self.world.machines[id].leave()
        self.until(lambda: self.world.machines[id].process is None)

    def start(self, id: int) -> None:
        self.world.machines[id].start()
        self.until(lambda: id in self.running(), 5)

    def flip(self, id: int) -> None:
        disk = self.world.machines[id].disk
        path = segment_paths(DIRECTORY, self.bases[1])[0]
        handle = disk.open_write(path)
        disk.pwrite(handle, b"y", 100)
        disk.close(handle)

    def read_damage(self, id: int) -> None:
        with pytest.raises(CorruptData):
            list(self.log(id).batches(0, self.log(id).end_offset))

    def remove(self, id: int, segment: int | None) -> None:
        disk = self.world.machines[id].disk
        if segment is None:
            remove_tree(disk, DIRECTORY)
        else:
            unlink_all(disk, segment_paths(DIRECTORY, self.bases[segment]))

    def assert_repaired(self) -> None:
        self.until(self.healthy)
        for id in (1, 2, 3):
            log = self.log(id)
            assert list(log.batches(0, log.end_offset)) == self.written
            assert self.kept(id) == []


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    made = Cluster()
    yield made
    made.world.close()


@pytest.mark.slow
@pytest.mark.parametrize(("leads", "crashes"), [(True, True), (False, False)])
def test_a_corrupt_replica_is_copied_again(cluster: Cluster, leads: bool, crashes: bool) -> None:
    id = cluster.state.leader if leads else cluster.state.leader % 3 + 1
    cluster.flip(id)
    cluster.read_damage(id)
    cluster.until(lambda: cluster.kept(id), 2)
    assert cluster.state.leader not in (id, -1)
    assert id not in cluster.state.isr
    assert cluster.problem(id)
    if crashes:
        cluster.world.machines[id].stop(power=True)
        assert cluster.kept(id)
        cluster.start(id)
        assert cluster.kept(id)
    cluster.write(3)
    cluster.assert_repaired()


@pytest.mark.slow
@pytest.mark.parametrize("segment", [0, -1, None, *only_in_prove(2)])
def test_a_replica_that_starts_without_a_segment_is_repaired(cluster: Cluster, segment: int | None) -> None:
    id = cluster.state.leader
    cluster.stop(id)
    cluster.remove(id, segment)
    cluster.start(id)
    assert cluster.problem(id)
    cluster.assert_repaired()


def alone_in_sync(cluster: Cluster) -> tuple[int, list[int]]:
    """Stop all brokers so that the leader is the last in sync. Returns it and the others."""
    id = cluster.state.leader
    others = [each for each in (1, 2, 3) if each != id]
    for other in others:
        cluster.broker(other).replicas.peers.unfollow(cluster.broker(other).replicas.replica(TOPIC, 0))
        cluster.broker(other).replicas.peers.follow = lambda _follower: None
    cluster.write(1)
    cluster.until(lambda: cluster.state.isr == (id,))
    for other in others:
        cluster.world.machines[other].stop(power=False)
    cluster.stop(id)
    return id, others


@pytest.mark.slow
@pytest.mark.parametrize("segment", [2, *only_in_prove(0)])
def test_the_only_replica_in_sync_hands_over_once_another_has_caught_up(cluster: Cluster, segment: int) -> None:
    id, _ = alone_in_sync(cluster)
    cluster.remove(id, segment)
    for machine in cluster.world.machines.values():
        machine.start()
    cluster.assert_repaired()


@pytest.mark.slow
@pytest.mark.parametrize("segment", [-1, *only_in_prove(None)])
def test_a_replica_without_its_tail_makes_no_other_truncate(cluster: Cluster, segment: int | None) -> None:
    id, others = alone_in_sync(cluster)
    cluster.remove(id, segment)
    if segment is not None:
        cluster.remove(id, -2)
    for machine in cluster.world.machines.values():
        machine.start()
    cluster.world.run(6000)
    assert cluster.state.leader == -1
    assert cluster.problem(id)
    assert [cluster.log(other).end_offset for other in others] == [30, 30]


def test_a_leader_checks_what_a_follower_keeps_rejecting(cluster: Cluster) -> None:
    leader = cluster.state.leader
    follower = cluster.state.leader % 3 + 1
    partition = cluster.broker(leader).replicas.get(TOPIC, 0)
    offset = cluster.bases[1]

    def serve() -> None:
        partition.fetched_by(follower, -1, offset, 0)
        piece = partition.log.read(offset, 1000, upto=30, at_least_one=True)
        try:
            piece.verify()
        finally:
            piece.release()

    serve()
    cluster.flip(leader)
    serve()  # these bytes count as checked
    with pytest.raises(CorruptData):
        serve()
    cluster.until(lambda: cluster.state.leader != leader)
    cluster.assert_repaired()


@pytest.mark.slow
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_every_replica_keeps_tombstones_while_one_is_out_of_sync(cluster: Cluster, role: str) -> None:
    away = next(id for id in (1, 2, 3) if (id == cluster.state.leader) == (role == "leader"))
    cluster.stop(away)
    cluster.until(lambda: all(cluster.log(id).replica.under_replicated for id in cluster.running()))
    cluster.start(away)
    cluster.until(lambda: not any(cluster.log(id).replica.under_replicated for id in (1, 2, 3)))


@pytest.mark.slow
@pytest.mark.parametrize("loss", ["directory", "segment", "bytes", "nothing"])
def test_a_leader_that_lost_its_tail_in_a_crash_hands_over(cluster: Cluster, loss: str) -> None:
    id = cluster.state.leader
    others = [each for each in (1, 2, 3) if each != id]
    machines = cluster.world.machines
    machines[others[0]].stop(power=False)
    cluster.until(lambda: len(cluster.state.isr) == 2)
    machines[others[1]].stop(power=False)
    machines[id].stop(power=False)
    disk = machines[id].disk
    unlink_all(disk, [f"/data/{file_names.RECOVERY_POINTS_FILE}", f"/data/{file_names.WRITTEN_POINTS_FILE}"])
    if loss == "bytes":
        handle = disk.open_write(segment_paths(DIRECTORY, cluster.bases[-1])[0])
        disk.truncate(handle, 100)
        disk.close(handle)
    elif loss != "nothing":
        cluster.remove(id, -1 if loss == "segment" else None)
    other = others[0]
    machines[id].start()
    machines[other].start()
    cluster.until(lambda: len(cluster.running()) == 2)
    cluster.world.run(3000)
    assert cluster.log(other).end_offset == 30
    cluster.start(others[1])
    cluster.assert_repaired()
