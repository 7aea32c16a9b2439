"""CreatePartitions' rules, with the words that Apache Kafka 4.3.1 was seen to use."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.topics.partition_creation import CONDITIONAL, NewPartitions, decide_partition_creation
from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.protocol.stored.metadata import FenceBrokerRecord
from tests.support.metadata.images import DIRECTORY, Random, replayed, with_brokers, with_topics

IMAGE = with_topics(NewTopic("t", 2), NewTopic("u", 1))
INCLUDES = "The manual partition assignment includes"


def grown(image: MetadataImage, *growths: NewPartitions) -> tuple[MetadataImage, dict[str, Refusal | None]]:
    decision = decide_partition_creation(image, growths, Random())
    return (replayed(image, decision.records) if decision.records else image), decision.answer


def test_new_partitions_stand_behind_the_old_ones() -> None:
    image, outcomes = grown(IMAGE, NewPartitions("t", 4), NewPartitions("u", 2))
    assert outcomes == {"t": None, "u": None}
    topic = image.topics_by_name["t"]
    assert topic.id == IMAGE.topics_by_name["t"].id
    assert topic.partitions[:2] == IMAGE.topics_by_name["t"].partitions
    for partition in topic.partitions[2:]:
        assert (partition.leader, partition.leader_epoch, partition.replicas, partition.isr) == (1, 0, (1,), (1,))
        assert partition.directories == (DIRECTORY,)
    assert len(image.topics_by_name["u"].partitions) == 2


@pytest.mark.parametrize(
    ("growth", "code", "text"),
    [
        (NewPartitions("z", 3), 3, None),
        (NewPartitions("t", 2), 37, "Topic already has 2 partition(s)."),
        (NewPartitions("t", 0), 37, "The topic t currently has 2 partition(s); 0 would not be an increase."),
        (
            NewPartitions("t", 4, [[1]]),
            39,
            "Attempted to add 2 additional partition(s), but only 1 assignment(s) were specified.",
        ),
        (NewPartitions("t", 3, [[2]]), 39, f"{INCLUDES} broker 2, but no such broker is registered."),
        (NewPartitions("t", 10_003), 44, "Excessively large number of partitions per request."),
        (NewPartitions("t", 2**31 - 1), 44, "Excessively large number of partitions per request."),
    ],
)
def test_invalid_growth_gets_its_error_code_and_message(growth: NewPartitions, code: int, text: str | None) -> None:
    decision = decide_partition_creation(IMAGE, [growth], Random())
    assert (decision.records, decision.answer) == ([], {growth.name: Refusal(ErrorCode(code), text)})


def test_a_rejected_topic_does_not_stop_the_others() -> None:
    image, outcomes = grown(
        IMAGE, NewPartitions("z", 1), NewPartitions("t", 3), NewPartitions("u", 1), NewPartitions("z", 2)
    )
    assert list(outcomes) == ["z", "t", "u"]
    assert outcomes["z"] == Refusal(ErrorCode.INVALID_REQUEST, "Duplicate topic name.")
    assert outcomes["t"] is None
    assert len(image.topics_by_name["t"].partitions) == 3


def test_the_bound_counts_the_whole_request() -> None:
    image, outcomes = grown(IMAGE, NewPartitions("t", 6002), NewPartitions("u", 6001))
    assert outcomes["t"] is None
    assert outcomes["u"] is not None
    assert (len(image.topics_by_name["t"].partitions), len(image.topics_by_name["u"].partitions)) == (6002, 1)


def test_the_replication_factor_is_that_of_the_partitions_there_are() -> None:
    image = with_topics(NewTopic("t", 1, 2), image=with_brokers((1, 2, 3)))
    image, outcomes = grown(image, NewPartitions("t", 3))
    assert outcomes == {"t": None}
    assert {len(partition.replicas) for partition in image.topics_by_name["t"].partitions} == {2}
    _, outcomes = grown(image, NewPartitions("t", 4, [[1]]))
    assert outcomes["t"] == Refusal(
        ErrorCode.INVALID_REPLICA_ASSIGNMENT,
        f"{INCLUDES} a partition with 1 replica(s), but this is not consistent with previous partitions, "
        "which have 2 replica(s).",
    )
    image = replayed(image, [FenceBrokerRecord(id=2, epoch=image.brokers[2].epoch)])
    image, outcomes = grown(image, NewPartitions("t", 4, [[2, 3]]))
    assert (image.topics_by_name["t"].partitions[3].leader, image.topics_by_name["t"].partitions[3].isr) == (3, (3,))


def test_a_topic_whose_keys_have_versions_keeps_its_partitions() -> None:
    image = with_topics(NewTopic("t", 1, configs=[("moldau.append.condition", "key-version")]))
    _, outcomes = grown(image, NewPartitions("t", 2))
    assert outcomes == {"t": Refusal(ErrorCode.INVALID_PARTITIONS, CONDITIONAL)}
