"""A cluster passes from Kafka Connect to Moldau and back, with its connectors, target states and offsets."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import pytest

from moldau.client.config import Connection
from tests.support import foreign
from tests.support.apps.connect_cluster import CLUSTER, ConnectApi, WorkerProcess, committed_values
from tests.support.brokers.broker_under_test import chosen
from tests.support.brokers.ports import free_port
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

pytestmark = [pytest.mark.prove, pytest.mark.timeout(900)]

STRINGS = "org.apache.kafka.connect.storage.StringConverter"
SETTINGS = {
    **CLUSTER,
    **{f"{each}.storage.replication.factor": "1" for each in ("config", "offset", "status")},
    "key.converter": STRINGS,
    "value.converter": STRINGS,
    "exactly.once.source.support": "enabled",
    "plugin.discovery": "service_load",
}
FILE_SOURCE = "org.apache.kafka.connect.file.FileStreamSourceConnector"
FILE_SINK = "org.apache.kafka.connect.file.FileStreamSinkConnector"


@contextmanager
def kafka_connect(directory: Path, bootstrap: str, settings: Mapping[str, str]) -> Iterator[ConnectApi]:
    _, home = foreign.command("kafka-connect")
    api = ConnectApi(f"127.0.0.1:{free_port()}")
    file = directory / "kafka-connect.properties"
    own = {**settings, "bootstrap.servers": bootstrap, "listeners": f"http://{api.address}"}
    file.write_text("".join(f"{name}={value}\n" for name, value in own.items()))
    command = ["java", *foreign.JVM, "-cp", "libs/*", "org.apache.kafka.connect.cli.ConnectDistributed", str(file)]
    with (directory / "kafka-connect.log").open("ab") as log:
        process = subprocess.Popen(command, cwd=home, stdout=log, stderr=log)
    try:
        wait_until(lambda: api("GET", "/health")[0] == 200, "Kafka Connect is ready")
        yield api
        process.terminate()
        process.wait(90)
    finally:
        process.kill()
        process.wait()


def put(kafka: ConnectApi, config: dict[str, str]) -> None:
    """Kafka Connect rejects requests during a rebalance."""
    wait_until(lambda: kafka("PUT", f"/connectors/{config['name']}/config", config)[0] in (200, 201), "it is stored")


def test_connectors_move_from_kafka_connect_and_back_without_loss(tmp_path: Path) -> None:
    log = tmp_path / "in"
    copy = tmp_path / "copy"
    lines = [f"line {number:02}" for number in range(30)]

    def source(name: str, topic: str = "others") -> dict[str, str]:
        return {"name": name, "connector.class": FILE_SOURCE, "file": str(log), "topic": topic}

    def append(start: int) -> None:
        with log.open("a") as file:
            file.writelines(f"{line}\n" for line in lines[start : start + 10])

    def copied() -> list[str]:
        return copy.read_text().splitlines() if copy.exists() else []

    sink = {"name": "out", "connector.class": FILE_SINK, "file": str(copy), "topics": "lines"}
    with chosen(tmp_path / "broker", {"group.initial.rebalance.delay.ms": "0"}) as broker:
        for topic in ("lines", "others"):
            make_topic(broker.bootstrap, topic, 1)
        append(0)
        with kafka_connect(tmp_path, broker.bootstrap, SETTINGS) as kafka:
            for config in (source("in", "lines"), sink, source("paused"), source("stopped")):
                put(kafka, config)
            wait_until(lambda: copied() == lines[:10], "the lines are copied")
            kafka("PUT", "/connectors/paused/pause")
            wait_until(lambda: kafka("PUT", "/connectors/stopped/stop")[0] == 204, "it is stopped")
            kafka.await_states("paused", "PAUSED", "PAUSED")
            with WorkerProcess(tmp_path, broker.bootstrap, SETTINGS) as too_early:
                assert too_early.process.wait(90) != 0
                assert "Kafka Connect is running in group team" in too_early.log.read_text()

        append(10)
        with WorkerProcess(tmp_path, broker.bootstrap, SETTINGS) as moldau:
            moldau.await_states("in", "RUNNING", "RUNNING")
            moldau.await_states("paused", "PAUSED", "PAUSED")
            moldau.await_states("stopped", "STOPPED")
            moldau.await_states("out", "RUNNING", "RUNNING")
            assert moldau("GET", "/connectors/out/topics")[1] == {"out": {"topics": ["lines"]}}
            wait_until(lambda: copied() == lines[:20], "the sink continues")

            moldau("PUT", "/connectors/out/stop")
            # Moldau's file source keeps its offsets under partitions of its own, which Kafka's does not read.
            moldau("PUT", "/connectors/in/stop")
            offset = {"partition": {"filename": str(log)}, "offset": {"position": log.stat().st_size}}
            assert moldau("PATCH", "/connectors/in/offsets", {"offsets": [offset]})[0] == 200
            moldau("DELETE", "/connectors/paused")
            moldau("POST", "/connectors", {"config": source("new"), "initial_state": "PAUSED"})
            moldau.await_states("new", "PAUSED", "PAUSED")
            moldau.stop()

        append(20)
        with kafka_connect(tmp_path, broker.bootstrap, SETTINGS) as kafka:
            assert sorted(kafka("GET", "/connectors")[1]) == ["in", "new", "out", "stopped"]
            kafka.await_states("in", "STOPPED")
            kafka("PUT", "/connectors/in/resume")
            kafka.await_states("in", "RUNNING", "RUNNING")
            wait_until(lambda: kafka.states("new")[:1] == ["PAUSED"], "it is paused")
            kafka("PUT", "/connectors/new/resume")  # only a running connector configures its tasks
            kafka.await_states("new", "RUNNING", "RUNNING")
            kafka.await_states("stopped", "STOPPED")
            kafka("PUT", "/connectors/out/resume")
            wait_until(lambda: copied() == lines, "the sink continues")
        assert committed_values(Connection.build(broker.bootstrap, ""), "lines") == [line.encode() for line in lines]
