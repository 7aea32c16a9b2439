"""A mirror copies the offsets of groups and share groups, and a promotion caps them."""

from types import SimpleNamespace

import pytest

from moldau.client.config import Connection
from moldau.client.mirrors.offset_caps import cap_offsets
from moldau.core.protocol.messages import offset_commit
from moldau.core.protocol.messages.delete_groups import DeleteGroupsRequest
from moldau.core.protocol.messages.find_coordinator import FindCoordinatorRequest
from moldau.core.protocol.messages.offset_fetch import OffsetFetchRequest, OffsetFetchResponse
from tests.support.brokers.threaded_broker import ThreadedBroker, ThreadedCluster
from tests.support.mirrors import mirror_control, promote_mirror, start_mirror, wait_until_caught_up
from tests.support.peer import ApacheKafka
from tests.support.requirements import need_peer
from tests.support.waiting import wait_until
from tests.support.wire.batches import build
from tests.support.wire.connection import Wire
from tests.support.wire.share_member import ShareMember, call, configure_group, progress, reset_offset
from tests.support.wire.simple_requests import new_topic, produce
from tests.support.wire.transactional_producer import Producer

SETTINGS = {"share.coordinator.state.topic.num.partitions": "1", "moldau.durability": "page-cache"}


@pytest.fixture
def sites(tmp_path):
    """Two brokers and connections to them. The second mirrors a topic with ten records."""
    with (
        ThreadedBroker(tmp_path / "old", SETTINGS) as old,
        ThreadedBroker(tmp_path / "new", SETTINGS) as new,
        Wire("127.0.0.1", old.port) as there,
        Wire("127.0.0.1", new.port) as here,
    ):
        topic = new_topic(there, name="orders")
        produce(there, topic, build([b"order"] * 10))
        call(there, FindCoordinatorRequest(coordinator_keys=["any"]))
        start_mirror(new.bootstrap, old.bootstrap)
        yield SimpleNamespace(old=old.bootstrap, new=new.bootstrap, there=there, here=here, topic=topic)


def commit(wire, group, topic, *position):
    """Commit an offset, and optionally its epoch and metadata."""
    parts = [offset_commit.OffsetCommitRequestPartition(0, *position)]
    request = offset_commit.OffsetCommitRequest(group, topics=[offset_commit.OffsetCommitRequestTopic(*topic, parts)])
    assert call(wire, request).topics[0].partitions[0].error_code == 0


def committed(wire, group):
    topics = wire.call(OffsetFetchRequest(group, None), OffsetFetchResponse, 7).topics
    parts = [part for topic in topics for part in topic.partitions]
    return [(part.committed_offset, part.committed_leader_epoch, part.metadata) for part in parts]


def problems(target):
    with mirror_control(target) as control:
        return " ".join(problem.text for problem in control.status().problems)


@pytest.mark.slow
def test_resets_and_deletions_are_followed_but_a_moved_group_is_not_rewound(sites):
    for group in ("reset", "deleted", "moved"):
        commit(sites.there, group, sites.topic, 5, 0, "note")
    wait_until_caught_up(sites.new)
    assert committed(sites.here, "deleted") == [(5, 0, "note")]

    commit(sites.there, "reset", sites.topic, 2)
    call(sites.there, DeleteGroupsRequest(["deleted"]))
    commit(sites.here, "moved", sites.topic, 8)
    assert "keep their own offsets: moved" in str(wait_until_caught_up(sites.new).notes)
    assert committed(sites.here, "reset") == [(2, -1, "")]
    assert committed(sites.here, "deleted") == []
    assert committed(sites.here, "moved") == [(8, -1, "")]

    promote_mirror(sites.new)
    commit(sites.here, "moved", sites.topic, 1)
    start_mirror(sites.old, sites.new)
    wait_until_caught_up(sites.old)
    assert committed(sites.there, "moved") == [(1, -1, "")]


@pytest.mark.slow
def test_share_groups_follow_until_they_have_consumed_here(sites):
    for start in (6, 4):
        assert reset_offset(sites.there, "jobs", sites.topic, start) == 0
        wait_until_caught_up(sites.new)
        assert progress(sites.here, "jobs")["orders", 0][0] == start

    ShareMember(sites.there, "jobs", sites.topic).join()
    member = ShareMember(sites.here, "jobs", sites.topic).join()
    assert member.fetch() == [(4, 9, 1)]
    assert member.acknowledge(4, 9, 1) == 0
    member.leave()
    assert wait_until_caught_up(sites.new).active_groups == ("jobs",)
    assert progress(sites.here, "jobs")["orders", 0][0] == 10


@pytest.mark.slow
def test_a_promotion_waits_for_a_group_whose_members_keep_it_behind(sites):
    assert reset_offset(sites.there, "jobs", sites.topic, 2) == 0
    wait_until_caught_up(sites.new)
    member = ShareMember(sites.here, "jobs", sites.topic).join()
    assert reset_offset(sites.there, "jobs", sites.topic, 7) == 0
    with mirror_control(sites.new) as control:
        wait_until(lambda: "no members here" in str(control.status().missing("")), "the group blocks a promotion")
        assert not control.status().problems
    member.leave()
    promote_mirror(sites.new)
    assert progress(sites.here, "jobs")["orders", 0][0] == 7


@pytest.mark.external
def test_a_drained_share_group_of_apache_kafka_continues_at_the_end(tmp_path):
    need_peer()
    with (
        ApacheKafka(tmp_path / "old") as old,
        ThreadedBroker(tmp_path / "new", SETTINGS) as new,
        Wire("127.0.0.1", old.port) as there,
        Wire("127.0.0.1", new.port) as here,
    ):
        topic = new_topic(there, name="orders")
        produce(there, topic, build([b"order"] * 10))
        configure_group(there, "jobs", {"share.auto.offset.reset": "earliest"})
        member = ShareMember(there, "jobs", topic).join()
        wait_until(member.fetch, "the member has its jobs")
        assert member.acknowledge(0, 9, 1) == 0
        assert progress(there, "jobs")["orders", 0] == (0, 0)
        start_mirror(new.bootstrap, old.bootstrap)
        wait_until_caught_up(new.bootstrap)
        assert progress(here, "jobs")["orders", 0] == (10, 0)

        produce(there, topic, build([b"unfinished"]))
        assert "jobs (about 10 in orders-0)" in str(wait_until_caught_up(new.bootstrap).notes)
        assert progress(here, "jobs")["orders", 0] == (0, 11)


@pytest.mark.slow
def test_offsets_above_the_end_are_capped_only_by_the_promotion(sites):
    commit(sites.there, "ahead", sites.topic, 15, 0, "note")
    assert reset_offset(sites.there, "jobs", sites.topic, 12) == 0
    wait_until_caught_up(sites.new)
    assert committed(sites.here, "ahead") == [(15, 0, "note")]

    promote_mirror(sites.new, force=True)
    assert committed(sites.here, "ahead") == [(10, -1, "note")]
    assert progress(sites.here, "jobs")["orders", 0][0] == 10

    ShareMember(sites.here, "jobs", sites.topic).join()
    moved, stuck = cap_offsets(Connection(sites.new, {}), {("orders", 0): 7})
    assert moved == "Group ahead was moved back: orders-0 from 10 to 7."
    assert stuck.startswith("Group jobs could not be moved back (it has members)")


def test_an_offset_with_a_future_epoch_waits(sites):
    commit(sites.there, "early", sites.topic, 5, 2**31 - 1)
    wait_until(lambda: "has not begun here: early" in problems(sites.new), "the group is reported")
    assert committed(sites.here, "early") == []


@pytest.mark.slow
def test_offsets_in_an_open_transaction_block_a_promotion_until_it_ends(sites):
    commit(sites.there, "program", sites.topic, 3)
    producer = Producer(sites.there.call, "program")
    producer.begin()
    producer.add_group("program")
    producer.commit_offset("program", "orders", 6)
    status = wait_until_caught_up(sites.new)
    assert not status.problems
    assert "with offsets of these groups: program" in str(status.missing(""))
    assert committed(sites.here, "program") == [(3, -1, "")]
    producer.end()
    promote_mirror(sites.new)
    assert committed(sites.here, "program") == [(6, -1, "")]


@pytest.mark.external
def test_a_missing_coordinator_at_the_source_blocks_a_promotion(tmp_path):
    settings = {"offsets.topic.num.partitions": "3", "offsets.topic.replication.factor": "1"}
    with ThreadedCluster(tmp_path / "old", settings) as old, ThreadedBroker(tmp_path / "new") as new:
        first, _, last = old.nodes.values()
        with Wire("127.0.0.1", first.port) as wire:
            lookup = FindCoordinatorRequest(coordinator_keys=list("abc"))
            wait_until(lambda: {row.node_id for row in call(wire, lookup).coordinators} == set(old.nodes))
        last.stop()
        start_mirror(new.bootstrap, first.bootstrap, {"check": "1"})
        wait_until(lambda: "no coordinator" in problems(new.bootstrap), "the missing coordinator is reported")
        last.start()
        wait_until_caught_up(new.bootstrap)
