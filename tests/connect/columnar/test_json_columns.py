"""JSON that is decoded into columns gives the same result as JSON that is decoded into records."""

from __future__ import annotations

import io
import json
import random
from pathlib import Path
from typing import Any

import msgspec
import pyarrow.parquet as pq
import pytest
from obstore.store import MemoryStore

from moldau.connect.columnar import json_columns
from moldau.connect.columnar.arrays import plain_column
from moldau.connect.json_numbers import exact_number
from moldau.connect.runtime.sink import sink_conversion
from moldau.connect.s3 import writer
from tests.support.apps import s3_memory
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.iceberg_lake import Lake
from tests.support.scale import seed_range
from tests.support.wire.topic_admin import make_topic

pytestmark = pytest.mark.slow

FIELDS = {
    b"text": [b'""', b'"\\u00e9"', b'"2026-03-14"'],
    b"count": [b"0", b"-0", b"7", b"9007199254740993"],
    b"share": [b"1", b"2.0", b"12.50", b"1e3", b"-0.0"],
    b"a.b": [b"true", b"false"],
    b"object": [b"{}", b"null", b'{"b": 1, "a": [0.5]}', b'{"a": []}'],
}
ODD = [
    b"null",
    b"1.0",
    b"true",
    b'"1"',
    b"9223372036854775808",
    b"0.1234567890123456789",
    b"1e999",
    b'"\xff"',
    b"[",
    b'1,"Text":1',
]


def content_of(rng: random.Random) -> bytes | None:
    if rng.random() < 0.02:
        return rng.choice([None, b"", b"[]", b"null", b"{}{}"])
    names = rng.sample(list(FIELDS), rng.randrange(5))
    fields = (b'"%b": %b' % (name, rng.choice(FIELDS[name] if rng.random() < 0.95 else ODD)) for name in names)
    return b"{%b}" % b",".join(fields)


def test_columns_equal_those_of_the_decoded_objects(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(json_columns, "_SKIPPED_CALLS", 0)
    monkeypatch.setattr(json_columns, "_SLICE_ROWS", 2)
    decode = msgspec.json.Decoder(float_hook=exact_number).decode
    is_fast = []
    for seed in seed_range("json_columns", test=50, prove=100_000):
        rng = random.Random(seed)
        decoder = json_columns.JsonColumns()
        for _ in range(10):
            contents = [content_of(rng) for _ in range(rng.randint(1, 5))]
            column = decoder.decode(contents)
            is_fast.append(column is not None)
            if column is not None:
                simple = plain_column(list(map(decode, contents)))
                assert (repr(column.kind), column.array.type) == (repr(simple.kind), simple.array.type), contents
                assert repr(column.array.to_pylist()) == repr(simple.array.to_pylist()), contents
    assert sum(is_fast) > len(is_fast) / 2


@pytest.mark.parametrize("target", ["DefaultPartitioner", "HourlyPartitioner", "Iceberg"])
def test_a_sink_stores_the_same_from_columns_and_records(
    rig: ConnectRig, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, target: str
) -> None:
    make_topic(rig.connection.bootstrap, "logs", 2)
    producer = rig.connection.producer({})
    for number in range(400):
        value = {"n": number, "timestamp": 1_773_478_800_000 + number * 30_000} | (
            {"late": 0.5} if number > 300 else {}
        )
        producer.produce("logs", b"{" if number == 250 else json.dumps(value).encode(), partition=number % 2)
    producer.flush()
    decoded = []
    decode = sink_conversion.SinkConversion._decoded

    def counted(conversion: Any, messages: Any, headers: Any) -> Any:
        decoded.extend(messages)
        return decode(conversion, messages, headers)

    def stored(name: str) -> list[Any]:
        config = {"name": name, "topics": "logs", "errors.tolerance": "all", "consumer.override.max.poll.records": "7"}
        if target == "Iceberg":
            (tmp_path / name).mkdir()
            with Lake(tmp_path / name) as lake:
                assert rig.once(config | {"connector.class": "IcebergSink"} | lake.settings).skipped == 1
                return lake.rows()
        monkeypatch.setattr(s3_memory.MemoryS3Sink, "store", store := MemoryStore())
        config |= {"connector.class": "tests.support.apps.s3_memory:MemoryS3Sink", "format.class": "ParquetFormat"}
        config |= {"partitioner.class": target, "timestamp.extractor": "RecordField", "flush.size": "70"}
        assert rig.once(config | s3_memory.SETTINGS).skipped == 1
        return [
            (key, pq.ParquetFile(io.BytesIO(file)).read(use_threads=False))
            for key, file in s3_memory.objects(store).items()
        ]

    simple = stored("records")
    monkeypatch.setattr(sink_conversion, "_COLUMN_RECORDS_MIN", 1)
    monkeypatch.setattr(sink_conversion.SinkConversion, "_decoded", counted)
    monkeypatch.setattr(json_columns, "_SKIPPED_CALLS", 0)
    monkeypatch.setattr(writer, "_COLUMN_FILE_RECORDS_MIN", 1)
    monkeypatch.setattr(json_columns, "_UNUSED_SKIPS", 0)
    assert stored("columns") == simple != []
    assert 0 < len(decoded) < 200


@pytest.mark.parametrize("flush_size", [7, 30, 31, 100])
def test_a_batch_that_spans_several_files_stays_in_columns(
    rig: ConnectRig, monkeypatch: pytest.MonkeyPatch, flush_size: int
) -> None:
    make_topic(rig.connection.bootstrap, "logs")
    producer = rig.connection.producer({})
    for number in range(90):
        value = {"n": number} | ({"rare": 0.5 if number < 50 else 1} if number % 20 == 19 else {})
        producer.produce("logs", json.dumps(value).encode())
    producer.flush()

    def stored(name: str) -> dict[str, Any]:
        monkeypatch.setattr(s3_memory.MemoryS3Sink, "store", store := MemoryStore())
        config = {"name": name, "topics": "logs", "consumer.override.max.poll.records": "40"}
        config |= {"connector.class": "tests.support.apps.s3_memory:MemoryS3Sink", "format.class": "ParquetFormat"}
        rig.once(config | {"flush.size": str(flush_size)} | s3_memory.SETTINGS)
        files = s3_memory.objects(store).items()
        return {key: pq.ParquetFile(io.BytesIO(file)).read(use_threads=False) for key, file in files}

    simple = stored("records")
    assert sum(map(len, simple.values())) == 90
    monkeypatch.setattr(sink_conversion, "_COLUMN_RECORDS_MIN", 1)
    monkeypatch.setattr(writer, "_COLUMN_FILE_RECORDS_MIN", 1)
    monkeypatch.setattr(sink_conversion.SinkConversion, "_decoded", lambda *_: pytest.fail("records were built"))
    assert stored("columns") == simple
