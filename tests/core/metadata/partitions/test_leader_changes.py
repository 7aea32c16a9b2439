"""Who leads after a broker left, came, or lost a directory."""

from __future__ import annotations

from collections.abc import Iterable

from moldau.core.log.config import LogConfig
from moldau.core.metadata.decision import CHUNK, MetadataRecord, in_chunks
from moldau.core.metadata.image.metadata_image import NO_LEADER, MetadataImage, PartitionImage
from moldau.core.metadata.partitions import leader_changes
from moldau.core.metadata.partitions.partition_change import default_settings
from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.protocol.stored.metadata import FenceBrokerRecord, PartitionChangeRecord
from tests.support.metadata.images import DIRECTORY, replayed, with_brokers, with_topics


def cluster(*assignments: list[int]) -> MetadataImage:
    """Brokers 1 to 3, and topic t with these replicas."""
    return with_topics(NewTopic("t", assignments=list(enumerate(assignments))), image=with_brokers((1, 2, 3)))


def partition(image: MetadataImage, index: int = 0) -> PartitionImage:
    return image.topics_by_name["t"].partitions[index]


def after(image: MetadataImage, records: Iterable[MetadataRecord]) -> MetadataImage:
    return replayed(image, list(records))


def fenced(image: MetadataImage, broker_id: int) -> MetadataImage:
    image = after(image, leader_changes.remove_from_isrs(image, broker_id, default_settings))
    return replayed(image, [FenceBrokerRecord(id=broker_id, epoch=image.brokers[broker_id].epoch)])


def test_other_replicas_lead_the_partitions_that_a_broker_gives_up() -> None:
    image = cluster([1, 2, 3], [2, 1, 3], [1, 2, 3], [3, 2, 1])
    alone = [
        PartitionChangeRecord(partition_id=2, topic_id=image.topics_by_name["t"].id, isr=[1]),
        PartitionChangeRecord(partition_id=3, topic_id=image.topics_by_name["t"].id, isr=[3, 2]),
    ]
    image = replayed(image, alone)
    new = after(image, leader_changes.remove_from_isrs(image, 1, default_settings))
    assert [(partition(new, index).leader, partition(new, index).isr) for index in range(4)] == [
        (2, (2, 3)),
        (2, (2, 3)),
        (NO_LEADER, (1,)),  # nobody else has all of it: it stays in sync, and leads again
        (3, (3, 2)),
    ]
    assert partition(new, 3) is partition(image, 3)


def test_leadership_leaves_a_hanging_broker_where_another_replica_is_in_sync() -> None:
    image = cluster([1, 2, 3], [1, 2, 3], [2, 1, 3])
    alone = PartitionChangeRecord(partition_id=1, topic_id=image.topics_by_name["t"].id, isr=[1])
    image = replayed(image, [alone])
    new = after(image, leader_changes.move_leadership_away(image, 1, default_settings))
    assert [(partition(new, index).leader, partition(new, index).isr) for index in range(3)] == [
        (2, (2, 3)),
        (1, (1,)),  # nobody else has all of it
        (2, (2, 1, 3)),
    ]
    strict = LogConfig(min_insync_replicas=3)
    new = after(image, leader_changes.move_leadership_away(image, 1, lambda _image, _topic: strict))
    assert (partition(new).leader, partition(new).isr) == (2, (1, 2, 3))


def test_an_unfenced_broker_leads_only_where_it_was_in_sync() -> None:
    image = fenced(fenced(fenced(cluster([1, 2, 3]), 1), 2), 3)
    assert (partition(image).leader, partition(image).isr) == (NO_LEADER, (3,))
    assert list(leader_changes.elect_for_unfenced(image, 1, default_settings)) == []
    back = after(image, leader_changes.elect_for_unfenced(image, 3, default_settings))
    assert (partition(back).leader, partition(back).leader_epoch) == (3, partition(image).leader_epoch + 1)


def test_only_a_lost_directory_is_given_up() -> None:
    image = cluster([1, 2], [1, 2])
    elsewhere = PartitionChangeRecord(
        partition_id=1, topic_id=image.topics_by_name["t"].id, directories=[b"e" * 16, DIRECTORY]
    )
    image = replayed(image, [elsewhere])
    new = after(image, leader_changes.remove_from_isrs(image, 1, default_settings, directories=[b"e" * 16]))
    assert (partition(new, 0).leader, partition(new, 1).leader) == (1, 2)


def test_preferred_leaders_return_when_they_are_in_sync() -> None:
    image = cluster([1, 2, 3], [1, 2, 3])
    topic = image.topics_by_name["t"].id
    image = replayed(
        image,
        [
            PartitionChangeRecord(partition_id=0, topic_id=topic, leader=2),
            PartitionChangeRecord(partition_id=1, topic_id=topic, leader=2, isr=[2, 3]),
        ],
    )
    new = after(image, leader_changes.elect_preferred(image, default_settings))
    assert (partition(new, 0).leader, partition(new, 1).leader) == (1, 2)


def test_unclean_elections_are_held_where_the_topic_allows_them() -> None:
    image = fenced(fenced(cluster([1, 2]), 2), 1)
    assert partition(image).isr == (1,)
    image = with_brokers((2,), image)
    assert list(leader_changes.elect_uncleanly(image, default_settings)) == []
    allowed = LogConfig(unclean_leader_election_enable=True)
    new = after(image, leader_changes.elect_uncleanly(image, lambda _image, _topic: allowed))
    assert (partition(new).leader, partition(new).isr) == (2, (2,))


def test_leads_any_is_true_only_for_a_leader() -> None:
    image = cluster([1, 2])
    assert (leader_changes.leads_any(image, 1), leader_changes.leads_any(image, 2)) == (True, False)


def test_long_lists_of_records_come_in_chunks() -> None:
    chunks = list(in_chunks(range(2 * CHUNK + 1)))
    assert [len(chunk.records) for chunk in chunks] == [CHUNK, CHUNK, 1]
    assert list(in_chunks([])) == []
