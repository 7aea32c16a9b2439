"""The page of metrics of a broker at work: every family declared, every number what was done."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.log.config import LogConfig
from moldau.core.log.partition_log import PartitionLog
from moldau.core.metadata.image.metadata_image import OPERATOR, LastMove, MoveState, PartitionImage
from moldau.core.placement.model import Goal
from moldau.core.protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicsResponse
from moldau.core.protocol.messages.heartbeat import HeartbeatRequest, HeartbeatResponse
from moldau.core.server.metrics import definitions, exporter
from moldau.core.server.metrics.exporter import at_min_isr, under_min_isr
from tests.support.brokers.in_process import InProcessBroker
from tests.support.deploy.metrics_scrape import Samples, samples
from tests.support.log.log_batches import make_batch
from tests.support.log.versioned_batches import versioned_batch
from tests.support.wire.simple_requests import Topic, fetch_one, new_topic, produce

TOPIC = "kafka_server_brokertopicmetrics_"
BATCH = make_batch()


@pytest.fixture
def broker(tmp_path: Path) -> Iterator[InProcessBroker]:
    with InProcessBroker(tmp_path) as running:
        yield running
        assert running.errors == []


def test_every_family_of_the_table_is_there_and_no_other(broker: InProcessBroker) -> None:
    page = samples(broker)
    assert page.kinds == {metric.name: metric.kind for metric in definitions.ALL}
    for metric in definitions.ALL:
        allowed = [set(), set(metric.labels)]  # topics have a sum without the label
        assert all(set(labels) in allowed for labels in page.labels_of(metric.name)), metric.name


def topic_numbers(page: Samples, name: str) -> dict[str, tuple[float, float]]:
    """By metric: of the topic, of all."""
    counted = (
        "bytesin",
        "messagesin",
        "totalproducerequests",
        "failedproducerequests",
        "bytesout",
        "failedfetchrequests",
    )
    return {each: (page.get(f"{TOPIC}{each}_total", topic=name), page.get(f"{TOPIC}{each}_total")) for each in counted}


def test_produce_and_fetch_traffic_is_counted(broker: InProcessBroker) -> None:
    with broker.connect() as wire:
        topic = new_topic(wire)
        for _ in range(3):
            assert produce(wire, topic, BATCH).error_code == 0
        assert produce(wire, topic, BATCH[:-1] + b"?").error_code == ErrorCode.CORRUPT_MESSAGE
        nowhere = Topic("nowhere")
        assert produce(wire, nowhere, BATCH).error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        size = len(fetch_one(wire, topic, 1).records) + len(fetch_one(wire, topic, version=13).records)
        assert fetch_one(wire, topic, 99).error_code == ErrorCode.OFFSET_OUT_OF_RANGE
        assert fetch_one(wire, nowhere).error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        wire.call(HeartbeatRequest("g", 1, "nobody"), HeartbeatResponse, 4)
        page = samples(broker)
    numbers = topic_numbers(page, topic.name)
    assert numbers == {
        "bytesin": (3 * len(BATCH), 3 * len(BATCH)),
        "messagesin": (3, 3),
        "totalproducerequests": (4, 5),
        "failedproducerequests": (1, 2),
        "bytesout": (size, size),
        "failedfetchrequests": (1, 2),
    }
    place = {"topic": topic.name, "partition": "0"}
    assert page.get("kafka_topic_partition_current_offset", **place) == 3
    assert page.get("kafka_log_log_size", **place) == 3 * len(BATCH)
    assert page.get("kafka_topic_partition_leader", **place) == 1
    assert page.get("kafka_server_replicamanager_leadercount") == 1
    requests = "kafka_network_requestmetrics_requests_total"
    assert page.get(requests, request="Produce", version="9") == 5
    assert page.get(requests, request="Fetch", version="13") == 1
    assert page.get("kafka_network_requestmetrics_totaltimems_count", request="Produce") == 5
    errors = "kafka_network_requestmetrics_errors_total"
    assert page.get(errors, request="Produce", error="CORRUPT_MESSAGE") == 1
    assert page.get(errors, request="Fetch", error="OFFSET_OUT_OF_RANGE") == 1
    assert page.get(errors, request="Heartbeat", error="NOT_COORDINATOR") == 1
    assert page.get("moldau_fsync_seconds_count") > 0
    assert page.get("kafka_server_socket_server_metrics_connection_count", listener="PLAINTEXT") == 1


def test_a_listener_without_connections_counts_none(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path) as broker:
        assert samples(broker).get("kafka_server_socket_server_metrics_connection_count", listener="PLAINTEXT") == 0


def test_requests_are_timed_now_and_then_while_somebody_listens(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path, {"moldau.metrics.listener": "127.0.0.1:0"}) as broker, broker.connect() as wire:
        topic = new_topic(wire)
        table = broker.broker.handling.table
        for _ in range(3):
            produce(wire, topic, BATCH)
            fetch_one(wire, topic)
            broker.on_loop(lambda: broker.broker.listeners.monitoring.tick(0))
        timed = [len(table.counts[key].times) for key in (0, 1)]
        assert all(2 <= count <= 3 for count in timed), timed
        page = samples(broker)
        times = [
            page.get("kafka_network_requestmetrics_totaltimems", request="Produce", quantile=str(part))
            for part in exporter.QUANTILES
        ]
        assert times == sorted(times)
        assert times[0] > 0
        assert broker.errors == []


def test_nothing_is_timed_where_nobody_listens(broker: InProcessBroker) -> None:
    with broker.connect() as wire:
        topic = new_topic(wire)
        broker.on_loop(lambda: broker.broker.listeners.monitoring.tick(0))
        produce(wire, topic, BATCH)
    assert not any(counts.times for counts in broker.broker.handling.table.counts.values())


def test_totals_stay_when_a_topic_goes(broker: InProcessBroker) -> None:
    with broker.connect() as wire:
        topic = new_topic(wire)
        produce(wire, topic, BATCH)
        produce(wire, topic, b"")
        fetch_one(wire, topic)
        before = samples(broker)
        (gone,) = wire.call(DeleteTopicsRequest([], [topic.name], 30_000), DeleteTopicsResponse, 5).responses
        assert gone.error_code == 0
        after = samples(broker)
    for name in (
        "bytesin",
        "messagesin",
        "totalproducerequests",
        "failedproducerequests",
        "bytesout",
        "totalfetchrequests",
    ):
        assert after.get(f"{TOPIC}{name}_total") == before.get(f"{TOPIC}{name}_total") > 0, name
    assert after.labels_of(f"{TOPIC}bytesin_total") == [{}]
    assert after.labels_of("kafka_topic_partition_leader") == []


def test_a_restart_counts_from_zero_but_keeps_offsets(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path) as first, first.connect() as wire:
        topic = new_topic(wire)
        produce(wire, topic, BATCH)
    with InProcessBroker(tmp_path) as again:
        page = samples(again)
    assert page.get(f"{TOPIC}messagesin_total") == 0
    assert page.get("kafka_log_log_logendoffset", topic=topic.name, partition="0") == 1


@pytest.mark.slow
def test_many_partitions_come_in_small_pieces_up_to_the_limit(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path, {"moldau.metrics.partitions.max": "250"}) as broker, broker.connect() as wire:
        new_topic(wire, partitions=300)
        pieces = broker.on_loop(lambda: list(broker.broker.listeners.monitoring._exporter.pieces()))
    assert max(piece.count("\n") for piece in pieces) <= exporter.LINES_PER_PIECE
    page = Samples("".join(pieces))
    assert len(page.labels_of("kafka_log_log_size")) == 250
    assert page.get("moldau_metrics_left_out") == 50
    assert page.get("kafka_server_replicamanager_partitioncount") == 300


def test_keys_with_versions_are_counted(broker: InProcessBroker) -> None:
    with broker.connect() as wire:
        topic = new_topic(wire, moldau_append_condition="key-version")
        assert produce(wire, topic, versioned_batch([("a", 1), ("b", 1), ("a", 2)])).error_code == 0
        plain = new_topic(wire)
    page = samples(broker)
    assert page.get("moldau_append_keys", topic=topic.name, partition="0") == 2
    assert plain.name not in {labels.get("topic") for labels in page.labels_of("moldau_append_keys")}


def test_no_more_replicas_are_missed_than_a_partition_has() -> None:
    partition: Any = SimpleNamespace(log=SimpleNamespace(config=LogConfig(min_insync_replicas=2)))
    alone = PartitionImage(leader=1, leader_epoch=0, partition_epoch=0, replicas=(1,), isr=(1,))
    assert (under_min_isr((partition, alone)), at_min_isr((partition, alone))) == (False, True)
    two = alone._replace(replicas=(1, 2))
    assert (under_min_isr((partition, two)), at_min_isr((partition, two))) == (True, False)


@pytest.mark.parametrize(
    ("goal", "isr", "expected"), [(Goal.DISK, (1, 2), False), (Goal.DISK, (1, 3), True), (OPERATOR, (1, 2), True)]
)
def test_only_a_replica_that_the_balancer_adds_may_be_out_of_sync(
    goal: int, isr: tuple[int, ...], expected: bool
) -> None:
    move = LastMove(
        goal,
        reason="",
        started_ms=0,
        before=(1, 2),
        after=(1, 3),
        size=0,
        traffic=0,
        is_pinned=False,
        state=MoveState.RUNNING,
    )
    state = PartitionImage(
        leader=1,
        leader_epoch=0,
        partition_epoch=0,
        replicas=(1, 3, 2),
        isr=isr,
        adding=(3,),
        removing=(2,),
        last_move=move,
    )
    partition: Any = None
    assert exporter.under_replicated((partition, state)) is expected


def test_traffic_counters_do_not_jump_when_a_leader_starts_at_a_high_offset(broker: InProcessBroker) -> None:
    with broker.connect() as wire:
        topic = new_topic(wire)
        produce(wire, topic, BATCH)
        before = topic_numbers(samples(broker), topic.name)
        replicas = broker.broker.replicas
        broker.on_loop(lambda: replicas.restart_log(replicas.get(topic.name, 0), 1000, PartitionLog.make_file))
        assert topic_numbers(samples(broker), topic.name) == before
        produce(wire, topic, BATCH)
    assert topic_numbers(samples(broker), topic.name)["messagesin"] == (2, 2)


@pytest.mark.parametrize(("leaders", "counts"), [((1, 2, 2), [3]), ((-1, 1, 2), [3]), ((2, 1, 1), [])])
def test_one_broker_exports_the_whole_partition_count_of_a_topic(leaders: tuple[int, ...], counts: list[int]) -> None:
    topic: Any = SimpleNamespace(name="t", partitions=[SimpleNamespace(leader=leader) for leader in leaders])
    assert [count for _, count in exporter.partition_counts([topic], 1)] == counts
