"""`moldau quickstart` as a command: what it follows, what it sums up, how it exits. All tests share one broker."""

from __future__ import annotations

import json
import os
import signal
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition

from moldau.cli.common import ack_monitor
from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.cli.quickstart import broker_process, pipeline, quickstart
from moldau.cli.quickstart.line_counter import LineCounter
from moldau.cli.quickstart.line_source import QuickstartSource
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.diagnostics import connectivity
from moldau.client.errors import LogDirUnwritable
from moldau.connect.files.positions import HEADER
from tests.support.brokers.in_process import InProcessBroker

pytestmark = pytest.mark.slow


class FakeBroker:
    """A broker that is always there."""

    def __init__(self, data_dir: Path, address: str) -> None:
        self.address = address
        self.port = 1
        self.stopped = False
        self.log_path = data_dir / broker_process.LOG_NAME
        self.log_path.write_text("2026-11-24 14:49:08,000 INFO broker: hello\n")

    def check(self) -> None:
        pass

    def close(self) -> None:
        self.stopped = True


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with InProcessBroker(tmp_path_factory.mktemp("broker")) as broker:
        yield f"127.0.0.1:{broker.port}"


@pytest.fixture
def brokers(monkeypatch: pytest.MonkeyPatch, tmp_path: Path, address: str) -> Iterator[list[FakeBroker]]:
    """The brokers that the command has started. All stand for the same one, whose topic is deleted after each test."""
    made: list[FakeBroker] = []

    def start(data_dir: Path) -> FakeBroker:
        made.append(FakeBroker(data_dir, address))
        return made[-1]

    monkeypatch.setattr(broker_process, "QuickstartBroker", start)
    monkeypatch.setattr(quickstart, "DEFAULT_FOLDER", str(tmp_path / "var-log"))
    yield made
    delete_topic(address, "logs")


def delete_topic(address: str, topic: str) -> None:
    cluster = Admin(Connection.build(address, address))
    if cluster.has_topic(topic):
        cluster.delete_topic(topic)


def once(capsys: pytest.CaptureFixture[str], *arguments: str) -> dict[str, Any]:
    assert run(["quickstart", "--once", "--output", "json", *arguments]) == Exit.OK
    summary: dict[str, Any] = json.loads(capsys.readouterr().out)
    return summary


def test_only_the_given_paths_are_read(
    brokers: list[FakeBroker], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    log = tmp_path / "a.log"
    folder = tmp_path / "folder"
    folder.mkdir()
    log.write_text("ERROR one\ntwo\n")
    (folder / "b.log").write_text("three\n")
    (folder / "c.gz").write_text("x")
    summary = once(capsys, "--data-dir", str(tmp_path / "data"), str(log), str(folder))
    assert (summary["topic"], summary["lines_read"], summary["lines_counted"]) == ("logs", 3, 3)
    assert summary["sources"] == {
        str(log): {"read": 2, "counted": 2, "severities": {"error": 1, "plain": 1}},
        str(folder / "b.log"): {"read": 1, "counted": 1, "severities": {"plain": 1}},
    }
    assert summary["left_out"] == {str(folder / "c.gz"): "compressed"}
    assert summary["bootstrap"] == brokers[0].address
    assert brokers[0].stopped


def test_records_keep_their_bytes_and_carry_their_position(
    brokers: list[FakeBroker], address: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    odd = tmp_path / "a,b {c,d} ${env:HOME} *.log"
    windows = tmp_path / "windows.log"
    odd.write_bytes(b"caf\xe9\r\ntwo\n")
    windows.write_bytes("\ufeffcaf\u00e9\r\n\u0a00\u0100\n".encode("utf-16-le"))
    once(capsys, "--data-dir", str(tmp_path / "data"), str(odd), str(windows))
    consumer = Consumer({"bootstrap.servers": address, "group.id": "reader"})
    consumer.assign([TopicPartition("logs", partition, 0) for partition in range(pipeline.PARTITIONS)])
    records: Any = consumer.consume(4, 60)
    found = {(each.key(), each.value(), dict(each.headers())[HEADER].partition(b" ")[2]) for each in records}
    consumer.close()
    assert found == {
        (bytes(odd), b"caf\xe9", b"0 6"),
        (bytes(odd), b"two", b"6 10"),
        (bytes(windows), "caf\u00e9".encode(), b"0 14"),
        (bytes(windows), "\u0a00\u0100".encode(), b"14 20"),
    }


def test_the_topic_is_enough_to_resume(
    brokers: list[FakeBroker], address: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    log = tmp_path / "a.log"
    log.write_text("one\ntwo\n")
    arguments = ("--data-dir", str(tmp_path / "data"), str(log))
    once(capsys, *arguments)
    producer = Producer({"bootstrap.servers": address})
    producer.produce("logs", b"another program's record", bytes(log))
    producer.flush()
    del producer
    (tmp_path / "data" / pipeline.STATE_NAME).write_text("{")
    delete_topic(address, pipeline.OFFSETS_TOPIC)
    with log.open("a") as file:
        file.write("three\n")
    summary = once(capsys, *arguments)
    assert (summary["lines_read"], summary["lines_counted"], summary["caught_up"]) == (1, 1, 2)
    delete_topic(address, "logs")
    assert once(capsys, *arguments)["lines_read"] == 3


def test_a_full_disk_is_reported_instead_of_waiting(
    brokers: list[FakeBroker], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    log = tmp_path / "a.log"
    log.write_text("one\n")
    diagnosed = threading.Event()

    def find_lasting_cause(_connection: Connection) -> LogDirUnwritable:
        diagnosed.set()
        return LogDirUnwritable("the disk is full")

    monkeypatch.setattr(QuickstartSource, "committed", lambda _self, _positions: diagnosed.wait(60))
    monkeypatch.setattr(connectivity, "find_lasting_cause", find_lasting_cause)
    monkeypatch.setattr(ack_monitor, "_LOOK_S", -1.0)
    assert run(["quickstart", "--once", "--data-dir", str(tmp_path / "data"), str(log)]) != Exit.OK
    assert "the disk is full" in capsys.readouterr().err


@pytest.mark.parametrize(("part", "method"), [(LineCounter, "_count"), (QuickstartSource, "poll")])
def test_a_failure_of_a_member_or_the_source_ends_it(
    brokers: list[FakeBroker],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    part: type,
    method: str,
) -> None:
    def fail(*_: object) -> None:
        raise KafkaException(KafkaError(KafkaError.TOPIC_AUTHORIZATION_FAILED, "denied by the test"))

    log = tmp_path / "a.log"
    log.write_text("one\n")
    monkeypatch.setattr(part, method, fail)
    assert run(["quickstart", "--once", "--data-dir", str(tmp_path / "data"), str(log)]) != Exit.OK
    assert "denied by the test" in capsys.readouterr().err


def test_by_default_the_system_logs_and_the_broker_log_are_read(
    brokers: list[FakeBroker], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "var-log").mkdir()
    (tmp_path / "var-log" / "syslog").write_text("x\n")
    summary = once(capsys, "--data-dir", str(tmp_path / "data"))
    assert set(summary["sources"]) == {
        str(tmp_path / "var-log" / "syslog"),
        str(tmp_path / "data" / broker_process.LOG_NAME),
    }


def test_the_summary_shows_counts_and_next_steps(
    brokers: list[FakeBroker], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    log = tmp_path / "a.log"
    log.write_text("ERROR one\ntwo\n")
    assert run(["quickstart", "--data-dir", str(tmp_path / "data"), str(log)]) == Exit.OK
    shown = capsys.readouterr()
    assert "2 lines read, 2 counted" in shown.out
    assert "ERROR  PLAIN" in shown.out
    assert f"Port 9092 is taken: the broker is at {brokers[0].address}." in shown.err
    assert f"moldau serve --data-dir {tmp_path / 'data'}" in shown.err


def test_the_sum_fits_the_terminal(
    brokers: list[FakeBroker], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    folder = tmp_path / "a-folder-with-quite-a-long-name" / "and-one-below-it"
    folder.mkdir(parents=True)
    (folder / "application.log").write_text("".join(f"{each} x\n" for each in ("CRITICAL", "ERROR", "WARN", "INFO")))
    arguments = ["quickstart", "--once", "--data-dir", str(tmp_path / "data"), str(folder)]
    monkeypatch.setattr(quickstart, "_width", lambda: 80)
    assert run(arguments) == Exit.OK
    head, row, *_ = capsys.readouterr().out.splitlines()
    assert head.startswith("SOURCE ")
    assert row.startswith("…")
    assert "/application.log  " in row
    assert max(len(head), len(row)) == 80


def test_another_kafka_needs_no_broker_of_ours(
    brokers: list[FakeBroker], address: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    log = tmp_path / "a.log"
    log.write_text("one\n")
    assert once(capsys, "-b", address, "--data-dir", str(tmp_path / "data"), str(log))["bootstrap"] == address
    assert brokers == []


def test_lines_that_are_not_counted_fail_it(
    brokers: list[FakeBroker], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = tmp_path / "a.log"
    log.write_text("one\n")
    monkeypatch.setattr(pipeline, "_STALLED_S", 0.0)
    monkeypatch.setattr(LineCounter, "start", lambda _self: None)
    assert run(["quickstart", "--once", "--data-dir", str(tmp_path / "data"), str(log)]) == Exit.CHECK_FAILED
    assert brokers[0].stopped


def test_a_path_that_is_not_there_is_wrong_usage(brokers: list[FakeBroker], capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["quickstart", "/no/such/file"]) == Exit.USAGE
    assert "/no/such/file" in capsys.readouterr().err
    assert brokers == []


def test_a_data_directory_with_a_comma_is_rejected_before_it_is_created(
    brokers: list[FakeBroker], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["quickstart", "--once", "--data-dir", str(tmp_path / "x,y")]) == Exit.USAGE
    assert "x,y has a comma" in capsys.readouterr().err
    assert (brokers, list(tmp_path.glob("x*"))) == ([], [])


def test_a_data_directory_that_cannot_be_created_is_named(
    brokers: list[FakeBroker], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "file").touch()
    assert run(["quickstart", "--data-dir", str(tmp_path / "file" / "data")]) == Exit.ERROR
    error = capsys.readouterr().err
    assert f"cannot write to {tmp_path}/file/data: Not a directory" in error
    assert "--data-dir" in error
    assert brokers == []


def test_ctrl_c_while_it_starts_waits_until_it_has_started(
    brokers: list[FakeBroker], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = tmp_path / "a.log"
    started = []
    log.write_text("one\n")

    def start(self: LineCounter) -> None:
        os.kill(os.getpid(), signal.SIGINT)
        started.append(self)

    monkeypatch.setattr(LineCounter, "start", start)
    assert run(["quickstart", "--once", "--data-dir", str(tmp_path / "data"), str(log)]) == Exit.INTERRUPTED
    assert started
    assert brokers[0].stopped
    assert (tmp_path / "data" / pipeline.STATE_NAME).exists()


def test_sigterm_stops_the_broker_and_saves_the_state(
    brokers: list[FakeBroker], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = tmp_path / "a.log"
    log.write_text("one\n")

    def interrupt(_self: pipeline.LogPipeline) -> None:
        os.kill(os.getpid(), signal.SIGTERM)

    monkeypatch.setattr(pipeline.LogPipeline, "serve", interrupt)
    before = signal.getsignal(signal.SIGTERM)
    assert run(["quickstart", "--once", "--data-dir", str(tmp_path / "data"), str(log)]) == Exit.INTERRUPTED
    assert brokers[0].stopped
    assert (tmp_path / "data" / pipeline.STATE_NAME).exists()
    assert signal.getsignal(signal.SIGTERM) is before
