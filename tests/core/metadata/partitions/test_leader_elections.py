"""Elections by order: the preferred replica, and whoever is left."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import Refusal
from moldau.core.metadata.image.metadata_image import UNASSIGNED_DIRECTORY, MetadataImage
from moldau.core.metadata.partitions.leader_elections import (
    NO_ELIGIBLE,
    NO_PREFERRED,
    NOT_NEEDED,
    ElectionPartitions,
    ElectionResults,
    ElectionType,
    PartitionElectionResult,
    count_unclean,
    decide_elections,
)
from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.protocol.stored.metadata import FenceBrokerRecord, PartitionChangeRecord
from tests.support.metadata.images import replayed, with_brokers, with_topics


def image(**change: object) -> MetadataImage:
    """Topic t on brokers 1 and 2, led by 1, after `change` of its partition."""
    made = with_topics(NewTopic("t", assignments=[(0, [1, 2])]), image=with_brokers((1, 2)))
    record = PartitionChangeRecord(partition_id=0, topic_id=made.topics_by_name["t"].id, **change)  # type: ignore[arg-type]
    return replayed(made, [record]) if change else made


def fenced(made: MetadataImage, broker_id: int) -> MetadataImage:
    return replayed(made, [FenceBrokerRecord(id=broker_id, epoch=made.brokers[broker_id].epoch)])


def elected(
    made: MetadataImage, kind: ElectionType, wanted: ElectionPartitions = (("t", (0,)),)
) -> tuple[MetadataImage, ElectionResults]:
    decision = decide_elections(made, wanted, kind)
    return (replayed(made, decision.records) if decision.records else made), decision.answer


def outcome(refusal: Refusal | None) -> ElectionResults:
    return [("t", [PartitionElectionResult(0, refusal)])]


def test_the_preferred_replica_leads_again() -> None:
    away = image(leader=2)
    after, told = elected(away, ElectionType.PREFERRED)
    assert told == outcome(None)
    partition = after.topics_by_name["t"].partitions[0]
    assert (partition.leader, partition.isr, partition.leader_epoch) == (1, (1, 2), 2)
    assert elected(after, ElectionType.PREFERRED) == (after, outcome(NOT_NEEDED))


def test_only_a_replica_that_is_there_and_in_sync_is_preferred() -> None:
    assert elected(fenced(image(leader=2), 1), ElectionType.PREFERRED)[1] == outcome(NO_PREFERRED)
    assert elected(image(leader=2, isr=[2]), ElectionType.PREFERRED)[1] == outcome(NO_PREFERRED)
    lost = image(leader=2, directories=[b"d" * 16, b"e" * 16])  # a directory that broker 1 does not have online
    assert elected(lost, ElectionType.PREFERRED)[1] == outcome(NO_PREFERRED)


def test_an_unclean_election_picks_any_live_replica_of_a_leaderless_partition() -> None:
    assert elected(image(leader=2), ElectionType.UNCLEAN)[1] == outcome(NOT_NEEDED)
    behind = fenced(image(leader=-1, isr=[1]), 1)
    after, told = elected(behind, ElectionType.UNCLEAN)
    partition = after.topics_by_name["t"].partitions[0]
    assert told == outcome(None)
    assert (partition.leader, partition.isr, partition.eligible) == (2, (2,), ())
    assert elected(fenced(behind, 2), ElectionType.UNCLEAN)[1] == outcome(NO_ELIGIBLE)


def test_a_partition_without_its_directories_begins_anew() -> None:
    gone, elsewhere = b"d" * 16, b"e" * 16  # neither broker has the one that it was in
    lost = image(leader=-1, isr=[2], directories=[gone, elsewhere])
    after, told = elected(lost, ElectionType.UNCLEAN)
    partition = after.topics_by_name["t"].partitions[0]
    assert told == outcome(None)
    assert (partition.leader, partition.isr, partition.leader_epoch) == (1, (1,), 2)
    assert partition.directories == (UNASSIGNED_DIRECTORY, elsewhere)
    assert elected(fenced(fenced(lost, 1), 2), ElectionType.UNCLEAN)[1] == outcome(NO_ELIGIBLE)


def test_an_unclean_election_prefers_in_sync_replicas() -> None:
    after, _ = elected(image(leader=-1, isr=[2]), ElectionType.UNCLEAN)
    partition = after.topics_by_name["t"].partitions[0]
    assert (partition.leader, partition.isr) == (2, (2,))
    after, _ = elected(image(leader=-1, isr=[], eligible_leader_replicas=[2]), ElectionType.UNCLEAN)
    partition = after.topics_by_name["t"].partitions[0]
    assert (partition.leader, partition.isr, partition.eligible) == (2, (2,), ())


def test_an_election_of_all_partitions_reports_only_those_that_changed() -> None:
    both = with_topics(NewTopic("u", 3, 1), image=image(leader=2))
    after, told = elected(both, ElectionType.PREFERRED, None)
    assert sorted(told) == [("t", [PartitionElectionResult(0, None)]), ("u", [])]
    assert after.topics_by_name["t"].partitions[0].leader == 1


@pytest.mark.parametrize("kind", list(ElectionType))
def test_unknown_topics_and_partitions_get_their_own_errors(kind: ElectionType) -> None:
    _, told = elected(image(), kind, [("t", [0, 1]), ("nope", [3]), ("t", [])])
    assert told == [
        (
            "t",
            [
                PartitionElectionResult(0, NOT_NEEDED),
                PartitionElectionResult(1, Refusal(3, "No such partition as t-1")),
            ],
        ),  # type: ignore[arg-type]
        ("nope", [PartitionElectionResult(3, Refusal(3, "No such topic as nope"))]),  # type: ignore[arg-type]
        ("t", []),
    ]


def test_only_leaders_that_may_lack_records_count_as_unclean() -> None:
    clean = fenced(image(leader=-1, isr=[2]), 1)
    unclean = fenced(image(leader=-1, isr=[1]), 1)
    assert [
        count_unclean(before, decide_elections(before, (("t", (0,)),), ElectionType.UNCLEAN).records)
        for before in (clean, unclean)
    ] == [0, 1]
    topic = clean.topics_by_name["t"]
    assert count_unclean(clean, [PartitionChangeRecord(partition_id=0, topic_id=topic.id, leader=-1)]) == 0
    assert count_unclean(clean, [PartitionChangeRecord(partition_id=0, topic_id=b"n" * 16, leader=1)]) == 0
