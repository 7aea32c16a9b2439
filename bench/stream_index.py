"""The broker's memory with millions of streams in one partition. The peer is not measured.

    python -m bench.stream_index STREAMS DIRECTORY      measures once, and prints a JSON object

Every stream gets one event with an id, which is the most index entries per event. A sample of the streams is then
continued, so that the broker has also cached what lookups read.
"""

from __future__ import annotations

import json
import shutil
import sys
import time
from collections.abc import Iterable
from pathlib import Path

from bench.conditions import adopting_orphans
from bench.figures import Figure
from bench.rows import Measured, Row, Scale
from bench.sides import ClientFailed, Side, Usage
from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.batch import Record, build_batch
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.process import BrokerProcess
from tests.support.log.versioned_batches import headers
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import Topic, new_topic, produce

STREAMS = 5_000_000
BATCH_RECORDS = 1_000
CONTINUED = 50_000
PATIENCE_S = 600
RETRIABLE = (ErrorCode.KAFKA_STORAGE_ERROR, ErrorCode.NOT_LEADER_OR_FOLLOWER)

MEMORY = Figure("broker memory at its peak, 5 million streams", "MB", "synced")
RESTART = Figure("first append after kill -9, 5 million streams", "s", "synced")


def append(wire: Wire, topic: Topic, streams: Iterable[int], version: int) -> None:
    """Append one event to each of the streams, in one batch. Waits while the index is loading or being written."""
    now_ms = time.time_ns() // 1_000_000
    batch = build_batch(
        [
            Record(delta, now_ms, b"account-%d" % number, b"{}", headers(version, f"command-{number}-{version}"))
            for delta, number in enumerate(streams)
        ]
    )
    deadline = time.monotonic() + PATIENCE_S
    while (response := produce(wire, topic, batch)).error_code:
        if response.error_code not in RETRIABLE or time.monotonic() > deadline:
            raise ClientFailed(f"an append failed with {response.error_code}: {response.error_message}")
        time.sleep(0.01)


def fill(wire: Wire, topic: Topic, streams: range, version: int) -> None:
    for first in range(0, len(streams), BATCH_RECORDS):
        append(wire, topic, streams[first : first + BATCH_RECORDS], version)


def measure(broker: BrokerProcess, streams: int) -> dict[str, float]:
    """Start the broker, fill a new topic, kill the broker, and append again."""
    with broker:
        with Wire(broker.host, broker.port) as wire:
            topic = new_topic(wire, moldau_append_condition="key-version")
            fill(wire, topic, range(streams), 1)
            fill(wire, topic, range(1, streams, max(1, streams // CONTINUED)), 2)
        found = {"memory_mb": broker.peak_rss_bytes() / 1e6, "cpu_s": broker.cpu_seconds()}
        with adopting_orphans():
            broker.kill()
        begun = time.monotonic()
        broker.start()
        with Wire(broker.host, broker.port) as wire:
            append(wire, topic, [0], 2)
        found["restart_s"] = time.monotonic() - begun
    runs = (broker.data_dir / f"{topic.name}-0").glob("moldau-streams-*")
    return found | {"index_mb": sum(path.stat().st_size for path in runs) / 1e6}


class StreamIndexMemory:
    """Each round fills a new broker, which takes minutes. A quick run has 1% of the streams."""

    name = "events-index-memory"
    own_brokers = True
    figures = (MEMORY, RESTART)

    def warm_up(self, side: Side, scale: Scale) -> None:
        """Nothing is kept between rounds."""

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        if side.name != "moldau":
            return Measured({}, Usage(1.0, 0.0))
        begun = time.monotonic()
        found = measure(side.broker, STREAMS // (100 if scale.bulk_bytes < Scale().bulk_bytes else 1))
        shutil.rmtree(side.broker.data_dir)
        values = {MEMORY: found["memory_mb"], RESTART: found["restart_s"]}
        return Measured(values, Usage(time.monotonic() - begun, found["cpu_s"]))


def stream_index_rows() -> list[Row]:
    return [StreamIndexMemory()]


if __name__ == "__main__":
    print(json.dumps(measure(MoldauBroker(Path(sys.argv[2])), int(sys.argv[1]))))
