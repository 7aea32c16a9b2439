"""The command line against real brokers: Moldau, and Apache Kafka, on which every client command must work as well."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import uuid
from pathlib import Path
from typing import Any

import confluent_kafka
import pytest

from tests.support.brokers.ports import free_port
from tests.support.brokers.process import BrokerProcess
from tests.support.cli.in_process import run_with_files
from tests.support.scale import only_in_prove
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import wait_until_served


@pytest.fixture(
    params=["broker", pytest.param("apache_kafka", marks=pytest.mark.external)], ids=["moldau", "apache-kafka"]
)
def cluster(request: pytest.FixtureRequest) -> BrokerProcess:
    running: BrokerProcess = request.getfixturevalue(request.param)
    return running


class Shell:
    """Runs `moldau` commands against one broker, in the test process."""

    def __init__(self, bootstrap: str) -> None:
        environment = {key: value for key, value in os.environ.items() if not key.startswith(("MOLDAU_", "KAFKA_"))}
        self.environment = {**environment, "MOLDAU_BOOTSTRAP": bootstrap}
        self.code = 0
        self.err = ""

    def __call__(self, *arguments: str, stdin: bytes = b"") -> bytes:
        """Its standard output. The exit code must be 0."""
        out = self.any(*arguments, stdin=stdin)
        assert self.code == 0, self.err
        return out

    def any(self, *arguments: str, stdin: bytes = b"") -> bytes:
        self.code, out, self.err = run_with_files(arguments, self.environment, stdin)
        return out

    def piped(self, *arguments: str) -> bytes:
        """Run the command as a process that writes to a pipe, and return its output. The exit code must be 0."""
        command = [sys.executable, "-m", "moldau", *arguments]
        done = subprocess.run(command, input=b"", capture_output=True, env=self.environment, timeout=60)
        assert done.returncode == 0, done.stderr.decode()
        return done.stdout

    def json(self, *arguments: str) -> Any:
        return json.loads(self(*arguments, "--output", "json"))


@pytest.fixture
def moldau(cluster: BrokerProcess) -> Shell:
    return Shell(cluster.bootstrap)


@pytest.fixture
def topic(moldau: Shell, cluster: BrokerProcess) -> str:
    name = f"cli-{uuid.uuid4().hex[:10]}"
    moldau("topic", "create", name, "-p", "3", "-X", "retention.ms=3600000")
    wait_until_served(cluster.bootstrap, name, 3)
    return name


def test_a_topic_is_created_listed_and_deleted(moldau: Shell, cluster: BrokerProcess) -> None:
    name = f"cli-{uuid.uuid4().hex[:10]}"
    (made,) = moldau.json("topic", "create", name, "-p", "2", "-X", "retention.ms=3600000")
    assert (made["name"], made["partitions"], made["replication_factor"]) == (name, 2, 1)
    assert name in moldau("topic", "list", "--output", "name").decode().split()
    wait_until_served(cluster.bootstrap, name, 2)
    described = moldau.json("topic", "describe", name)
    assert described["configs"]["retention.ms"] == "3600000"
    assert [(part["start"], part["end"]) for part in described["partitions"]] == [(0, 0), (0, 0)]
    moldau.any("topic", "create", name)
    assert (moldau.code, "already exists" in moldau.err) == (1, True)
    moldau("topic", "create", name, "--if-not-exists")
    moldau("topic", "delete", name, "--yes")

    def is_gone() -> bool:
        moldau.any("topic", "describe", name)
        return moldau.code == 3

    wait_until(is_gone, "the topic is gone")  # only ever waits on the oracle


def test_invalid_topics_are_rejected_without_a_traceback(moldau: Shell) -> None:
    moldau.any("topic", "create", "a/b")
    assert (moldau.code, moldau.err.startswith("error: ")) == (1, True)
    moldau.any("topic", "create", "fine", "-X", "no.such.config=1")
    assert (moldau.code, "no.such.config" in moldau.err) == (1, True)
    assert "Traceback" not in moldau.err


@pytest.mark.parametrize("codec", ["zstd", *only_in_prove("none", "gzip", "snappy", "lz4")])
def test_produced_lines_are_consumed_unchanged(codec: str, moldau: Shell, topic: str) -> None:
    lines = [b"line %d" % number for number in range(5000)]
    moldau("produce", topic, "-z", codec, "-p", "1", stdin=b"\n".join(lines))
    assert moldau.err == f"5000 records to {topic}\n"
    assert moldau("consume", topic, "-o", "start", "--exit", "-f", r"%v\n").splitlines() == lines
    assert moldau("consume", topic, "-o", "-2", "--exit", "-f", "%p %o %v,") == b"1 4998 line 4998,1 4999 line 4999,"
    assert moldau("consume", topic, "-o", "10", "-n", "1", "-p", "1") == b"line 10\n"


def test_keys_headers_and_nulls_survive_a_pipe_from_topic_to_topic(moldau: Shell, topic: str) -> None:
    moldau("produce", topic, "-K", ":", "-Z", "-H", "from=here", stdin=b"a:1\nb:\nc:\xff\n")
    copied = f"{topic}-copy"
    moldau("topic", "create", copied)
    moldau("produce", copied, "--input", "ndjson", stdin=moldau("consume", topic, "--exit", "--output", "ndjson"))
    shown = moldau("consume", copied, "--exit", "-f", r"%k %V %h %v\n").splitlines()
    assert sorted(shown) == [b"a 1 from=here 1", b"b -1 from=here ", b"c 1 from=here \xff"]


def test_consume_starts_at_a_given_time(moldau: Shell, topic: str) -> None:
    moldau("produce", topic, "-p", "0", stdin=b"one\n")
    (first,) = moldau.json("consume", topic, "--exit")
    moldau("produce", topic, "-p", "0", stdin=b"two\n")
    assert moldau("consume", topic, "-o", f"@{first['timestamp'] + 1}", "--exit") == b"two\n"
    assert moldau("consume", topic, "-o", "@2099-01-01", "--exit") == b""


def test_a_group_goes_on_where_it_stopped_and_shows_its_lag(moldau: Shell, topic: str) -> None:
    group = f"g-{topic}"
    moldau("produce", topic, stdin=b"".join(b"%d\n" % number for number in range(10)))
    first = moldau.piped("consume", topic, "-g", group, "-n", "4").splitlines()
    described = moldau.json("group", "describe", group)
    assert described["lag"] <= 6
    assert described["state"] in ("empty", "stable")
    rest = moldau("consume", topic, "-g", group, "--exit").splitlines()
    assert sorted(map(int, first + rest)) == list(range(10))
    assert moldau.json("group", "describe", group)["lag"] == 0
    assert group in moldau("group", "list", "--output", "name").decode().split()


def test_markers_of_transactions_are_no_records(moldau: Shell, cluster: BrokerProcess, topic: str) -> None:
    producer = confluent_kafka.Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": topic})
    producer.init_transactions()
    for number in range(6):
        producer.begin_transaction()
        producer.produce(topic, b"%d" % number, partition=0)
        producer.flush()
        if number % 3 == 2:
            producer.abort_transaction()
        else:
            producer.commit_transaction()
    assert moldau("consume", topic, "-o", "-3", "--exit", "-p", "0") == b"1\n3\n4\n"
    assert moldau("consume", topic, "-g", topic, "--exit").split() == [b"0", b"1", b"3", b"4"]
    (group,) = [each for each in moldau.json("group", "lag") if each["name"] == topic]
    assert group["lag"] == 0


def test_a_consumer_protocol_group_is_described_and_deleted(moldau: Shell, topic: str, cluster: BrokerProcess) -> None:
    group = f"g-{topic}"
    moldau("produce", topic, "-p", "0", stdin=b"1\n2\n3\n")
    settings = {"bootstrap.servers": cluster.bootstrap, "group.id": group, "group.protocol": "consumer"}
    consumer = confluent_kafka.Consumer({**settings, "auto.offset.reset": "earliest", "enable.auto.commit": False})
    consumer.subscribe([topic])
    try:
        wait_until(lambda: (message := consumer.poll(0.1)) is not None and message.error() is None, "a record comes")
        consumer.commit(asynchronous=False)
        described = moldau.json("group", "describe", group)
        (member,) = described["members"]
        everything = [f"{topic}-{partition}" for partition in range(3)]
        assert (described["type"], described["state"], described["lag"]) == ("consumer", "stable", 2)
        assert (member["protocol"], member["assignment"], member["target"]) == ("consumer", everything, everything)
        assert member["epoch"] == described["epoch"] == described["assignment_epoch"] > 0
        assert {"name": group, "state": "stable", "type": "consumer"} in moldau.json("group", "list")
        moldau.any("group", "reset", group, "--to", "earliest", "--yes")
        assert (moldau.code, "has 1 members" in moldau.err) == (1, True)
    finally:
        consumer.close()
    (step,) = moldau.json("group", "reset", group, "--to", "earliest", "--dry-run")
    assert (step["current"], step["new"], moldau.json("group", "describe", group)["lag"]) == (1, 0, 2)
    moldau("group", "reset", group, "--to", "earliest", "--yes")
    assert moldau.json("group", "describe", group)["lag"] == 3
    moldau("group", "delete", group, "--yes")
    moldau.any("group", "describe", group)
    assert moldau.code == 3


def test_a_missing_topic_or_group_exits_with_not_found(moldau: Shell) -> None:
    for arguments in (["topic", "describe", "nope"], ["consume", "nope", "--exit"], ["group", "describe", "nope"]):
        moldau.any(*arguments)
        assert (moldau.code, "Traceback" in moldau.err) == (3, False)


def test_an_unreachable_broker_exits_with_5() -> None:
    shell = Shell(f"127.0.0.1:{free_port()}")
    for arguments in (["topic", "list"], ["produce", "x"], ["consume", "x"], ["group", "list"]):
        shell.any(*arguments, stdin=b"x\n")
        assert (shell.code, "Connection refused" in shell.err) == (5, True)


def test_invalid_client_settings_are_usage_errors(moldau: Shell, tmp_path: Path) -> None:
    moldau.any("topic", "list", "-X", "no.such.setting=1")
    assert (moldau.code, "no.such.setting" in moldau.err) == (2, True)
    (tmp_path / "client.properties").write_text("ssl.truststore.location=/x.jks\n")
    moldau.any("topic", "list", "--command-config", str(tmp_path / "client.properties"))
    assert (moldau.code, "JKS" in moldau.err) == (2, True)
