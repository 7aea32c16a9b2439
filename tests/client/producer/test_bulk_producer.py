"""Transactions in bulk: what is committed can be read, once and in order; all else is aborted."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import replace
from itertools import count
from random import Random
from unittest.mock import Mock

import pytest
from confluent_kafka.admin import AdminClient, NewPartitions

from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.client.errors import Unreachable
from moldau.client.model import LATEST
from moldau.client.producer import bulk_producer, open_batch
from moldau.client.producer.bulk_producer import RECORD_BYTES, BulkProducer, supports_settings
from moldau.client.producer.same_key_encoder import RECORDS_MAX
from moldau.connect import SourceRecord
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.protocol.partitioner import partition_of
from tests.support.wire.topic_admin import make_topic

NUMBERS = count()


@pytest.fixture
def topic(shared_connection: Connection) -> str:
    name = f"bulk-{next(NUMBERS)}"
    make_topic(shared_connection.bootstrap, name, 3)
    return name


@pytest.fixture
def producer(shared_connection: Connection, topic: str) -> Iterator[BulkProducer]:
    with closing(BulkProducer(shared_connection, topic, 60_000)) as made:
        made.open()
        yield made


def read(connection: Connection, topic: str) -> dict[int, list[tuple[bytes | None, bytes | None]]]:
    """Key and value of every committed record, by partition."""
    with BulkReader(connection) as reader:
        places = [(topic, partition) for partition in range(reader.partitions(topic))]
        ends = reader.offsets(places, LATEST)
        reader.seek(dict.fromkeys(places, 0))
        found: dict[int, list[tuple[bytes | None, bytes | None]]] = {partition: [] for _, partition in places}
        while reader.forget_finished(ends):
            for part in reader.read(1.0):
                found[part.partition] += [(record.key, record.value) for record in part.records()]
        return found


def test_a_further_topic_does_not_repeat_the_lookup_of_the_others(
    shared_connection: Connection, topic: str, producer: BulkProducer, monkeypatch: pytest.MonkeyPatch
) -> None:
    further = f"{topic}-further"
    make_topic(shared_connection.bootstrap, further)
    ask = Mock(wraps=producer._leaders._ask_any)
    monkeypatch.setattr(producer._leaders, "_ask_any", ask)
    assert [producer._partition_count(name) for name in (topic, further, topic)] == [3, 1, 3]
    assert [asked.name for call in ask.call_args_list for asked in call.args[0].topics] == [topic, further]


def test_committed_records_are_stored_once_and_in_order(
    shared_connection: Connection, topic: str, producer: BulkProducer
) -> None:
    expected: dict[int, list[tuple[bytes | None, bytes | None]]] = {0: [], 1: [], 2: []}
    for number in range(12):
        key = b"key %d" % (number % 5)
        values = [b"%d %d" % (number, line) for line in range(7000 if number == 3 else 300)]
        producer.append(topic, key, values)
        expected[partition_of(key, 3)] += [(key, value) for value in values]
        if number % 4 == 3:
            producer.delete(topic, key)
            expected[partition_of(key, 3)].append((key, None))
            producer.commit()
    producer.commit()  # nothing
    assert read(shared_connection, topic) == expected


@pytest.mark.slow
def test_large_and_many_records_are_cut_into_batches(
    shared_connection: Connection, topic: str, producer: BulkProducer
) -> None:
    values = [b"%d" % number for number in range(2 * RECORDS_MAX + 5)] + [
        bytes([number]) * 300_000 for number in range(20)
    ]
    producer.append(topic, b"k", values)
    producer.commit()
    assert read(shared_connection, topic)[partition_of(b"k", 3)] == [(b"k", value) for value in values]


def test_uncommitted_records_are_aborted(shared_connection: Connection, topic: str) -> None:
    for lost in (b"closed", b"left open"):
        one = BulkProducer(shared_connection, topic, 60_000)
        one.open()
        one.append(topic, b"k", [lost] * RECORDS_MAX)  # so many that some are sent
        if lost == b"closed":
            one.close()
    with closing(BulkProducer(shared_connection, topic, 60_000)) as other:
        other.open()
        other.append(topic, b"k", [b"kept"])
        other.commit()
        with pytest.raises(KafkaError) as fenced:
            one.commit()
        assert fenced.value.code in (ErrorCode.INVALID_PRODUCER_EPOCH, ErrorCode.PRODUCER_FENCED)
        with suppress(KafkaError):
            one.close()
    assert read(shared_connection, topic)[partition_of(b"k", 3)] == [(b"k", b"kept")]


@pytest.mark.parametrize("connected", [True, False])
def test_no_request_is_in_flight_when_a_transaction_aborts(
    shared_connection: Connection, topic: str, monkeypatch: pytest.MonkeyPatch, connected: bool
) -> None:
    """What came after the marker would be in a transaction that nobody ends, or that the next commit makes count."""
    under_way: list[int] = []
    end = BulkProducer._end

    def ends(self: BulkProducer, *, committed: bool) -> None:
        under_way.append(sum(map(len, self._sent.values())))
        end(self, committed=committed)

    monkeypatch.setattr(BulkProducer, "_end", ends)
    producer = BulkProducer(shared_connection, topic, 60_000)
    producer.open()
    producer.append(topic, b"k", [b"lost"] * 2 * RECORDS_MAX)
    (address,) = producer._sent
    if not connected:
        producer._leaders.link(address).close()
    with suppress(Unreachable):
        producer.close()
    assert under_way == ([0] if connected else [])


def test_names_of_codecs_may_be_in_capitals(shared_connection: Connection, topic: str) -> None:
    settings = {**shared_connection.settings, "compression.type": "ZSTD"}
    with closing(BulkProducer(replace(shared_connection, settings=settings), topic, 60_000)) as producer:
        producer.open()
        producer.append(topic, b"k", [b"v"])
        producer.commit()
    assert read(shared_connection, topic)[partition_of(b"k", 3)] == [(b"k", b"v")]


def test_new_partitions_are_used_after_an_idle_period(
    shared_connection: Connection, topic: str, producer: BulkProducer, monkeypatch: pytest.MonkeyPatch
) -> None:
    producer.append(topic, b"k", [b"first"])
    producer.commit()
    admin = AdminClient({"bootstrap.servers": shared_connection.bootstrap})
    admin.create_partitions([NewPartitions(topic, 7)])[topic].result(30)
    monkeypatch.setattr(bulk_producer, "_IDLE_S", 0.0)
    monkeypatch.setattr(bulk_producer, "_METADATA_MAX_AGE_S", 1e12)  # the machine runs for less than that
    producer.append(topic, b"k", [b"second"])
    producer.commit()
    found = read(shared_connection, topic)
    assert partition_of(b"k", 3) != partition_of(b"k", 7)
    assert (b"k", b"first") in found[partition_of(b"k", 3)]
    assert (b"k", b"second") in found[partition_of(b"k", 7)]


def test_a_record_that_is_too_large_is_refused(topic: str, producer: BulkProducer) -> None:
    with pytest.raises(KafkaError, match="a record of more than"):
        producer.append(topic, b"k", [b"x", b"x" * (RECORD_BYTES + 1)])


@pytest.mark.parametrize(
    ("settings", "served"),
    [
        ({"bootstrap.servers": "a:1", "client.id": "x", "compression.type": "zstd"}, True),
        (
            {"security.protocol": "SASL_SSL", "sasl.mechanism": "PLAIN", "sasl.username": "a", "ssl.ca.location": "b"},
            True,
        ),
        ({"security.protocol": "SASL_SSL", "sasl.mechanism": "GSSAPI"}, False),
        ({"ssl.crl.location": "revoked.pem"}, False),
        ({"linger.ms": "5"}, False),
    ],
)
def test_unsupported_settings_are_detected(settings: dict[str, str], served: bool) -> None:
    assert supports_settings(settings) is served


def _any_records(topic: str, seed: int) -> list[SourceRecord]:
    random = Random(seed)

    def one(number: int) -> SourceRecord:
        key = b'{"schema":"long and shared","id":%d}' % random.randrange(10 ** random.randrange(1, 6))
        return SourceRecord(
            topic,
            random.choice([None, b"", b"%d" % number, random.randbytes(random.choice([63, 64, 200]))]),
            random.choice([key] * 9 + [b""] * (seed % 2)),
            random.choice([1, 1_700_000_000_000, time.time_ns() // 1_000_000 + 1000]),
            random.choice([(), (), [("a", b"1"), ("ä", None), ("a", b"")]]),
            partition=random.choice([None] * 9 + [2]),
        )

    return [one(number) for number in range(1500)]


def _stored(connection: Connection, topic: str) -> list[tuple[object, ...]]:
    with BulkReader(connection) as reader:
        places = [(topic, partition) for partition in range(3)]
        ends = reader.offsets(places, LATEST)
        reader.seek(dict.fromkeys(places, 0))
        found = []
        while reader.forget_finished(ends):
            found += [
                (part.partition, each.key, each.value, each.timestamp, list(each.headers))
                for part in reader.read(1.0)
                for each in part.records()
            ]
        return sorted(found, key=lambda each: each[0])


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2])
def test_any_records_are_stored_as_librdkafka_stores_them(
    shared_connection: Connection, topic: str, producer: BulkProducer, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(open_batch, "BATCH_BYTES", 20_000)
    records = _any_records(topic, seed)
    producer.append_records(topic, records[:100])
    producer.append_records(topic, records[100:])
    producer.commit()
    make_topic(shared_connection.bootstrap, f"{topic}-plain", 3)
    plain = shared_connection.producer({"partitioner": "murmur2_random", "enable.idempotence": True})
    plain.list_topics(f"{topic}-plain")
    for each in records:
        partition = -1 if each.partition is None else each.partition
        plain.produce(
            f"{topic}-plain", each.value, each.key, partition, timestamp=each.timestamp, headers=each.headers or None
        )
    assert plain.flush(30) == 0
    assert _stored(shared_connection, topic) == _stored(shared_connection, f"{topic}-plain")


@pytest.mark.slow
def test_records_without_keys_use_all_partitions_and_get_the_current_time(
    shared_connection: Connection, topic: str, producer: BulkProducer
) -> None:
    before = time.time_ns() // 1_000_000
    for _ in range(3):
        producer.append_records(topic, [SourceRecord(topic, b"")] * (RECORDS_MAX + 1))
    producer.commit()
    found = _stored(shared_connection, topic)
    assert Counter(each[0] for each in found) == dict.fromkeys(range(3), RECORDS_MAX + 1)
    assert all(before <= each[3] <= before + 120_000 for each in found)


@pytest.mark.parametrize(
    ("record", "code"),
    [
        (SourceRecord("", b"", partition=3), ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        (SourceRecord("", bytes(RECORD_BYTES + 1)), ErrorCode.MESSAGE_TOO_LARGE),
    ],
)
def test_a_record_that_fits_nowhere_is_rejected(
    topic: str, producer: BulkProducer, record: SourceRecord, code: ErrorCode
) -> None:
    with pytest.raises(KafkaError) as raised:
        producer.append_records(topic, [record])
    assert raised.value.code == code
