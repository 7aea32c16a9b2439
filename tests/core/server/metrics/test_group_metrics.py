"""Groups as metrics: committed positions, lag, members."""

from __future__ import annotations

from pathlib import Path

from moldau.core.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetCommitResponse,
)
from moldau.core.server.metrics import group_metrics
from tests.support.brokers.in_process import InProcessBroker
from tests.support.deploy.metrics_scrape import Samples, samples
from tests.support.log.log_batches import make_batch
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import new_topic, produce

GROUP = 'a "group"\\with\nall of it'
SETTINGS = {"offsets.topic.num.partitions": "1"}


def commit(wire: Wire, group: str, topic: str, *offsets: int) -> None:
    """By nobody in particular, as an administrator does. Until the coordinator is there."""
    parts = [OffsetCommitRequestPartition(index, offset) for index, offset in enumerate(offsets)]
    request = OffsetCommitRequest(group_id=group, topics=[OffsetCommitRequestTopic(name=topic, partitions=parts)])
    answer = wire.call(request, OffsetCommitResponse, 8)
    assert [part.error_code for part in answer.topics[0].partitions] == [0] * len(offsets)


def coordinator(wire: Wire) -> None:
    from moldau.core.protocol.messages.find_coordinator import FindCoordinatorRequest, FindCoordinatorResponse

    assert wire.call(FindCoordinatorRequest(key="g"), FindCoordinatorResponse, 3).error_code == 0


def test_committed_offsets_and_lag_are_exported(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path, SETTINGS) as broker, broker.connect() as wire:
        topic = new_topic(wire, partitions=2)
        for _ in range(5):
            produce(wire, topic, make_batch())
        coordinator(wire)
        commit(wire, GROUP, topic.name, 2, 0)
        page = samples(broker)
    labels = {"consumergroup": GROUP, "topic": topic.name}
    assert page.get("kafka_consumergroup_current_offset", **labels, partition="0") == 2
    assert page.get("kafka_consumergroup_lag", **labels, partition="0") == 3
    assert page.get("kafka_consumergroup_lag", **labels, partition="1") == 0
    assert page.get("kafka_consumergroup_lag_sum", **labels) == 3
    assert page.get("kafka_consumergroup_current_offset_sum", **labels) == 2
    assert page.get("kafka_consumergroup_members", consumergroup=GROUP) == 0
    manager = "kafka_coordinator_group_groupmetadatamanager_"
    assert [page.get(manager + name) for name in ("numgroups", "numgroupsempty", "numoffsets")] == [1, 1, 2]


def test_positions_beyond_the_limit_are_left_out(tmp_path: Path) -> None:
    settings = {**SETTINGS, "moldau.metrics.partitions.max": "120"}
    with InProcessBroker(tmp_path, settings) as broker, broker.connect() as wire:
        topic = new_topic(wire, partitions=150)
        coordinator(wire)
        commit(wire, "one", topic.name, *([0] * 100))
        commit(wire, "two", topic.name, *([0] * 100))
        pieces = broker.on_loop(lambda: list(broker.broker.listeners.monitoring._exporter.pieces()))
    page = Samples("".join(pieces))
    assert len(page.labels_of("kafka_consumergroup_lag")) == 120
    assert page.get("moldau_metrics_left_out") == 80 + 31  # and one partition is that of the offsets
    assert group_metrics.LINES_PER_PIECE < 120
