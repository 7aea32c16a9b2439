"""What a broker hosts follows the committed metadata."""

from __future__ import annotations

import dataclasses
import itertools
from collections.abc import Callable
from typing import Any
from unittest.mock import MagicMock

import pytest

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.log.config import KEY_VERSION, PAGE_CACHE, LogConfig
from moldau.core.log.log_dirs.log_manager import LogManager
from moldau.core.log.partition_log import PartitionLog
from moldau.core.metadata.image.metadata_image import (
    LastMove,
    MetadataImage,
    MoveState,
    PartitionImage,
    ResourceType,
    TopicImage,
)
from moldau.core.metadata.topics import topic_records
from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.metadata.topics.topic_records import TopicToDelete
from moldau.core.net.node_client import NodeAddress
from moldau.core.protocol.stored.metadata import ConfigRecord
from moldau.core.replication.append.time_budget import LoopTimeBudget
from moldau.core.replication.config import ReplicationConfig
from moldau.core.replication.fetcher.follower import Follower
from moldau.core.replication.partition import Partition
from moldau.core.replication.peer_brokers import PAGE_CACHE as PAGE_CACHE_PURPOSE
from moldau.core.replication.replica_manager import REMOVED_REPLICA_RETENTION_MS, ReplicaManager
from tests.support.log.log_rig import ROOT, LogRig, append
from tests.support.log.versioned_batches import versioned_batch
from tests.support.metadata.images import created, replayed, with_brokers, with_topics
from tests.support.simulation.replica_simulation import TOPIC, Simulation, Wire

NODE = 1


class Node:
    """Replicas over a log directory in memory, and what they told."""

    def __init__(self) -> None:
        self.rig = LogRig()
        self.configs: dict[str, LogConfig] = {}
        self.image: MetadataImage | None = None
        self.start()

    def start(self) -> None:
        self.led: list[tuple[str, int]] = []
        self.lost: list[tuple[str, int]] = []
        self.replicas = ReplicaManager(
            NODE, LogManager([self.rig.directory]), lambda _image, topic: self.configs.get(topic, LogConfig())
        )
        self.replicas.on_became_leader = lambda partition: self.led.append((partition.topic, partition.index))
        self.replicas.on_lost_leadership = lambda partition: self.lost.append((partition.topic, partition.index))

    def apply(self, image: MetadataImage) -> None:
        self.replicas.apply(image, self.image)
        self.image = image

    def partition(self, topic: str, index: int = 0) -> Partition:
        found = self.replicas.get(topic, index)
        assert found is not None
        return found

    def log(self, topic: str, index: int = 0) -> PartitionLog:
        return self.partition(topic, index).log

    def restart(self) -> None:
        """A new process on the same disk, which was shut down in order."""
        self.rig.shut_down()
        self.rig.kill()
        self.image = None
        self.start()


@pytest.fixture
def node() -> Node:
    return Node()


def without(image: MetadataImage, name: str) -> MetadataImage:
    return replayed(image, topic_records.decide_deletion(image, [TopicToDelete(name, bytes(16))]).records)


def changed(image: MetadataImage, name: str, *partitions: PartitionImage) -> MetadataImage:
    """The image with other partitions of a topic."""
    old = image.topics_by_name[name]
    topic = TopicImage(name, old.id, partitions)
    return MetadataImage(
        cluster_id=image.cluster_id,
        offset=image.offset + 1,
        brokers=image.brokers,
        topics_by_name={**image.topics_by_name, name: topic},
        topics_by_id={**image.topics_by_id, old.id: topic},
    )


class Waiter:
    deadline_ms = 100

    def __init__(self) -> None:
        self.told: list[ErrorCode] = []

    def settled(self, part: Any, code: ErrorCode) -> None:
        self.told.append(code)

    def advanced(self, partition: Any) -> None:
        self.told.append(ErrorCode.NONE)


def test_a_new_topic_is_hosted_by_name_and_by_id(node: Node) -> None:
    image = with_topics(NewTopic("orders", 3))
    node.apply(image)
    assert node.led == [("orders", 0), ("orders", 1), ("orders", 2)]
    topic = image.topics_by_name["orders"]
    assert node.replicas.by_name["orders"] is node.replicas.by_id[topic.id]
    assert [partition.index for partition in node.replicas.all()] == [0, 1, 2]
    partition = node.partition("orders", 1)
    assert (partition.topic_id, partition.leader_epoch, partition.internal) == (topic.id, 0, False)
    assert node.rig.directory.logs["orders", 1] is partition.log


@pytest.mark.parametrize(("topic", "index"), [("orders", 3), ("orders", -1), ("absent", 0)])
def test_unknown_topics_and_partitions_are_not_hosted(node: Node, topic: str, index: int) -> None:
    node.apply(with_topics(NewTopic("orders", 3)))
    assert node.replicas.get(topic, index) is None


def test_internal_topics_are_known_as_such(node: Node) -> None:
    node.apply(with_topics(NewTopic("__consumer_offsets", 1)))
    assert node.partition("__consumer_offsets").internal


def test_partitions_that_other_brokers_lead_have_no_entry(node: Node) -> None:
    image = with_topics(NewTopic("orders", 2))
    first, second = image.topics_by_name["orders"].partitions
    node.apply(changed(image, "orders", first, second._replace(leader=2), first))
    assert [partition is not None for partition in node.replicas.by_name["orders"]] == [True, False, True]
    assert len(node.replicas.all()) == 2


def test_an_unchanged_partition_keeps_its_object(node: Node) -> None:
    image = with_topics(NewTopic("orders", 2))
    node.apply(image)
    before = node.partition("orders")
    node.apply(created(image, NewTopic("other", 1))[0])
    assert node.partition("orders") is before
    assert node.led[2:] == [("other", 0)]


def test_a_leader_epoch_rises_and_partitions_are_added(node: Node) -> None:
    image = with_topics(NewTopic("orders", 1))
    node.apply(image)
    before = node.partition("orders")
    (state,) = image.topics_by_name["orders"].partitions
    node.apply(changed(image, "orders", state._replace(leader_epoch=4), state))
    assert node.partition("orders") is before
    assert before.leader_epoch == 4
    assert node.led == [("orders", 0), ("orders", 1)]


def test_a_deleted_topic_tells_everyone_and_goes(node: Node) -> None:
    image = with_topics(NewTopic("orders", 1), NewTopic("other", 1))
    node.apply(image)
    partition = node.partition("orders")
    append(partition.log, [b"a"])
    node.rig.settle()
    append(partition.log, [b"b"])
    writer = Waiter()
    reader = Waiter()
    partition.wait_committed(2, writer, None)
    partition.fetch_waiters[reader] = None
    node.apply(without(image, "orders"))
    assert (writer.told, reader.told) == ([ErrorCode.UNKNOWN_TOPIC_OR_PARTITION], [ErrorCode.NONE])
    assert node.lost == [("orders", 0)]
    assert (list(node.replicas.by_name), len(node.replicas.by_id)) == (["other"], 1)
    assert ("orders", 0) not in node.rig.directory.logs
    node.rig.settle()
    assert [name for name in node.rig.disk.list(ROOT) if name == "orders-0"] == []
    assert len([name for name in node.rig.disk.list(ROOT) if name.endswith("-delete")]) == 1


def test_a_directory_that_cannot_be_deleted_is_lost_and_the_other_topics_are_told(node: Node) -> None:
    image = with_topics(NewTopic("orders", 1), NewTopic("other", 1))
    node.apply(image)
    for topic in ("orders", "other"):
        append(node.log(topic), [b"a"])
    node.rig.settle()
    node.rig.files.fail("rename", OSError(5, "EIO"))
    more, _ = created(without(image, "orders"), NewTopic("third", 1))
    node.apply(more)
    assert sorted(node.replicas.by_name) == ["other", "third"]
    assert node.rig.directory.offline
    assert node.log("other").offline


def test_a_recreated_topic_starts_with_empty_logs(node: Node) -> None:
    image = with_topics(NewTopic("orders", 1))
    node.apply(image)
    append(node.log("orders"), [b"old"])
    node.rig.settle()
    old_id = image.topics_by_name["orders"].id
    again, _ = created(without(image, "orders"), NewTopic("orders", 2))
    node.apply(again)
    new_id = again.topics_by_name["orders"].id
    assert new_id != old_id
    assert list(node.replicas.by_id) == [new_id]
    assert [(node.log("orders", index).topic_id, node.log("orders", index).end_offset) for index in (0, 1)] == [
        (new_id, 0),
        (new_id, 0),
    ]
    assert node.lost == [("orders", 0)]


def test_a_log_of_an_older_topic_of_that_name_is_deleted_at_the_start(node: Node) -> None:
    image = with_topics(NewTopic("orders", 1))
    node.apply(image)
    append(node.log("orders"), [b"old"])
    node.restart()
    again, _ = created(without(image, "orders"), NewTopic("orders", 1))
    node.apply(again)
    assert node.log("orders").end_offset == 0
    assert node.log("orders").topic_id == again.topics_by_name["orders"].id


def test_a_log_is_taken_up_again_at_the_start(node: Node) -> None:
    image = with_topics(NewTopic("orders", 1))
    node.apply(image)
    append(node.log("orders"), [b"a", b"b"])
    node.restart()
    node.apply(image)
    partition = node.partition("orders")
    assert (partition.log.end_offset, partition.high_watermark) == (2, 2)


def test_a_log_without_an_id_gets_the_one_of_its_topic(node: Node) -> None:
    image = with_topics(NewTopic("orders", 1))
    existing = node.rig.log("orders")
    existing.topic_id = bytes(16)
    append(existing, [b"a"])
    node.rig.settle()
    node.apply(image)
    assert node.log("orders") is existing
    assert existing.topic_id == node.partition("orders").topic_id == image.topics_by_name["orders"].id


def test_a_topics_settings_reach_its_log(node: Node) -> None:
    node.configs["relaxed"] = LogConfig(durability="page-cache")
    node.apply(with_topics(NewTopic("relaxed", 1), NewTopic("orders", 1)))
    assert not node.partition("relaxed").synced_only
    assert node.partition("orders").synced_only
    append(node.log("relaxed"), [b"a"])
    append(node.log("orders"), [b"a"])
    node.rig.turn()
    assert [node.partition(topic).high_watermark for topic in ("relaxed", "orders")] == [1, 0]
    node.rig.settle()
    assert node.partition("orders").high_watermark == 1


def test_a_tick_times_out_expired_waiters(node: Node) -> None:
    node.apply(with_topics(NewTopic("orders", 2)))
    waiter = Waiter()
    assert not node.replicas.waiting
    append(node.log("orders", 1), [b"a"])
    node.partition("orders", 1).wait_committed(1, waiter, None)
    assert node.replicas.waiting
    node.replicas.tick(99)
    assert (node.replicas.now_ms, waiter.told) == (99, [])
    node.replicas.tick(100)
    assert waiter.told == [ErrorCode.REQUEST_TIMED_OUT]
    assert not node.replicas.waiting


def test_closing_fails_all_waiters(node: Node) -> None:
    node.apply(with_topics(NewTopic("orders", 2)))
    waiters = [Waiter(), Waiter()]
    for index, waiter in enumerate(waiters):
        append(node.log("orders", index), [b"a"])
        node.partition("orders", index).wait_committed(1, waiter, None)
    node.replicas.close(ErrorCode.NOT_LEADER_OR_FOLLOWER)
    assert [waiter.told for waiter in waiters] == [[ErrorCode.NOT_LEADER_OR_FOLLOWER]] * 2


def test_nothing_is_hosted_of_a_cluster_without_topics(node: Node) -> None:
    node.apply(with_brokers())
    assert (node.replicas.all(), node.led) == ([], [])


def test_settings_reach_open_logs_and_the_watermark_never_moves_back_for_them(node: Node) -> None:
    image = with_topics(NewTopic("orders", 1), NewTopic("other", 1))
    node.apply(image)
    orders = node.partition("orders")
    other = node.partition("other")
    append(orders.log, [b"a"])
    node.rig.turn()
    assert orders.high_watermark == 0
    node.configs["orders"] = LogConfig(durability="page-cache", segment_bytes=2 << 20)
    node.configs["other"] = other.log.config
    image = replayed(image, [ConfigRecord(resource_type=2, resource_name="orders", name="x", value="1")])
    node.apply(image)
    assert orders.log.config is node.configs["orders"]
    assert other.log.config is node.configs["other"]
    assert not orders.synced_only
    assert orders.high_watermark == 1
    node.configs["orders"] = LogConfig()
    node.apply(replayed(image, [ConfigRecord(resource_type=2, resource_name="orders", name="x")]))
    assert orders.synced_only
    assert orders.high_watermark == 1


def test_a_brokers_setting_reaches_every_log(node: Node) -> None:
    image = with_topics(NewTopic("orders", 2), NewTopic("other", 1))
    node.apply(image)
    node.configs = dict.fromkeys(("orders", "other"), LogConfig(max_message_bytes=5))
    node.apply(replayed(image, [ConfigRecord(resource_type=4, resource_name="", name="message.max.bytes", value="5")]))
    assert {partition.log.config.max_message_bytes for partition in node.replicas.all()} == {5}


def test_a_log_belongs_here_only_with_a_current_topic_id_and_partition(node: Node) -> None:
    """Others are strays: their topic is gone, or was made again, or never had so many partitions."""
    image = with_topics(NewTopic("orders", 2))
    node.apply(image)
    id = image.topics_by_name["orders"].id
    leaderless = image.topics_by_name["orders"].partitions[0]._replace(leader=-1)
    topic = TopicImage("orders", id, (leaderless, leaderless._replace(replicas=(9,))))
    image = dataclasses.replace(image, topics_by_id={id: topic}, topics_by_name={"orders": topic})

    def belongs(name: str, index: int, topic_id: bytes) -> bool:
        log = node.rig.directory.create_log(name, index, topic_id, LogConfig())
        return node.replicas.is_assigned_here(image, log)

    assert belongs("orders", 0, id)
    assert belongs("orders", 0, bytes(16))
    assert belongs("__cluster_metadata", 0, bytes(16))
    assert not belongs("orders", 1, bytes(16))
    assert not belongs("orders", 2, id)
    assert not belongs("orders", 0, b"?" * 16)
    assert not belongs("bills", 0, id)
    assert not belongs("bills", 0, bytes(16))


def test_a_replica_that_moved_away_before_a_crash_is_deleted_after_it(node: Node) -> None:
    image = with_topics(NewTopic("orders", 1))
    id = image.topics_by_name["orders"].id
    moved = image.topics_by_name["orders"].partitions[0]._replace(leader=9, replicas=(9,), isr=(9,))
    image = changed(image, "orders", moved)
    log = node.rig.directory.create_log("orders", 0, id, LogConfig())
    node.replicas.peers = MagicMock(config=ReplicationConfig())
    node.apply(image)
    assert node.replicas.is_assigned_here(image, log)
    node.replicas.tick(REMOVED_REPLICA_RETENTION_MS)
    assert node.replicas.directories.get("orders", 0) is None


@pytest.mark.parametrize(
    ("policy", "now", "is_kept"),
    [
        ("compact", {}, False),
        ("delete", {}, True),
        (
            "delete",
            {
                "last_move": LastMove(
                    goal=0,
                    reason="",
                    started_ms=0,
                    before=(9,),
                    after=(9, NODE),
                    size=0,
                    traffic=0,
                    is_pinned=False,
                    state=MoveState.RUNNING,
                )
            },
            True,
        ),
        (
            "delete",
            {
                "last_move": LastMove(
                    goal=0,
                    reason="",
                    started_ms=1 << 50,
                    before=(9,),
                    after=(9, NODE),
                    size=0,
                    traffic=0,
                    is_pinned=False,
                    state=MoveState.RUNNING,
                )
            },
            False,
        ),
        ("compact", {"isr": (9, NODE)}, True),
        ("compact", {"leader": -1}, True),
    ],
)
def test_a_compacted_log_from_an_earlier_assignment_is_copied_again(node, policy, now, is_kept):
    image = with_topics(NewTopic("orders", 1))
    topic = image.topics_by_name["orders"]
    node.configs["orders"] = LogConfig(cleanup_policy=(policy,))
    away = topic.partitions[0]._replace(leader=9, replicas=(9,), isr=(9,), directories=())
    log = node.rig.directory.create_log("orders", 0, topic.id, node.configs["orders"])
    append(log, [b"deleted meanwhile"])
    node.rig.settle()
    node.replicas.peers = MagicMock(config=ReplicationConfig(), now_ms=0)
    node.apply(changed(image, "orders", away))
    node.apply(changed(image, "orders", away._replace(replicas=(9, NODE), adding=(NODE,), **now)))
    node.replicas.tick(REMOVED_REPLICA_RETENTION_MS)
    assert node.replicas.directories.get("orders", 0).end_offset == is_kept
    assert (topic.id, 0) in node.replicas.followed or now == {"leader": -1}


@pytest.mark.parametrize("adding", [(NODE,), ()])
@pytest.mark.parametrize(("leader", "is_kept"), [(8, False), (9, True)])
def test_the_first_copy_of_a_compacted_log_comes_from_one_leader(node, adding, leader, is_kept):
    image = with_topics(NewTopic("orders", 1))
    topic = image.topics_by_name["orders"]
    node.configs["orders"] = LogConfig(cleanup_policy=("compact",))
    state = topic.partitions[0]._replace(leader=9, replicas=(9, 8, NODE), isr=(9, 8), directories=(), adding=adding)
    node.replicas.peers = MagicMock(config=ReplicationConfig(), now_ms=0)
    node.apply(changed(image, "orders", state))
    append(node.replicas.directories.get("orders", 0), [b"deleted later"])
    node.rig.settle()
    node.apply(changed(image, "orders", state._replace(leader=leader, leader_epoch=1)))
    node.replicas.tick(REMOVED_REPLICA_RETENTION_MS)
    assert node.replicas.directories.get("orders", 0).end_offset == is_kept


@pytest.mark.parametrize(("leader", "is_resumed"), [(8, True), (9, False)])
def test_a_follower_knows_that_its_first_copy_began_under_another_leader(node, leader, is_resumed):
    image = with_topics(NewTopic("orders", 1))
    topic = image.topics_by_name["orders"]
    state = topic.partitions[0]._replace(leader=9, replicas=(9, 8, NODE), isr=(9, 8), directories=())
    node.replicas.peers = MagicMock(config=ReplicationConfig(), now_ms=0)
    node.apply(changed(image, "orders", state))
    append(node.replicas.directories.get("orders", 0), [b"deleted while the topic was compacted"])
    node.rig.settle()
    for epoch in (1, 2):
        node.apply(changed(image, "orders", state._replace(leader=leader, leader_epoch=epoch)))
        assert node.replicas.followed[topic.id, 0].is_resumed == is_resumed


@pytest.mark.parametrize("was_in_sync", [False, True])
def test_a_first_copy_is_remembered_across_a_restart(node, was_in_sync):
    image = with_topics(NewTopic("orders", 1))
    topic = image.topics_by_name["orders"]
    node.configs["orders"] = LogConfig(cleanup_policy=("compact",))
    state = topic.partitions[0]._replace(leader=9, replicas=(9, 8, NODE), isr=(9, 8), directories=())
    node.replicas.peers = MagicMock(config=ReplicationConfig(), now_ms=0)
    node.apply(changed(image, "orders", state))
    append(node.replicas.directories.get("orders", 0), [b"deleted later"])
    if was_in_sync:
        node.apply(changed(image, "orders", state._replace(isr=(9, 8, NODE))))
    node.rig.settle()
    node.restart()
    node.replicas.peers = MagicMock(config=ReplicationConfig(), now_ms=0)
    node.apply(changed(image, "orders", state._replace(leader=8, leader_epoch=1)))
    node.replicas.tick(REMOVED_REPLICA_RETENTION_MS)
    assert node.replicas.directories.get("orders", 0).end_offset == was_in_sync


def test_a_removed_replica_is_kept_while_its_partition_has_no_leader(node):
    image = with_topics(NewTopic("orders", 1))
    node.replicas.peers = MagicMock(config=ReplicationConfig(), now_ms=0)
    node.replicas.peers.isr_timeouts.lag_max_ms = 0
    node.apply(image)
    append(node.log("orders"), [b"the last copy"])
    away = image.topics_by_name["orders"].partitions[0]._replace(leader=-1, replicas=(9,), isr=(9,), directories=())
    node.apply(changed(image, "orders", away))
    node.replicas.tick(REMOVED_REPLICA_RETENTION_MS)
    assert node.replicas.directories.get("orders", 0).end_offset == 1
    node.apply(changed(image, "orders", away._replace(leader=9)))
    node.replicas.tick(REMOVED_REPLICA_RETENTION_MS)
    assert node.replicas.directories.get("orders", 0) is None


def test_new_settings_reach_followers_too() -> None:
    simulation = Simulation(1)
    simulation.heal()
    simulation.config = LogConfig(retention_ms=77, durability=PAGE_CACHE)
    for resource in ((ResourceType.TOPIC, "another"), (ResourceType.TOPIC, TOPIC)):
        assert {node.log.config.retention_ms for node in simulation.nodes.values()} == {LogConfig().retention_ms}
        for node in simulation.nodes.values():
            assert node.image is not None
            node.see(dataclasses.replace(node.image, configs={**node.image.configs, resource: {"retention.ms": "77"}}))
    assert {node.log.config.retention_ms for node in simulation.nodes.values()} == {77}
    assert not any(follower.synced_only for follower in simulation.nodes[2].replicas.followed.values())


def test_fencing_a_follower_releases_waiting_acknowledgements() -> None:
    """Its partitions change first: then it is nearly in sync, and counts. No record follows, since producers wait."""
    simulation = Simulation(1)
    simulation.heal()
    controller = simulation.controller
    leader = simulation.nodes[1]
    simulation.crash(3, power=False)
    simulation.write()
    for _ in range(5):
        simulation.calm()
    live = controller.image().brokers
    controller.fence(3)
    leader.see(dataclasses.replace(leader.images[-1], brokers=live))
    assert not simulation.acknowledged
    for _ in range(5):
        simulation.calm()
    assert simulation.acknowledged


def test_a_replica_is_found_whoever_leads_it() -> None:
    simulation = Simulation(1)
    simulation.heal()
    for node in simulation.nodes.values():
        replica = node.replicas.replica(TOPIC, 0)
        assert replica is not None
        assert replica.log is node.log
    assert [node.replicas.get(TOPIC, 0) is not None for node in simulation.nodes.values()] == [True, False, False]
    assert simulation.nodes[2].replicas.replica(TOPIC, 1) is None


def test_once_closed_nothing_is_copied_any_more() -> None:
    simulation = Simulation(1)
    simulation.heal()
    follower = simulation.nodes[2]
    follower.replicas.close(ErrorCode.NOT_LEADER_OR_FOLLOWER)
    simulation.write()
    for _ in range(5):
        simulation.calm()
    assert (follower.replicas.followed, follower.log.end_offset) == ({}, 0)
    assert simulation.leader.log.end_offset > 0


def test_a_replica_without_records_keeps_its_place_over_a_restart(node: Node) -> None:
    """All that its leader had was deleted. Its file says where it begins before the leader hears of it."""
    copy = Follower(node.rig.log(), 2, 5, internal=False, committed=0, renew=node.replicas._renew)
    copy.reset(30)
    assert not copy.settled
    node.rig.settle()
    assert copy.settled
    node.rig.kill()
    assert node.rig.log().end_offset == 30


def test_a_follower_that_becomes_the_only_replica_commits_its_log(node: Node) -> None:
    """Its partition moved here from another broker. Retention and compaction stop at what is committed."""
    image = with_topics(NewTopic("orders", 1))
    alone = image.topics_by_name["orders"].partitions[0]
    node.replicas.peers = MagicMock(config=ReplicationConfig())
    copied = alone._replace(leader=9, replicas=(9, NODE), isr=(9, NODE))
    node.apply(changed(image, "orders", copied))
    assert node.image is not None
    node.apply(changed(node.image, "orders", alone._replace(leader_epoch=1)))
    append(node.log("orders"), [b"a"], 1)
    node.rig.settle()
    assert node.log("orders").committed_offset == 1


def test_partitions_with_versions_share_the_time_of_a_turn(node: Node) -> None:
    """The clock goes on by two milliseconds at each look."""
    due: list[Callable[[], None]] = []
    node.configs["events"] = LogConfig(append_condition=KEY_VERSION)
    image = with_topics(NewTopic("events", 7, 1))

    def take_over() -> None:
        due.clear()
        node.replicas.turns = LoopTimeBudget(itertools.count(0, 2).__next__, due.append)
        node.apply(with_brokers())
        node.apply(image)

    def loaded() -> int:
        batch = versioned_batch([("a", 1)])
        outcomes = [node.partition("events", index).appends.append(batch, 0) for index in range(7)]
        node.rig.settle()
        return sum(not isinstance(each, Refusal) or each.code != ErrorCode.NOT_LEADER_OR_FOLLOWER for each in outcomes)

    take_over()
    assert loaded() == 7  # they are new
    for index, key in itertools.product(range(7), range(50)):  # a partition takes only the keys that belong to it
        node.partition("events", index).appends.append(versioned_batch([(str(key), 1)]), 0)
    node.restart()
    take_over()
    counts = [loaded()]
    while due:
        due.pop()()
        counts.append(loaded())
    assert counts[:4] == [2, 4, 6, 7]


def test_a_follower_changes_its_stream_with_the_durability_of_its_topic(monkeypatch: pytest.MonkeyPatch) -> None:
    """In one stream, records of page-cache topics would wait until those of the others are on the disk."""
    simulation = Simulation(1)
    simulation.heal()
    purposes: list[str] = []
    send = Wire.send

    def sent(wire: Wire, to: NodeAddress, request: Any, then: Any, timeout_ms: int, purpose: str = "") -> None:
        purposes.append(purpose)
        send(wire, to, request, then, timeout_ms, purpose)

    monkeypatch.setattr(Wire, "send", sent)
    simulation.config = LogConfig(durability=PAGE_CACHE)
    for node in simulation.nodes.values():
        assert node.image is not None
        topic = {(ResourceType.TOPIC, TOPIC): {"moldau.durability": PAGE_CACHE}}
        node.see(dataclasses.replace(node.image, configs={**node.image.configs, **topic}))
    simulation.write()
    for _ in range(50):
        simulation.calm()
    assert set(purposes[-20:]) == {PAGE_CACHE_PURPOSE}
    assert simulation.in_harmony()
