"""`moldau bench` as a command, with clients in memory. On brokers: tests/interop/commands/test_cli.py."""

from __future__ import annotations

import json

import pytest
from confluent_kafka import KafkaError

from moldau.cli.common.errors import Exit
from moldau.cli.diagnostics import bench
from moldau.cli.main import run
from moldau.client.config import Connection
from tests.support.cli.fake_cluster import FakeCluster, a_topic


class FakeRecord:
    def latency(self) -> float:
        return 0.002


class FakeProducer:
    """Takes records, its buffer being full now and then; every tenth fails if `failing`."""

    failing = False

    def __init__(self) -> None:
        self.number = 0
        self.full = False

    def produce(self, _topic: str, _value: bytes, on_delivery: object) -> None:
        self.number += 1
        if self.number % 7 == 0 and not self.full:
            self.full = True
            self.number -= 1
            raise BufferError
        self.full = False
        assert callable(on_delivery)
        on_delivery("no" if self.failing and self.number % 10 == 0 else None, FakeRecord())

    def poll(self, _timeout: float) -> None: ...

    def flush(self, _timeout: float) -> int:
        return 0

    def purge(self) -> None: ...

    def __len__(self) -> int:
        return 0


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> FakeCluster:
    made = FakeCluster()
    monkeypatch.setattr(bench, "Admin", made)
    monkeypatch.setattr(Connection, "producer", lambda *_: FakeProducer())
    return made


def test_produce_creates_and_deletes_its_own_topic(cluster: FakeCluster, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["bench", "produce", "-n", "2500", "-s", "10", "--output", "json"]) == Exit.OK
    shown = json.loads(capsys.readouterr().out)
    assert (shown["records"], shown["failed"], shown["max_ms"]) == (2500, 0, 2.0)
    (made, gone) = cluster.orders
    assert (made[0], gone[0], made[1]) == ("create", "delete", gone[1])


def test_records_that_fail_fail_the_command(
    cluster: FakeCluster, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(FakeProducer, "failing", True)
    assert run(["bench", "produce", "mine", "-n", "100"]) == Exit.CHECK_FAILED
    printed = capsys.readouterr()
    assert "10 records failed" in printed.err
    assert "records: 90" in printed.out
    assert cluster.orders == []


class Told:
    """A record, or the word that a partition has no more."""

    def __init__(self, partition: int, code: int | None = None) -> None:
        self._partition = partition
        self._error = None if code is None else KafkaError(code)

    def error(self) -> KafkaError | None:
        return self._error

    def partition(self) -> int:
        return self._partition

    def key(self) -> None: ...

    def value(self) -> bytes:
        return b"value"


class FakeConsumer:
    """Reads two partitions to their ends; nobody is to ask for more."""

    def __init__(self) -> None:
        end = KafkaError._PARTITION_EOF
        forbidden = KafkaError.GROUP_AUTHORIZATION_FAILED  # of the group that librdkafka wants, and bench does not use
        self.told = iter([[Told(-1, forbidden), Told(0), Told(1, end)], [], [Told(0), Told(0, end)]])

    def assign(self, _partitions: object) -> None: ...

    def close(self) -> None: ...

    def consume(self, _count: int, _timeout: float) -> list[Told]:
        return next(self.told)


def test_consume_ends_where_offsets_have_no_record(
    cluster: FakeCluster, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Connection, "consumer", lambda *_: FakeConsumer())
    cluster.held["mine"] = a_topic("mine")
    cluster.ends = {("mine", 0): 4, ("mine", 1): 1}
    assert run(["bench", "consume", "mine", "--output", "json"]) == Exit.OK
    shown = json.loads(capsys.readouterr().out)
    assert (shown["records"], shown["failed"]) == (2, 0)


@pytest.mark.parametrize("arguments", [["produce", "-r", "nan"], ["produce", "-s", "9" * 20], ["latency", "-r", "inf"]])
def test_infinite_nan_and_huge_numbers_are_a_usage_error(
    arguments: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["bench", *arguments]) == Exit.USAGE
    assert "Invalid value for" in capsys.readouterr().err
