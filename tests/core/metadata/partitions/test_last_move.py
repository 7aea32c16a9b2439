"""What the metadata remembers of a reassignment, and the minimum of in-sync replicas during it."""

import pytest

from moldau.core.log.config import LogConfig
from moldau.core.metadata import record_serde
from moldau.core.metadata.features import ELIGIBLE_REPLICAS_VERSION
from moldau.core.metadata.image.metadata_image import OPERATOR, LastMove, MoveState
from moldau.core.metadata.partitions.partition_change import (
    LeaderCandidates,
    PartitionTarget,
    build_partition_change,
    election_rules,
)
from moldau.core.metadata.topics import topic_records
from moldau.core.metadata.topics.partition_creation import NewPartitions, decide_partition_creation
from moldau.core.protocol.stored.metadata import FeatureLevelRecord, FenceBrokerRecord, MoveDetails, PartitionRecord
from tests.support.metadata.images import replayed
from tests.support.metadata.moves import STARTED_MS, cluster, moved

# Later releases must read these bytes: add samples, but never edit them.
SNAPSHOT = (
    "01030200000000000000000000400080000000000003ee020000000202000000020101000000020000000100000002020001020304050607"
    "08090a0b0c0d0e0f01914e3902060477687900000000000003e8020000000102000000020000000000000007000000000000000800010200"
    "00000100000000000003e80000"
)
BALANCING = MoveDetails(6, "why", size=7, traffic=8)


def with_isr(image, *in_sync):
    topic = image.topics_by_name["t"]
    rules = election_rules(image, topic, lambda *_: LogConfig(min_insync_replicas=2))
    return replayed(
        image, [build_partition_change((topic, 0), PartitionTarget(in_sync=in_sync), LeaderCandidates(image), rules)]
    )


def test_a_move_runs_until_its_replica_is_in_sync():
    image = moved(cluster(t=[[1]]), [2], BALANCING)
    assert image.partition("t", 0).is_balancing
    state = with_isr(image, 1, 2).partition("t", 0)
    assert state.last_move == LastMove(
        goal=6,
        reason="why",
        started_ms=STARTED_MS,
        before=(1,),
        after=(2,),
        size=7,
        traffic=8,
        is_pinned=False,
        state=MoveState.DONE,
        departures=((1, STARTED_MS),),
    )
    assert not state.is_balancing


def test_a_later_move_remembers_the_brokers_that_were_left():
    image = with_isr(moved(cluster(t=[[1]]), [2], BALANCING), 1, 2)
    assert moved(image, [2, 3]).partition("t", 0).last_move.departures == ((1, STARTED_MS),)


def test_an_operator_can_cancel_or_take_over_a_move():
    image = moved(cluster(t=[[1]]), [2], BALANCING)
    assert moved(image, None).partition("t", 0).last_move.state is MoveState.CANCELLED
    state = moved(image, [3]).partition("t", 0)
    assert (state.is_balancing, state.last_move.goal, state.last_move.before) == (False, OPERATOR, (1,))


@pytest.mark.parametrize(("target", "is_pinned"), [([2, 3], True), ([2, 1], True), ([1, 3], False), ([1, 2, 3], False)])
def test_an_operator_pins_a_partition_unless_the_move_was_needed_or_only_adds(target, is_pinned):
    image = cluster(t=[[1, 2]])
    image = replayed(image, [FenceBrokerRecord(id=2, epoch=image.brokers[2].epoch)])
    assert moved(image, target).partition("t", 0).last_move.is_pinned is is_pinned


def test_a_replica_that_is_being_added_is_not_eligible_while_the_leader_commits_alone():
    image = replayed(cluster(t=[[1]]), [FeatureLevelRecord(ELIGIBLE_REPLICAS_VERSION, 1)])
    image = with_isr(moved(image, [1, 2, 3]), 1, 2)
    assert image.partition("t", 0).min_isr_cap == 1
    assert with_isr(image, 1).partition("t", 0).eligible == ()
    assert with_isr(image, 1, 2, 3).partition("t", 0).min_isr_cap == 3


def test_partitions_that_are_added_during_a_move_get_the_topics_factor():
    (record,) = decide_partition_creation(moved(cluster(t=[[1]]), [2]), [NewPartitions("t", 2)], bytes).records
    assert len(record.replicas) == 1


def test_a_snapshot_keeps_the_move():
    image = with_isr(moved(cluster(t=[[1]]), [2], BALANCING), 1, 2)
    (dumped,) = (record for record in topic_records.dump(image) if isinstance(record, PartitionRecord))
    stored = record_serde.decode(bytes.fromhex(SNAPSHOT))
    assert stored == dumped
    assert replayed(cluster(t=[[1]]), [stored]).partition("t", 0) == image.partition("t", 0)
