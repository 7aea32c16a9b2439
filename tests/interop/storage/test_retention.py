"""Old segments go, on a running broker: by size, by age, when a topic's settings change; and what readers see then."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, ResourceType

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from tests.support.brokers.broker_under_test import chosen_on_thread
from tests.support.brokers.process import BrokerProcess
from tests.support.log.log_batches import make_batch
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import Topic, fetch, fetch_partition, new_topic, produce
from tests.support.wire.topic_admin import admin_client

NOW = int(time.time() * 1000)
SEGMENT = 1 << 20
CONFIGS = {
    "log.retention.check.interval.ms": "300",
    "log.initial.task.delay.ms": "300",
    "log.segment.delete.delay.ms": "2000",
}


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    with chosen_on_thread(tmp_path_factory.mktemp("retention"), CONFIGS) as running:
        yield running


@pytest.fixture
def wire(broker: BrokerProcess) -> Iterator[Wire]:
    with Wire(broker.host, broker.port) as connected:
        yield connected


def fill(wire: Wire, topic: Topic, count: int = 60, timestamp: int = NOW) -> None:
    """Batches of 100 KB: ten of them fill a segment."""
    for n in range(count):
        assert produce(wire, topic, make_batch([b"x" * 100_000], timestamp=timestamp + n)).error_code == 0


def earliest(wire: Wire, topic: Topic) -> int:
    asked = ListOffsetsRequest(-1, 0, [ListOffsetsTopic(topic.name, [ListOffsetsPartition(0, -1, -2)])])
    (part,) = wire.call(asked, ListOffsetsResponse, 7).topics[0].partitions
    assert part.error_code == 0
    return part.offset


def files_of(broker: BrokerProcess, topic: Topic) -> list[str]:
    return sorted(path.name for path in Path(broker.data_dir, f"{topic.name}-0").glob("*.log*"))


def test_retention_by_size_deletes_segments_and_moves_the_start(broker: BrokerProcess, wire: Wire) -> None:
    topic = new_topic(wire, segment_bytes=str(SEGMENT), retention_bytes=str(2_500_000), retention_ms="-1")
    fill(wire, topic)
    wait_until(lambda: earliest(wire, topic) == 30)
    assert "00000000000000000030.log" in files_of(broker, topic)
    wait_until(lambda: "00000000000000000020.log" not in files_of(broker, topic))  # they go once the new start is saved
    wait_until(lambda: len(files_of(broker, topic)) == 3)
    assert earliest(wire, topic) == 30
    (part,) = fetch(wire, topic, fetch_partition(0, 29))
    assert part.error_code == ErrorCode.OFFSET_OUT_OF_RANGE
    (part,) = fetch(wire, topic, fetch_partition(0, 30))
    assert (part.error_code, part.log_start_offset) == (0, 30)


def test_retention_by_time_also_deletes_the_active_segment(broker: BrokerProcess, wire: Wire) -> None:
    topic = new_topic(wire, segment_bytes=str(SEGMENT), retention_ms=str(3_600_000))
    fill(wire, topic, 15, NOW - 2 * 3_600_000)
    wait_until(lambda: earliest(wire, topic) == 15)
    wait_until(lambda: files_of(broker, topic) == ["00000000000000000015.log"])
    assert produce(wire, topic, make_batch([b"goes on"], timestamp=NOW)).base_offset == 15


def test_a_change_of_the_topic_takes_effect(broker: BrokerProcess, wire: Wire) -> None:
    topic = new_topic(wire, segment_bytes=str(SEGMENT), retention_ms="-1")
    fill(wire, topic, 25, NOW - 1_000_000)
    time.sleep(1)
    assert earliest(wire, topic) == 0
    entry = ConfigEntry("retention.bytes", "1100000", incremental_operation=AlterConfigOpType.SET)
    resource = ConfigResource(ResourceType.TOPIC, topic.name, incremental_configs=[entry])
    admin = admin_client(broker.bootstrap)
    for altered in admin.incremental_alter_configs([resource]).values():
        altered.result(30)
    wait_until(lambda: earliest(wire, topic) == 10)
