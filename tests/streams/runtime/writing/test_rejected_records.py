"""On a broker: records that it rejects go to the dead letters, and a slow function still commits."""

from __future__ import annotations

import os
import time
from datetime import timedelta
from pathlib import Path
from unittest.mock import Mock

import msgspec
import pytest
from confluent_kafka import KafkaError, KafkaException

from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.client.model import LATEST
from moldau.core.protocol.batch import Record
from moldau.streams import App, col, when
from moldau.streams.errors import Unwritable, WriteFailed
from moldau.streams.runtime.worker import StreamWorker
from moldau.streams.runtime.writing.oversized_records import OversizedRecords
from moldau.streams.runtime.writing.rejected_records import RejectedRecords, fingerprint
from moldau.streams.runtime.writing.transaction_timeout import TransactionTimeout
from moldau.streams.runtime.writing.transactional_writer import TransactionalWriter
from moldau.worker.shutdown import ShutdownFlag
from tests.streams.brokers import small_broker
from tests.support.scale import only_in_prove
from tests.support.wire.topic_admin import make_topic


class Row(msgspec.Struct):
    at: int
    size: int = 1


def run(
    app: App, rows: list[Row], directory: Path, settings: dict[str, str], output_configs: dict[str, str] | None = None
) -> dict[str, list[Record]]:
    with small_broker(directory) as broker:
        connection = Connection.build(f"127.0.0.1:{broker.port}", "", overrides=settings)
        found: dict[str, list[Record]] = {"out": [], "dead": []}
        for topic in ("in", *found):
            make_topic(connection.bootstrap, topic, 1, (output_configs or {}) if topic == "out" else {})
        producer = connection.producer({})
        for row in rows:
            producer.produce("in", msgspec.json.encode(row))
        assert producer.flush(30) == 0
        unlimited = connection.with_settings({"moldau.output.ahead.ms": str(1 << 60)})  # so that the broker rejects
        StreamWorker(app.plan(), unlimited, ShutdownFlag(), once=True).run()
        with BulkReader(connection) as reader:
            ends = reader.offsets([(topic, 0) for topic in found], LATEST)
            reader.seek(dict.fromkeys(ends, 0))
            while reader.forget_finished(ends):
                for part in reader.read(0.1):
                    found[part.topic] += part.records()
        return found


@pytest.mark.slow
def test_rejected_writes_go_to_the_dead_letters(tmp_path: Path) -> None:
    app = App("test")
    app.stream("in", value=Row, timestamp="at", dead_letters="dead").map(lambda row: "x" * row.size, value=str).to(
        "out"
    )
    now = int(time.time() * 1000)
    found = run(app, [Row(now), Row(now), Row(now + 7_200_000), Row(now), Row(now, 2_000_000), Row(now)], tmp_path, {})
    assert [each.timestamp for each in found["out"]] == [now] * 4
    assert [dict(each.headers)["__streams.errors.offset"] for each in found["dead"]] == [b"2", b"4"]
    assert ["message.max.bytes" in str(letter.headers) for letter in found["dead"]] == [False, True]


@pytest.mark.slow
@pytest.mark.parametrize("bad", [*only_in_prove(Row(50, size=2)), Row(1 << 45)], ids=["by the client", "by the broker"])
def test_the_records_around_a_rejected_one_in_a_bulk_write_are_written_once(tmp_path: Path, bad: Row) -> None:
    app = App("test")
    text = when(col("size") > 1).then("x" * 2_000_000).otherwise("x")
    app.stream("in", value=Row, timestamp="at", dead_letters="dead").select(text=text).to("out")
    topics = run(app, [bad if at == 50 else Row(at) for at in range(1, 100)], tmp_path, {})
    assert [record.timestamp for record in topics["out"]] == [*range(1, 50), *range(51, 100)]
    assert [record.value for record in topics["dead"]] == [msgspec.json.encode(bad)]


def test_a_fatal_error_during_a_delivery_report_is_not_blamed_on_a_record() -> None:
    def flush(_timeout_s: float) -> int:
        raise SystemError("returned a result with an exception set") from KafkaException(KafkaError(KafkaError._FENCED))

    connection = Mock()
    rejected = RejectedRecords()
    connection.producer.return_value.flush = flush
    rejected.suspects[fingerprint("out", None, b"value")] = "too large"
    writer = TransactionalWriter("app", connection, "id", rejected, TransactionTimeout({}), is_repeatable=False)
    with pytest.raises(WriteFailed, match="fenced"):
        writer.write("out", None, b"value")


@pytest.mark.slow
def test_work_that_outlasts_a_transaction_is_committed_in_pieces(tmp_path: Path) -> None:
    app = App("test")
    app.stream("in", value=Row).map(lambda row: time.sleep(0.01) or row, value=Row).to("out")
    found = run(app, [Row(at) for at in range(100)], tmp_path, {})["out"]
    assert [each.value for each in found] == [msgspec.json.encode(Row(at)) for at in range(100)]
    assert found[-1].offset >= 102  # each commit leaves a marker


@pytest.mark.slow
def test_a_dead_letter_that_is_too_large_becomes_a_reference(tmp_path: Path) -> None:
    app = App("test")
    texts = app.stream("in", value=Row, dead_letters="dead").map(lambda row: "x" * row.size, value=str)
    texts.deduplicate("value", within=timedelta(hours=1)).to("out")
    found = run(app, [Row(1, 2_000_000), Row(2)], tmp_path, {})
    assert [record.value for record in found["out"]] == [b"x"]
    (letter,) = found["dead"]
    assert (letter.key, letter.value) == (b"in-0@0", b"")
    assert "__streams.errors.omitted" in dict(letter.headers)


@pytest.mark.slow
def test_an_oversized_header_does_not_fail_records_with_the_same_key_and_value(tmp_path: Path) -> None:
    with small_broker(tmp_path) as broker:
        connection = Connection.build(f"127.0.0.1:{broker.port}", "")
        rejected = RejectedRecords()
        make_topic(connection.bootstrap, "out", 1, {"max.message.bytes": "2000"})
        rejected.suspects[fingerprint("out", b"key", b"ping")] = "too large"

        def write(trace: bytes) -> None:
            timeout = TransactionTimeout({})
            writer = TransactionalWriter("app", connection, "id", rejected, timeout, is_repeatable=False)
            writer._replace_producer()
            writer.write("out", b"key", b"ping", headers=[("trace", trace)])
            writer.commit()

        with pytest.raises(WriteFailed, match="too large"):
            write(os.urandom(3000))
        with pytest.raises(Unwritable):
            write(os.urandom(3000))
        write(b"small")


@pytest.mark.slow
def test_oversized_records_do_not_each_abort_a_transaction(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    texts = [os.urandom(15_000).hex() if index % 2 else "x" * 30_000 for index in range(40)]
    app = App("test")
    app.stream("in", value=Row, dead_letters="dead").map(lambda row: texts[row.at], value=str).to("out", create=True)
    with caplog.at_level("INFO", "moldau.streams"):
        found = run(app, [Row(at) for at in range(40)], tmp_path, {}, {"max.message.bytes": "20000"})
    assert [record.value for record in found["out"]] == [b"x" * 30_000] * 20  # they fit when compressed
    assert ["max.message.bytes=20000" in str(letter.headers) for letter in found["dead"]] == [True] * 20
    assert caplog.text.count("repeating the transaction") <= 2
    assert caplog.text.count("has retention.ms") == 1


def test_the_broker_judges_the_size_after_a_changed_limit_or_with_another_codec() -> None:
    limits = {"out": 1000}
    value = os.urandom(2000)
    assert not OversizedRecords(["out"], limits.get, {"compression.type": "zstd"}).limits
    oversized = OversizedRecords(["out"], limits.get, {})
    assert oversized.exceeds("out", None, value)
    limits["out"] = 3000
    oversized.committed()
    assert not oversized.exceeds("out", None, value)
