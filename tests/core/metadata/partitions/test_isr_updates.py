"""In-sync replicas as leaders report them: the checks of Apache Kafka's controller, in its order."""

from __future__ import annotations

from typing import Any

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.partitions.isr_updates import decide_alter_partition
from moldau.core.metadata.partitions.partition_change import default_settings
from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.protocol.messages.alter_partition import (
    AlteredPartition,
    AlteredTopic,
    AlterPartitionRequest,
    BrokerState,
    PartitionData,
)
from moldau.core.protocol.stored.metadata import FenceBrokerRecord, PartitionChangeRecord
from tests.support.metadata.images import replayed, with_brokers, with_topics

CLUSTER = with_topics(NewTopic("t", assignments=[(0, [1, 2, 3])]), image=with_brokers((1, 2, 3, 4)))
TOPIC = CLUSTER.topics_by_name["t"].id


def states(image: MetadataImage, *ids: int) -> list[BrokerState]:
    return [BrokerState(id, image.brokers[id].epoch if id in image.brokers else 0) for id in ids]


def ask(
    image: MetadataImage, isr: list[BrokerState], broker_id: int = 1, topic: bytes = TOPIC, **more: Any
) -> tuple[MetadataImage, PartitionData]:
    """A leader's request, the metadata after it, and its answer."""
    wanted = AlteredPartition(0, new_isr_with_epochs=isr, partition_epoch=0)
    for name, value in more.items():
        setattr(wanted, name, value)
    request = AlterPartitionRequest(broker_id, 0, [AlteredTopic(topic, [wanted])])
    decision = decide_alter_partition(image, request, 3, default_settings)
    return replayed(image, decision.records) if decision.records else image, decision.answer[0].partitions[0]


def test_the_leader_shrinks_and_expands_the_in_sync_replicas() -> None:
    image, told = ask(CLUSTER, states(CLUSTER, 1, 2))
    assert told == PartitionData(0, 0, 1, 0, [1, 2], 0, 1)
    image, told = ask(image, states(image, 1, 2, 3), partition_epoch=1)
    assert told == PartitionData(0, 0, 1, 0, [1, 2, 3], 0, 2)
    assert image.topics_by_name["t"].partitions[0].isr == (1, 2, 3)


def test_an_unchanged_isr_writes_nothing() -> None:
    image, told = ask(CLUSTER, states(CLUSTER, 1, 2, 3))
    assert image is CLUSTER
    assert told == PartitionData(0, 0, 1, 0, [1, 2, 3], 0, 0)


@pytest.mark.parametrize(
    ("isr", "more", "code"),
    [
        ((1, 2), {"topic": b"?" * 16}, ErrorCode.UNKNOWN_TOPIC_ID),
        ((1, 2), {"partition_index": 7}, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        ((1, 2), {"leader_epoch": 1}, ErrorCode.NOT_CONTROLLER),
        ((1, 2), {"partition_epoch": 1}, ErrorCode.NOT_CONTROLLER),
        ((1, 2), {"leader_epoch": -1}, ErrorCode.FENCED_LEADER_EPOCH),
        ((1, 2), {"broker_id": 2}, ErrorCode.INVALID_REQUEST),
        ((1, 2), {"partition_epoch": -1}, ErrorCode.INVALID_UPDATE_VERSION),
        ((2, 3), {}, ErrorCode.INVALID_REQUEST),
        ((1, 1), {}, ErrorCode.INVALID_REQUEST),
        ((1, 4), {}, ErrorCode.INVALID_REQUEST),
        ((), {}, ErrorCode.INVALID_REQUEST),
        ((1, 2), {"leader_recovery_state": 1}, ErrorCode.INVALID_REQUEST),
        ((1,), {"leader_recovery_state": 1}, ErrorCode.INVALID_REQUEST),
    ],
)
def test_an_invalid_isr_update_gets_its_error_code(isr: tuple[int, ...], more: dict[str, Any], code: ErrorCode) -> None:
    image, told = ask(CLUSTER, states(CLUSTER, *isr), **more)
    assert image is CLUSTER
    assert told.error_code == code


def test_a_broker_that_started_anew_or_is_fenced_cannot_be_in_sync() -> None:
    seen_before = [*states(CLUSTER, 1), BrokerState(2, CLUSTER.brokers[2].epoch - 1)]
    assert ask(CLUSTER, seen_before)[1].error_code == ErrorCode.INELIGIBLE_REPLICA
    assert ask(CLUSTER, [*states(CLUSTER, 1), BrokerState(2, -1)])[1].error_code == ErrorCode.NONE
    fenced = replayed(CLUSTER, [FenceBrokerRecord(id=2, epoch=CLUSTER.brokers[2].epoch)])
    assert ask(fenced, states(fenced, 1, 2))[1].error_code == ErrorCode.INELIGIBLE_REPLICA


def test_a_reassignment_ends_when_the_new_replica_is_in_sync() -> None:
    """The old leader is no replica any more: it hears that another one leads."""
    moving = PartitionChangeRecord(
        partition_id=0, topic_id=TOPIC, replicas=[4, 2, 3, 1], adding_replicas=[4], removing_replicas=[1]
    )
    image, told = ask(replayed(CLUSTER, [moving]), states(CLUSTER, 1, 2, 3, 4), partition_epoch=1)
    assert told.error_code == ErrorCode.NEW_LEADER_ELECTED
    partition = image.topics_by_name["t"].partitions[0]
    assert (partition.replicas, partition.isr, partition.leader) == ((4, 2, 3), (2, 3, 4), 4)
    assert (partition.adding, partition.removing) == ((), ())


def test_version_2_names_no_epochs_and_a_partition_counts_once() -> None:
    wanted = AlteredPartition(0, new_isr=[1, 2])
    request = AlterPartitionRequest(1, 0, [AlteredTopic(TOPIC, [wanted, wanted])])
    decision = decide_alter_partition(CLUSTER, request, 2, default_settings)
    assert [each.error_code for each in decision.answer[0].partitions] == [ErrorCode.NONE, ErrorCode.INVALID_REQUEST]
    assert len(decision.records) == 1
