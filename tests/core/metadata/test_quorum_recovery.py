"""The metadata of a recovered quorum reuses no number, and trusts no ISR."""

from __future__ import annotations

import dataclasses

from moldau.core.metadata.brokers.broker_records import decide_registration
from moldau.core.metadata.brokers.departed_brokers import MAX_ID
from moldau.core.metadata.features import LOG_ENDS, SUPPORTED
from moldau.core.metadata.image.metadata_image import CLUSTER_DEFAULT, NO_LEADER, MetadataImage, ResourceType
from moldau.core.metadata.partitions.leader_changes import elect_for_unfenced
from moldau.core.metadata.partitions.log_comparison import Comparison, LogComparisons, compare_logs
from moldau.core.metadata.partitions.partition_change import default_settings
from moldau.core.metadata.quorum_recovery import EPOCH_STEP, PRODUCER_ID_JUMP, awaits_first_leader, recovered_image
from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.protocol.messages.broker_heartbeat import EpochStart, ReplicaLogEnd
from moldau.core.protocol.stored.metadata import PartitionChangeRecord
from tests.support.metadata.images import registration, replayed, with_topics


def before(isr: list[int]) -> MetadataImage:
    """The topic t on the brokers 1 to 3, and the topic single on broker 1."""
    image = MetadataImage()
    for id in (1, 2, 3):
        broker = registration(id)._replace(features={**SUPPORTED, **LOG_ENDS})
        image = replayed(image, decide_registration(broker, image.offset + 1).records)
    topics = NewTopic("t", assignments=[(0, [1, 2, 3])]), NewTopic("single", assignments=[(0, [1])])
    image = with_topics(*topics, image=image)
    return replayed(image, [PartitionChangeRecord(partition_id=0, topic_id=image.topics_by_name["t"].id, isr=isr)])


def running(image: MetadataImage, *ids: int) -> MetadataImage:
    brokers = {id: dataclasses.replace(broker, fenced=id not in ids) for id, broker in image.brokers.items()}
    return dataclasses.replace(image, brokers=brokers)


def log_end(image: MetadataImage, epoch: int, offset: int) -> ReplicaLogEnd:
    topic = image.topics_by_name["t"]
    fields = {"end_offset": offset, "epochs": [EpochStart(epoch, 0)], "confirmed": True}
    return ReplicaLogEnd(topic.id, 0, topic.partitions[0].leader_epoch, **fields)


def compared(isr: list[int], ends: dict[int, tuple[int, int]]) -> Comparison:
    image = running(recovered_image(before(isr)), *ends)
    reports = {id: log_end(image, *end) for id, end in ends.items()}
    return compare_logs(image, image.topics_by_name["t"].partitions[0], reports)


def test_producer_ids_and_epochs_jump_and_nobody_leads() -> None:
    old = before([1, 2, 3])
    new = recovered_image(old)
    assert new.next_producer_id == old.next_producer_id + PRODUCER_ID_JUMP
    assert not new.live_brokers()
    for name in ("t", "single"):
        was = old.partition(name, 0)
        now = new.partition(name, 0)
        assert now.leader == NO_LEADER
        assert min(now.leader_epoch - was.leader_epoch, now.partition_epoch - was.partition_epoch) >= EPOCH_STEP


def test_each_recovery_reserves_the_ids_of_nodes_that_may_have_joined() -> None:
    once = recovered_image(before([1]))
    reserved = [image.config(ResourceType.BROKER, CLUSTER_DEFAULT)[MAX_ID] for image in (once, recovered_image(once))]
    assert reserved == ["103", "203"]
    assert recovered_image(before([1]), [900]).config(ResourceType.BROKER, CLUSTER_DEFAULT)[MAX_ID] == "1000"


def test_a_returning_broker_leads_at_once_only_where_it_is_the_only_replica() -> None:
    image = recovered_image(before([1]))
    image = replayed(image, list(elect_for_unfenced(image, 1, default_settings)))
    assert image.partition("single", 0).leader == 1
    assert awaits_first_leader(image.partition("t", 0))


def test_the_newest_log_leads_although_the_stale_isr_has_another_replica() -> None:
    assert compared([1], {1: (0, 500), 2: (1, 300), 3: (1, 200)}) == Comparison(2)


def test_absent_replicas_are_awaited_also_outside_the_stale_isr() -> None:
    assert compared([1, 2], {1: (0, 5), 2: (0, 5)}) == Comparison(1, awaited=(3,), doubtful=True)


def test_a_replica_that_was_out_of_sync_needs_an_unclean_election() -> None:
    assert compared([1, 2], {3: (0, 5)}) == Comparison(unclean_leader=3)


def test_the_first_election_ends_the_special_rules() -> None:
    image = running(recovered_image(before([1, 2, 3])), 1, 2, 3)
    comparisons = LogComparisons(30_000)
    for id in (1, 2, 3):
        comparisons.record(id, image.brokers[id].epoch, [log_end(image, 0, id)])
    keys = [(image.topics_by_name["t"].id, 0)]
    partition = replayed(image, list(comparisons.elections(image, keys, default_settings, 0))).partition("t", 0)
    assert (partition.leader, partition.isr, partition.last_known_eligible) == (3, (3,), ())
    assert not awaits_first_leader(partition._replace(leader=NO_LEADER))
