"""A window with millions of groups closes within the memory budget. PROVE_WINDOW_KEYS sets their number."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from itertools import chain
from pathlib import Path

import pytest
from confluent_kafka import Consumer, TopicPartition

from moldau.client.consumer.bulk_reader import FetchedPartition
from moldau.core.protocol.batch import Record, RecordBatch, build_batch
from moldau.streams.columnar.records import columns
from tests.conftest import Result
from tests.durability.layers.test_streams_memory import OVERHEAD_MB, SMALLEST_BUDGET_MB
from tests.support.brokers.broker_under_test import chosen
from tests.support.clients.producing import produce
from tests.support.scale import amount, only_in_prove
from tests.support.wire.topic_admin import make_topic

# The peak memory depends on the machine, like a limit of time.
pytestmark = [pytest.mark.external, pytest.mark.timeout(3600)]

PROGRAM = r"""
import json, re, sys, time
from datetime import timedelta
import msgspec
from moldau.streams import App, count, count_distinct, tumbling

class View(msgspec.Struct):
    user: str
    at: int

bootstrap, directory, budget, engine = sys.argv[1:]
app = App("large", bootstrap_servers=bootstrap, settings={"state.dir": directory, "moldau.state.memory.bytes": budget})
users = app.stream("views", value=View, timestamp="at").group_by("user").window(tumbling(timedelta(minutes=1)))
users.aggregate("counts", n=count() if engine == "partial" else count_distinct("at")).to("counts")
app.run(http="", once=True)
peak_kib = int(re.search(r"VmHWM:\s*(\d+)", open("/proc/self/status").read())[1])
print(json.dumps({"peak_mb": round(peak_kib * 1024 / 1e6), "cpu_s": round(time.process_time(), 1)}))
"""


def write_page_views(bootstrap: str, keys: int) -> None:
    """One record for each key, and then one that ends their window."""
    start_ms = int(time.time() * 1000) - 600_000
    views = (b'{"user":"user-%010d","at":%d}' % (number * 7919 % keys, start_ms) for number in range(keys))
    last = b'{"user":"last","at":%d}' % (start_ms + 300_000)
    produce(bootstrap, "views", chain(views, [last]), settings={"linger.ms": 100, "compression.type": "lz4"})


def result_keys(bootstrap: str) -> list[bytes | None]:
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "test", "enable.partition.eof": True})
    consumer.assign([TopicPartition("counts", 0, 0)])
    keys = []
    while (message := consumer.poll(60)) is not None and message.error() is None:
        keys.append(message.key())
    consumer.close()
    return keys


@pytest.mark.parametrize("engine", ["partial", *only_in_prove("stored")])
def test_a_large_window_closes_within_the_budget(engine: str, tmp_path: Path, result: Result) -> None:
    keys = amount("window_keys", test=300_000, prove=1_500_000)
    # Compile the kernels into their cache: the first run after an installation needs more memory.
    columns(
        FetchedPartition(
            topic="views",
            partition=0,
            position=0,
            next_position=1,
            batches=[RecordBatch(build_batch([Record(offset=0, timestamp=0, key=b"", value=b"")]))],
            end=1,
        )
    )
    with chosen(tmp_path / "broker", {}) as broker:
        for topic in ("views", "counts"):
            make_topic(broker.bootstrap, topic, 1)
        write_page_views(broker.bootstrap, keys)
        arguments = [broker.bootstrap, str(tmp_path / "state"), str(SMALLEST_BUDGET_MB * 10**6), engine]
        output = subprocess.check_output([sys.executable, "-c", PROGRAM, *arguments], text=True)
        written = result_keys(broker.bootstrap)
    figures = json.loads(output.splitlines()[-1])
    print(engine, keys, "keys", figures)
    result(keys=keys, **figures)
    assert len(written) == len(set(written)) == keys
    assert figures["peak_mb"] <= SMALLEST_BUDGET_MB + OVERHEAD_MB
