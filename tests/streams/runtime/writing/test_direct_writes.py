"""Small transactions need one Produce request per broker, and keep the guarantees of librdkafka's."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from functools import partial
from itertools import count
from pathlib import Path
from random import Random
from typing import Any

import polars as pl
import pytest
from confluent_kafka import Consumer, KafkaException, TopicPartition
from confluent_kafka.admin import NewTopic

from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.client.errors import Unreachable
from moldau.client.model import LATEST
from moldau.client.net.broker_connection import BrokerConnection
from moldau.client.producer.direct_producer import DirectProducer
from moldau.core.protocol.batch import Record, RecordBatch
from moldau.core.protocol.messages.produce import ProduceRequest, ProduceResponse
from moldau.streams.columnar.binary import as_spans
from moldau.streams.errors import WriteFailed
from moldau.streams.execution.changelog_writer import ChangelogWriter
from moldau.streams.runtime.writing.direct_writes import RESUME_COMMITS_MIN, small_transaction_bytes
from moldau.streams.runtime.writing.rejected_records import RejectedRecords
from moldau.streams.runtime.writing.transaction_timeout import TransactionTimeout
from moldau.streams.runtime.writing.transactional_writer import TransactionalWriter
from tests.streams.brokers import small_broker
from tests.support import peer
from tests.support.brokers.cluster import Cluster
from tests.support.brokers.share_cluster import move_leader
from tests.support.scale import only_in_prove
from tests.support.wire.topic_admin import make_topic

NUMBERS = count()
PARTITIONS = 3


class Program:
    """A writer whose group, transactional id and output topic have the same name."""

    def __init__(self, connection: Connection, name: str) -> None:
        self.connection = connection
        self.name = name
        timeout = TransactionTimeout(connection.settings)
        self.writer = TransactionalWriter(name, connection, name, RejectedRecords(), timeout, is_repeatable=True)
        self.writer.open(name)
        with closing(Consumer({"group.id": name, "log_level": 0})) as consumer:
            self._group = consumer.consumer_group_metadata()

    def send(self, *values: bytes) -> None:
        for value in values:
            self.writer.write(self.name, b"key", value, partition=0)
        self.writer.send_offsets([TopicPartition(self.name, 0, 1)], self._group)

    def commit(self, *values: bytes) -> None:
        self.send(*values)
        self.writer.commit()
        self.writer.adopt_timeout()

    def records(self, partition: int) -> list[Record]:
        with closing(DirectProducer(self.connection, self.name, self.name)) as producer:
            producer.await_markers()
        records: list[Record] = []
        with BulkReader(self.connection) as reader:
            ends = reader.offsets([(self.name, partition)], LATEST)
            reader.seek(dict.fromkeys(ends, 0))
            while reader.forget_finished(ends):
                records += [record for part in reader.read(1.0) for record in part.records()]
        return records

    def values(self) -> list[bytes | None]:
        return [record.value for record in self.records(0)]

    def close(self) -> None:
        self.writer.close(clean=True)


def new_program(connection: Connection) -> closing[Program]:
    name = f"direct-{next(NUMBERS)}"
    make_topic(connection.bootstrap, name, PARTITIONS)
    return closing(Program(connection, name))


@pytest.fixture(scope="module", params=[pytest.param("moldau", marks=pytest.mark.slow), *only_in_prove("kafka")])
def connection(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Connection]:
    if request.param == "kafka" and (reason := peer.missing()):
        pytest.skip(reason)
    directory = tmp_path_factory.mktemp("direct")
    with peer.ApacheKafka(directory) if request.param == "kafka" else small_broker(directory) as broker:
        yield Connection.build(f"127.0.0.1:{broker.port}", "", overrides={"reconnect.backoff.ms": "20"})


@pytest.fixture
def program(connection: Connection) -> Iterator[Program]:
    with new_program(connection) as created:
        yield created


@pytest.fixture
def requests(monkeypatch: pytest.MonkeyPatch) -> list[ProduceRequest]:
    """Collect the Produce requests of our own codec."""
    sent: list[ProduceRequest] = []
    send = BrokerConnection.send

    def observed(link: BrokerConnection, request: Any, version: int | None = None) -> Any:
        if isinstance(request, ProduceRequest):
            sent.append(request)
        return send(link, request, version)

    monkeypatch.setattr(BrokerConnection, "send", observed)
    return sent


def test_one_request_stores_the_same_records_as_librdkafka(program: Program, requests: list[Any]) -> None:
    def run(target: Program) -> tuple[Any, ...]:
        offsets: dict[int, int] = {}
        for number in range(40):
            headers = [("text", "é"), ("null", None), ("bytes", b"")][: number % 4]
            value = b"value" * (number - 1) if number else None
            written = partial(offsets.__setitem__, number)
            target.writer.write(target.name, b"k" * number, value, 1000 + number * 7 % 11, -1, headers, written)
        target.writer.write(target.name, None, b"", 5, 2)
        target.commit()
        return offsets, [target.records(partition) for partition in range(PARTITIONS)]

    with new_program(program.connection.with_settings({"partitioner": "murmur2_random"})) as other:
        expected = run(other)
    assert not requests
    assert run(program) == expected
    assert len(requests) == 1


def test_a_large_transaction_suspends_direct_writes(program: Program, requests: list[Any]) -> None:
    large = [b"%d" % number for number in range(5000)]
    program.commit(b"first")
    program.commit(*large)
    for _ in range(RESUME_COMMITS_MIN):
        program.commit(b"small")
    assert len(requests) == 1
    program.commit(b"direct")
    program.writer.write(program.name, b"key", b"buffered", partition=0)
    assert program.writer.write_many(program.name, large, large, None, [0] * len(large)) == len(large)
    program.commit()
    assert len(requests) == 2
    expected = [b"first", *large, *[b"small"] * RESUME_COMMITS_MIN, b"direct", b"buffered", *large]
    assert program.values() == expected
    assert program.writer.counts == {program.name: len(expected)}


@pytest.mark.parametrize("event", ["none", "large output", "repeat", "missing topic", "no offsets", "lost response"])
def test_changelog_chunks_hold_each_record_once_and_in_order(connection, event, requests, monkeypatch):
    """The event happens in the second of three transactions."""
    dice = Random(event)
    expected = {1: [], 2: []}
    offsets = {1: [], 2: []}
    last_indexes = []

    def write_changes(writer, count, convert):
        for partition, pairs in expected.items():
            keys = [dice.randbytes(dice.choice([0, 5, 63, 64])) for _ in range(count)]
            values = [dice.choice([None, b"", dice.randbytes(57), dice.randbytes(64)]) for _ in range(count)]
            values[dice.randrange(count)] = bytes(dice.choice([8191, 8192, 30_000]))
            changelog = ChangelogWriter(program.name, partition, writer.write, writer.write_changes)
            changelog.write(convert(keys), convert(values), offsets[partition].append)
            pairs += zip(keys, values, strict=True)
        last_indexes.append(len(pairs) - 1)

    settings = {"batch.size": "20000", "compression.type": "none" if event == "none" else "lz4"}
    with new_program(connection.with_settings(settings)) as program:
        for happening in "none", event, "none":
            for size, convert in (2, list), (300, as_spans), (300, list), (1100, list):
                write_changes(program.writer, size, convert)
            if happening == "missing topic":
                program.writer.write(f"{program.name}-new", None, b"value")
            elif happening == "repeat":
                program.send()
                program.writer.repeat_transaction()
            elif happening == "lost response":
                lose_response(monkeypatch, requests, len(requests) + 3)
            if happening != "no offsets":
                program.send(*[b"output"] * (500 if happening == "large output" else 1))
            program.writer.commit()
        for partition, pairs in expected.items():
            records = program.records(partition)
            assert [(record.key, record.value) for record in records] == pairs
            committed = [offset for offset in offsets[partition] if any(offset == record.offset for record in records)]
            assert committed == [records[index].offset for index in last_indexes]
        assert len(program.values()) == {"large output": 502, "no offsets": 2}.get(event, 3)
    sent = [RecordBatch(data.records) for request in requests for data in request.topic_data[0].partition_data]
    assert all(batch.size <= 20_000 or batch.count == 1 for batch in sent)
    is_all_direct = sum(batch.count for batch in sent) >= 2 * len(expected[1])
    assert is_all_direct == (event != "no offsets")


@pytest.mark.parametrize(
    "event",
    ["none", "single record before", "single record after", "repeat", "missing topic", "no offsets", "lost response"],
)
def test_the_rows_of_a_table_are_stored_as_librdkafka_stores_them(connection, event, requests, monkeypatch):
    """The event happens in the second of three transactions."""

    def write_rows(program, dice, count, partition):
        keys = [dice.randbytes(dice.choice([0, 1, 63, 64])) for _ in range(count)]
        values = [dice.randbytes(dice.choice([0, 57, 64])) for _ in range(count)]
        times = [dice.choice([1, 63, 64, 8192, 1_700_000_000_000]) + dice.randrange(3) for _ in range(count)]
        rows = pl.DataFrame({"key": keys, "value": values, "time": times})
        if not (is_buffered := program.writer.write_rows(program.name, rows, partition)):
            for key, value, time in rows.iter_rows():
                program.writer.write(program.name, key, value, time, partition)
        return is_buffered

    def run(program):
        dice = Random(event)
        buffered = []
        for happening in "none", event, "none":
            if happening == "single record before":
                program.writer.write(program.name, b"key", b"before", 7, 2)
            buffered += [write_rows(program, dice, *batch) for batch in ((1100, -1), (70, 2), (1100, -1))]
            if happening == "single record after":
                program.writer.write(program.name, b"key", b"after", 7, 2)
            elif happening == "missing topic":
                program.writer.write(f"{program.name}-new", None, b"value")
            elif happening == "repeat":
                program.send()
                program.writer.repeat_transaction()
            elif happening == "lost response" and any(buffered):
                lose_response(monkeypatch, requests, len(requests) + 2)
            if happening != "no offsets":
                program.send()
            program.writer.commit()
        records = [[record[1:] for record in program.records(partition)] for partition in range(PARTITIONS)]
        return buffered, (records, program.writer.counts[program.name])

    with new_program(connection.with_settings({"partitioner": "murmur2_random"})) as other:
        buffered, expected = run(other)
    assert not any(buffered)
    with new_program(connection.with_settings({"batch.size": "20000"})) as program:
        buffered, stored = run(program)
    assert stored == expected
    assert all(buffered[:3])
    assert all(buffered) == (event in ("none", "lost response"))


@pytest.mark.parametrize("row", [(None, b"v", 1), (b"k", None, 1), (b"k", b"v", 0), (b"k", bytes(1 << 20), 1)])
def test_unusual_rows_of_a_table_are_left_to_librdkafka(program, row):
    rows = pl.DataFrame([(b"k", b"v", 1)] * 1100 + [row], ["key", "value", "time"], orient="row", infer_schema_length=1)
    assert not program.writer.write_rows(program.name, rows, -1)
    assert program.writer.write_rows(program.name, rows.head(1100), -1)


def test_a_repeat_does_not_share_a_changelog_between_both_clients(program: Program) -> None:
    """The broker would drop the second client's first batch as a duplicate."""
    changelog = ChangelogWriter(program.name, 1, program.writer.write, program.writer.write_changes)
    changelog.write([b"without offsets"], [b""], None)
    program.writer.commit()
    changelog.write([b"repeated"], [b""], None)
    program.send(*[b"output"] * 5000)
    program.writer.repeat_transaction()
    program.commit()
    changelog.write([b"later"], [b""], None)
    program.commit()
    assert [record.key for record in program.records(1)] == [b"without offsets", b"repeated", b"later"]


def test_a_transaction_without_offsets_is_committed(program: Program) -> None:
    program.commit(b"first")
    program.writer.write(program.name, None, b"second", partition=0)
    program.writer.commit()
    assert program.values() == [b"first", b"second"]


def test_a_missing_topic_is_created(program: Program) -> None:
    offsets: list[int] = []
    program.commit(b"first")
    program.writer.write(f"{program.name}-new", None, b"value", written=offsets.append)
    program.commit(b"second")
    assert (offsets, program.values()) == ([0], [b"first", b"second"])


def test_aborted_records_are_invisible(program: Program) -> None:
    program.send(b"repeated")
    program.writer.repeat_transaction()
    program.commit()
    program.send(b"aborted")
    program.close()
    assert program.values() == [b"repeated"]


@pytest.mark.parametrize("before", [[], [b"before"]])
def test_a_fenced_writer_adds_nothing_to_its_successor(program: Program, before: list[bytes]) -> None:
    for value in before:
        program.commit(value)
    with closing(Program(program.connection, program.name)) as successor:
        with pytest.raises((KafkaException, WriteFailed), match=r"(?i)fenced"):
            program.send(b"zombie")
        successor.commit(b"successor")
    assert program.values() == [*before, b"successor"]


def lose_response(monkeypatch: pytest.MonkeyPatch, requests: list[Any], number: int) -> None:
    receive = BrokerConnection.receive

    def lose(link: BrokerConnection, awaited: Any, response: Any, *memory: Any) -> Any:
        result = receive(link, awaited, response, *memory)
        if response is ProduceResponse and len(requests) == number:
            link.close()
            raise Unreachable("the connection broke")
        return result

    monkeypatch.setattr(BrokerConnection, "receive", lose)


def test_a_lost_response_causes_no_duplicate(
    program: Program, requests: list[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    lose_response(monkeypatch, requests, 2)
    for value in (b"1", b"2", b"3"):
        program.commit(value)
    assert (len(requests), program.values()) == (4, [b"1", b"2", b"3"])


def test_a_rejected_batch_fails_the_transaction(program: Program) -> None:
    program.writer.write(program.name, b"key", b"from the future", 1 << 60, 1)
    with pytest.raises(WriteFailed, match=f"{program.name}-1"):
        program.send(b"valid")


@pytest.mark.prove
def test_direct_writes_continue_while_leaders_and_coordinators_move(tmp_path: Path, requests: list[Any]) -> None:
    with Cluster(tmp_path, {"transaction.state.log.num.partitions": "1"}) as cluster:
        connection = Connection.build(cluster.bootstrap, "")
        admin = connection.admin()
        admin.create_topics([NewTopic("moving", PARTITIONS, 3)])["moving"].result()
        cluster.wait_in_sync("moving")
        with closing(Program(connection, "moving")) as program:
            program.commit(b"first")
            for node_id in cluster.running:
                for topic in ("moving", "__transaction_state"):
                    move_leader(cluster, topic, node_id)
                requests.clear()
                program.commit(b"moved")
                assert requests
            assert program.values() == [b"first", b"moved", b"moved", b"moved"]


@pytest.mark.parametrize(
    ("settings", "expected"),
    [({"session.timeout.ms": "6000"}, 5000), ({"message.max.bytes": "2000"}, 2000), ({"partitioner": "fnv1a"}, 0)],
)
def test_settings_limit_direct_writes(settings: dict[str, str], expected: int) -> None:
    assert small_transaction_bytes(settings, {"batch.size": 5000}) == expected
