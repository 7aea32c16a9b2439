"""A file system that loses pages and says so once: what was acknowledged is on the disk all the same."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.faults.thin_disk import ThinDisk
from tests.support.wire import batches
from tests.support.wire.connection import Closed, Wire
from tests.support.wire.topic_admin import make_topic
from tests.support.workloads.producer_load import read_all

pytestmark = pytest.mark.external

TOPIC = "orders"
PARTITIONS = 20


def append_to_every_partition(connection: Wire, value: bytes) -> list[int]:
    """One record for every partition in one request; the partitions that acknowledged it."""
    parts = [
        PartitionProduceData(index=n, records=batches.build([value], batches.Producer())) for n in range(PARTITIONS)
    ]
    request = ProduceRequest(acks=-1, timeout_ms=5000, topic_data=[TopicProduceData(name=TOPIC, partition_data=parts)])
    answer = connection.call(request, ProduceResponse, 9)
    return [part.index for part in answer.responses[0].partition_responses if part.error_code == ErrorCode.NONE]


@pytest.mark.parametrize("method", ["auto", "syncfs"])
def test_nothing_is_acknowledged_that_an_overlay_lost(tmp_path: Path, method: str) -> None:
    broker = MoldauBroker(tmp_path / "broker", {"moldau.log.sync.method": method})
    with ThinDisk(tmp_path) as disk:
        broker.data_dir = disk.path / "data"
        acknowledged: dict[int, list[bytes]] = {n: [] for n in range(PARTITIONS)}
        with broker:
            make_topic(broker.bootstrap, TOPIC, PARTITIONS)
            with Wire(broker.host, broker.port) as connection:
                for number in range(4):
                    if number == 2:
                        disk.fill()
                    value = b"%d" % number * 50_000
                    try:
                        taken = append_to_every_partition(connection, value)
                    except Closed:
                        break  # without its only data directory the broker ends
                    for partition in taken:
                        acknowledged[partition].append(value)
            broker.kill()
            disk.remount()
            broker.start()
            found = read_all(broker.bootstrap, TOPIC, PARTITIONS)
    for partition, values in acknowledged.items():
        assert len(values) >= 2
        assert [value for _, value in found[partition]][: len(values)] == values, f"partition {partition}"
    assert "overlay" in broker.log_path.read_text()
