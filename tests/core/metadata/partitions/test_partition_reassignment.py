"""Partitions for other brokers, and brokers that are forgotten: metadata as it comes from a cluster."""

from __future__ import annotations

import pytest

from moldau.core.metadata import record_serde
from moldau.core.metadata.image.metadata_image import MetadataImage, PartitionImage
from moldau.core.metadata.partitions.partition_reassignment import (
    NO_REASSIGNMENT,
    ReassignmentTarget,
    decide_reassignments,
    decide_unregistration,
)
from moldau.core.metadata.topics import topic_records
from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.protocol.stored.metadata import PartitionChangeRecord, PartitionRecord
from tests.support.metadata.images import created, replayed, with_brokers

EARLIER_SNAPSHOT = (
    "0103020000000000000000000000000000000000000001050000000400000001000000030000000204000000020000000100000003020000"
    "0002020000000400000002000000000000000105000000000000000000000000000000000000000000000000000000000000000000000000"
    "0000000000000000000000000000000000000000000000000000000000"
)
SNAPSHOT = (
    "0103020000000000000000000000000000000000000001050000000400000001000000030000000204000000020000000100000003020000"
    "0002020000000400000002000000000000000105000000000000000000000000000000000000000000000000000000000000000000000000"
    "0000000000000000000000000000000000000000000000000000000001904e0d04000000020000000100000003"
)


def cluster(**change: object) -> MetadataImage:
    """Three brokers, and a partition on all of them that 2 leads; `change` is a later record about it."""
    image, _ = created(with_brokers((1, 2, 3)), NewTopic("t", assignments=[(0, [2, 1, 3])]))
    if change:
        topic_id = image.topics_by_name["t"].id
        image = replayed(image, [PartitionChangeRecord(partition_id=0, topic_id=topic_id, **change)])  # type: ignore[arg-type]
    return image


def partition(image: MetadataImage) -> PartitionImage:
    return image.topics_by_name["t"].partitions[0]


def reassigned(image: MetadataImage, replicas: list[int] | None) -> PartitionImage:
    decision = decide_reassignments(image, [ReassignmentTarget("t", 0, replicas)])
    assert decision.answer == [None]
    return partition(replayed(image, decision.records))


def test_a_reassignment_without_new_replicas_completes_at_once() -> None:
    image = cluster()
    one = reassigned(image, [1])
    assert (one.replicas, one.isr, one.leader, len(one.directories)) == ((1,), (1,), 1, 1)
    turned = reassigned(image, [3, 2, 1])
    assert (turned.replicas, set(turned.isr), turned.leader) == ((3, 2, 1), {1, 2, 3}, 2)
    assert decide_reassignments(image, [ReassignmentTarget("t", 0, [2, 1, 3])]).records == []


def test_a_new_broker_copies_the_partition_first() -> None:
    """The old replicas stay until it is in sync; `in_sync` decides then."""
    image = with_brokers((4, 5), cluster())
    moving = reassigned(image, [4, 1, 3])
    assert (moving.replicas, moving.adding, moving.removing) == ((4, 1, 3, 2), (4,), (2,))
    assert (moving.isr, moving.leader) == ((2, 1, 3), 2)


def test_a_new_reassignment_replaces_the_one_in_progress() -> None:
    image = with_brokers((4, 5), cluster())
    image = after(image, [4, 1, 3])
    again = partition(after(image, [5, 1, 3]))
    assert (again.replicas, again.adding, again.removing) == ((5, 1, 3, 2), (5,), (2,))
    back = partition(after(image, [2, 1, 3]))
    assert (back.replicas, back.adding, back.removing, back.leader) == ((2, 1, 3), (), (), 2)


def test_a_cancelled_reassignment_restores_the_replicas() -> None:
    image = after(with_brokers((4,), cluster()), [4, 1, 3])
    state = reassigned(image, None)
    assert (state.replicas, state.isr, state.adding, state.removing) == ((2, 1, 3), (2, 1, 3), (), ())
    assert decide_reassignments(cluster(), [ReassignmentTarget("t", 0, None)]).answer == [NO_REASSIGNMENT]


def test_the_original_order_survives_a_second_request_and_a_snapshot() -> None:
    image = after(after(with_brokers((4, 5), cluster()), [4, 3, 1]), [5, 4, 3])
    (stored,) = (record for record in topic_records.dump(image) if isinstance(record, PartitionRecord))
    loaded = replayed(image, [record_serde.decode(record_serde.encode(stored))])
    assert reassigned(loaded, None) == reassigned(image, None)
    assert (reassigned(loaded, None).replicas, reassigned(loaded, None).original) == ((2, 1, 3), ())


def test_a_reassignment_in_a_stored_snapshot_can_be_cancelled() -> None:
    """The samples are one PartitionRecord, without and with the tagged field of the original replicas."""
    image = with_brokers((4,), cluster())
    for sample, expected in ((EARLIER_SNAPSHOT, (1, 3, 2)), (SNAPSHOT, (2, 1, 3))):
        stored = record_serde.decode(bytes.fromhex(sample))
        assert isinstance(stored, PartitionRecord)
        stored.topic_id = image.topics_by_name["t"].id
        assert reassigned(replayed(image, [stored]), None).replicas == expected


def after(image: MetadataImage, replicas: list[int]) -> MetadataImage:
    return replayed(image, decide_reassignments(image, [ReassignmentTarget("t", 0, replicas)]).records)


@pytest.mark.parametrize(
    ("image", "replicas", "code", "text"),
    [
        (cluster(), [1, 4], 39, "no such broker is registered"),
        (cluster(), [1, 1], 39, "more than once"),
        (cluster(adding_replicas=[3], isr=[3], leader=3), None, 39, "it would require an unclean leader election"),
    ],
)
def test_an_invalid_reassignment_is_rejected_with_a_reason(
    image: MetadataImage, replicas: list[int] | None, code: int, text: str
) -> None:
    decision = decide_reassignments(image, [ReassignmentTarget("t", 0, replicas)])
    (refusal,) = decision.answer
    assert refusal is not None
    assert (refusal.code, decision.records) == (code, [])
    assert text in (refusal.message or "")


def test_the_replication_factor_may_be_held() -> None:
    decision = decide_reassignments(cluster(), [ReassignmentTarget("t", 0, [1])], factor_may_change=False)
    assert [refusal and refusal.code for refusal in decision.answer] == [38]


def test_a_forgotten_broker_leads_nothing() -> None:
    image = cluster()
    decision = decide_unregistration(image, 2, own_id=1)
    assert decision.answer is None
    after = replayed(image, decision.records)
    assert sorted(after.brokers) == [1, 3]
    assert (partition(after).isr, partition(after).leader) == ((1, 3), 1)


def test_the_last_in_sync_replica_stays_in_the_isr_when_it_is_unregistered() -> None:
    image = cluster(isr=[2])
    after = replayed(image, decide_unregistration(image, 2, own_id=1).records)
    assert (partition(after).isr, partition(after).leader) == ((2,), -1)


def test_a_node_cannot_unregister_itself() -> None:
    refusal = decide_unregistration(cluster(), 1, own_id=1).answer
    assert refusal is not None
    assert refusal.code == 42
