"""kill -9 of the worker, the broker and the S3 server under load, and a frozen worker. DuckDB reads the result."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
import threading
from contextlib import ExitStack, suppress
from pathlib import Path

import duckdb
import pytest
from obstore.exceptions import BaseError

from moldau.client.config import Connection
from tests.support.apps.s3_server import S3Server
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.ports import free_port
from tests.support.brokers.process import clean_environment
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

pytestmark = [pytest.mark.prove, pytest.mark.timeout(900)]

CONFIG = {
    "connector.class": "io.confluent.connect.s3.S3SinkConnector",
    "topics": "logs",
    "format.class": "ParquetFormat",
    "partitioner.class": "TimeBasedPartitioner",
    "path.format": "'at'=HHmmss",
    "partition.duration.ms": "1000",
    "rotate.schedule.interval.ms": "1500",
    "flush.size": "700",
    "value.converter": "org.apache.kafka.connect.json.JsonConverter",
    "value.converter.schemas.enable": "false",
    "consumer.override.session.timeout.ms": "6000",
    "consumer.override.heartbeat.interval.ms": "1000",
}


class Load(threading.Thread):
    def __init__(self, bootstrap: str) -> None:
        super().__init__(daemon=True)
        self.producer = Connection.build(bootstrap, "").producer({"enable.idempotence": True})
        self.sent = 0
        self.ended = threading.Event()

    def run(self) -> None:
        while not self.ended.wait(0.05):
            for number in range(self.sent, self.sent + 100):
                value = {"id": number, "status": 200 if number % 50 else "aborted", f"field{number % 3}": number}
                self.producer.produce("logs", json.dumps(value).encode(), partition=number % 3)
            self.sent += 100
            self.producer.poll(0)


def test_each_record_is_stored_once(tmp_path: Path) -> None:
    with ExitStack() as stack:
        server = stack.enter_context(S3Server(tmp_path / "s3"))
        broker = stack.enter_context(MoldauBroker(tmp_path / "broker"))
        make_topic(broker.bootstrap, "logs", 3)
        connector = tmp_path / "lake.json"
        log = tmp_path / "worker.log"
        connector.write_text(json.dumps({"name": "lake", "config": {**CONFIG, **server.settings}}))

        def worker(*flags: str) -> subprocess.Popen[bytes]:
            port = free_port()
            properties = tmp_path / f"worker-{port}.properties"
            properties.write_text(f"listeners=http://127.0.0.1:{port}\nmoldau.connectors.file=none\n")
            command = [sys.executable, "-m", "moldau", "connect", "run", str(properties), str(connector)]
            command += ["-b", broker.bootstrap, *flags]
            with log.open("ab") as output:
                process = subprocess.Popen(command, cwd=tmp_path, env=clean_environment(), stderr=output)
            stack.callback(process.wait)
            stack.callback(process.kill)
            return process

        def count() -> int:
            with suppress(BaseError):
                return sum(map(len, server.client.list("topics")))
            return 0

        def progress() -> None:
            before = count()
            wait_until(lambda: count() >= before + 8, timeout_s=180)

        load = Load(broker.bootstrap)
        load.start()
        stack.callback(load.ended.set)
        running = worker()
        for _ in range(2):
            progress()
            running.kill()
            running = worker()
        progress()
        server.kill()
        wait_until(lambda: "s3://lake" in log.read_text(), timeout_s=180)
        server.start()
        progress()
        broker.kill()
        broker.start()
        progress()
        running.send_signal(signal.SIGSTOP)
        successor = worker()
        progress()
        progress()
        running.send_signal(signal.SIGCONT)
        progress()
        load.ended.set()
        load.join()
        assert load.producer.flush(120) == 0
        running.kill()
        successor.kill()
        assert worker("--once").wait(300) == 0, log.read_text()
        server.download("topics", tmp_path)
        assert sorted(each.name for each in server.download("_moldau", tmp_path)) == [*["commit"] * 3, "types"]
    # If the first file has only numbers in `status`, a later text goes to `moldau_unfit`.
    query = """
        SELECT count(*), count(DISTINCT id), count(*) FILTER (stored::TEXT LIKE '%aborted%'),
            count(*) FILTER (coalesce(field0, field1, field2) = id)
        FROM read_parquet(?, union_by_name = true) AS stored
    """
    found = duckdb.connect().execute(query, [f"{tmp_path}/topics/logs/*/*.parquet"]).fetchone()
    assert found == (load.sent, load.sent, load.sent // 50, load.sent)
