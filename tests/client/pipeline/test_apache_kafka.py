"""What the graph discovers on Apache Kafka, with Kafka Streams and Kafka Connect themselves."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from moldau.client.config import Connection
from moldau.client.pipeline.model import NodeKind, NodeState, PipelineGraph
from moldau.client.pipeline.monitor import PipelineMonitor
from tests.support import foreign
from tests.support.brokers.ports import free_port
from tests.support.brokers.process import clean_environment
from tests.support.clients.producing import produce
from tests.support.peer import ApacheKafka
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

pytestmark = [pytest.mark.external, pytest.mark.prove, pytest.mark.timeout(600)]

WORKER = """
key.converter=org.apache.kafka.connect.storage.StringConverter
value.converter=org.apache.kafka.connect.storage.StringConverter
offset.flush.interval.ms=200
consumer.isolation.level=read_committed
plugin.discovery=service_load
"""
SINK = "connector.class=FileStreamSink\ntopics=sums-out\n"
AVERSE = "value.converter=org.apache.kafka.connect.json.JsonConverter\n"  # it wants a schema in each record


@contextmanager
def running(name: str, *arguments: str) -> Iterator[None]:
    line, place = foreign.command(name, *arguments)
    with subprocess.Popen(line, cwd=place, env=clean_environment()) as process:
        try:
            yield
        finally:
            process.kill()


def test_kafka_streams_and_kafka_connect_appear_in_the_pipeline(tmp_path: Path) -> None:
    small = {"offsets.topic.num.partitions": "1", "transaction.state.log.num.partitions": "1"}
    connect = f"http://127.0.0.1:{free_port()}"
    with ApacheKafka(tmp_path / "kafka", small) as kafka:
        connection = Connection.build(kafka.bootstrap, "")
        for topic in ("sums-in", "sums-out"):
            make_topic(kafka.bootstrap, topic, 2)
        produce(connection, "sums-in", ["a 1", "b 2", "c 3", "a 4"])
        files = {
            "worker": f"{WORKER}bootstrap.servers={kafka.bootstrap}\nlisteners={connect}\n"
            f"offset.storage.file.filename={tmp_path}/offsets\n",
            "good": f"{SINK}name=good\nfile={tmp_path}/good.txt\n",
            "bad": f"{SINK}{AVERSE}name=bad\nfile={tmp_path}/bad.txt\n",
        }
        for name, text in files.items():
            (tmp_path / f"{name}.properties").write_text(text)
        graphs: list[PipelineGraph] = []

        def has_drained() -> bool:
            graphs.append(graph := monitor.sample())
            program = graph.node(NodeKind.PROGRAM, "sums")
            good = graph.node(NodeKind.SINK, "good")
            bad = graph.node(NodeKind.SINK, "bad")
            out = graph.node(NodeKind.TOPIC, "sums-out")
            return bool(
                program and good and bad and out and out.records and bad.errors and program.lag == good.lag == 0
            )

        with (
            running("java-exactly-once/sums", kafka.bootstrap, "sums", str(tmp_path / "state")),
            running("kafka-connect", *(str(tmp_path / f"{name}.properties") for name in files)),
            closing(PipelineMonitor(connection, connect)) as monitor,
        ):
            wait_until(has_drained, "the pipeline drains", timeout_s=400)
    graph = graphs[-1]
    assert [node.id for node in graph.nodes] == [
        "topic:sums-in",
        "topic:sums-out",
        "program:sums",
        "sink:bad",
        "sink:good",
    ]
    program, bad = graph.nodes[2:4]
    assert (program.detail, len(program.internal_topics)) == ("Kafka Streams", 2)
    assert (bad.state, bool(bad.lag)) == (NodeState.FAILED, True)
    assert "schemas.enable" in bad.errors[0].message
    assert len((tmp_path / "good.txt").read_text().split()) == 4
