"""A worker process with a capture connector and a SQL sink, and a user who does what their errors say."""

from __future__ import annotations

import json
import re
import subprocess
import sys
import urllib.error
import urllib.request
from pathlib import Path
from random import Random
from typing import Any

from confluent_kafka.admin import AdminClient, NewPartitions

from tests.connect.cdc.generated.databases import Database
from tests.connect.cdc.generated.statements import TABLES
from tests.support.brokers.ports import free_port
from tests.support.registry.confluent_serdes import CONVERTERS
from tests.support.waiting import wait_until

_WORKER = "offset.storage.partitions=1\nmoldau.restart.delay.ms=100\nmoldau.restart.delay.max.ms=500\n"
_DROP_SLOT = re.compile(r"SELECT pg_drop_replication_slot\('\w+'\)")


def capture_settings(source: Database, chance: Random) -> dict[str, str]:
    settings = {
        "database.hostname": "127.0.0.1",
        "database.port": str(source.server.port),
        "topic.prefix": "db",
        "table.include.list": ",".join(f"{source.schema}.{table}" for table in TABLES),
        "incremental.snapshot.chunk.size": chance.choice(["7", "1024"]),
        "snapshot.mode": chance.choice(["initial", "when_needed"]),
        "topic.creation.default.partitions": chance.choice(["1", "3"]),
        "topic.creation.default.replication.factor": "1",
        **chance.choice([{}, {"skipped.operations": "none"}]),
    }
    if not source.is_postgresql:
        return settings | {"connector.class": "MySqlConnector", "database.user": "root"}
    return settings | {
        "connector.class": "PostgresConnector",
        "database.user": "postgres",
        "database.dbname": "postgres",
        "publication.autocreate.mode": chance.choice(["all_tables", "filtered"]),
        "publish.via.partition.root": "true",
        "table.poll.interval.ms": chance.choice(["50", "500"]),
    }


def sink_settings(source: Database, target: Database, chance: Random) -> dict[str, str]:
    confluent = {"connector.class": "JdbcSink", "pk.mode": "record_key", "auto.create": "true", "auto.evolve": "true"}
    debezium = {"connector.class": "DebeziumJdbcSink", "primary.key.mode": "record_key", "schema.evolution": "basic"}
    return {
        **chance.choice([confluent, debezium]),
        "connection.url": target.url,
        "topics": ",".join(f"db.{source.schema}.{table}" for table in TABLES),
        "table.name.format": "${source.table}",
        "insert.mode": "upsert",
        "delete.enabled": "true",
        "truncate.enabled": "true",
        "tasks.max": chance.choice(["1", "2"]),
        "consumer.override.session.timeout.ms": "6000",
        "consumer.override.heartbeat.interval.ms": "500",
    }


def converter_settings(registry: str, chance: Random) -> dict[str, str]:
    """The worker's default, or one converter with its own defaults."""
    converter = chance.choice([None, "JsonConverter", *CONVERTERS.values()])
    settings = {}
    for side in ("key", "value") if converter else ():
        settings[f"{side}.converter"] = converter
        if converter != "JsonConverter":
            settings[f"{side}.converter.schema.registry.url"] = registry
    return settings


class Pipeline:
    """`settings` has those of the connectors, such as `capture` and `sink`. `worker` extends the worker's file."""

    def __init__(self, directory: Path, bootstrap: str, settings: dict[str, dict[str, str]], worker: str = "") -> None:
        self.settings = settings
        self.log = directory / "worker.log"
        self._directory = directory
        self._bootstrap = bootstrap
        self._url = f"http://127.0.0.1:{free_port()}"
        self._command = [
            sys.executable,
            "-m",
            "moldau",
            "connect",
            "run",
            "-b",
            bootstrap,
            str(directory / "w.properties"),
        ]
        (directory / "w.properties").write_text(f"listeners={self._url}\n{_WORKER}{worker}")
        self._process: subprocess.Popen[bytes] | None = None

    def _run(self, *arguments: str) -> subprocess.Popen[bytes]:
        with self.log.open("ab") as log:
            return subprocess.Popen([*self._command, *arguments], stdout=log, stderr=log)

    def _file(self, name: str) -> str:
        path = self._directory / f"{name}.json"
        path.write_text(json.dumps({"name": name, "config": self.settings[name]}))
        return str(path)

    def start(self) -> None:
        self._process = self._run(*map(self._file, self.settings))
        wait_until(self._answers, "the worker answers", timeout_s=120)

    def _answers(self) -> bool:
        assert self._process.poll() is None, self.log.read_text()
        try:
            return len(self.request("GET", "")) == len(self.settings)
        except urllib.error.URLError:
            return False

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def finish(self) -> None:
        """Stop the worker, and then let each connector process whatever is left."""
        self._process.terminate()
        self._process.wait(120)
        for name in self.settings:
            self._process = self._run("--once", self._file(name))
            assert self._process.wait(120) == 0, self.log.read_text()[-3000:]

    def request(self, method: str, path: str, body: object = None) -> Any:
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(
            f"{self._url}/connectors{path}", data, {"Content-Type": "application/json"}, method=method
        )
        with urllib.request.urlopen(request, timeout=120) as response:
            return json.loads(response.read() or "null")

    def command(self, *arguments: str) -> None:
        """Run `moldau connector` with these arguments. It must succeed."""
        command = [sys.executable, "-m", "moldau", "connector", *arguments, "--connect", self._url]
        done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
        assert done.returncode == 0, done.stdout + done.stderr

    def add_partition(self, topic: str) -> None:
        admin = AdminClient({"bootstrap.servers": self._bootstrap})
        count = len(admin.list_topics(topic, timeout=60).topics[topic].partitions)
        admin.create_partitions([NewPartitions(topic, count + 1)])[topic].result(60)

    def failures(self, name: str) -> list[str]:
        tasks = self.request("GET", f"/{name}/status")["tasks"]
        return [task["trace"] for task in tasks if task["state"] == "FAILED"]

    def follow_advice(self, source: Database, chance: Random) -> str | None:
        """Do what a failed task asks for, and return its message. Other failures must pass by themselves."""
        for message in self.failures("capture"):
            if "when_needed" in message:
                self._start_capture_anew(message, source, chance)
                return message
        return None

    def _start_capture_anew(self, message: str, source: Database, chance: Random) -> None:
        self.request("PUT", "/capture/stop")
        if chance.random() < 0.5:
            self.settings["capture"]["snapshot.mode"] = "when_needed"
            self.request("PUT", "/capture/config", self.settings["capture"])
        else:
            for statement in _DROP_SLOT.findall(message):
                source.run(statement)
            self.request("DELETE", "/capture/offsets")
        self.request("PUT", "/capture/resume")
