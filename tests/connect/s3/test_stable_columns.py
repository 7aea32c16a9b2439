"""A column has one type in all Parquet files of a topic."""

from __future__ import annotations

import io
import json
from collections.abc import Sequence
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from obstore.store import MemoryStore

from moldau.connect.columnar.records import ColumnRecords, PartitionColumn
from moldau.connect.connector import BadRecords
from moldau.connect.converters.types_header import CAPTURE_HEADER
from moldau.connect.records import Schema, SinkRecord, TopicPartition
from moldau.serialization.changes.placeholder import PLACEHOLDER
from tests.support.apps.s3_memory import PLACE, MemoryS3Sink, drain, objects, records_of, rows, started

pytestmark = pytest.mark.slow

OLD = {"format.class": "ParquetFormat"}
STABLE = OLD | {"moldau.stable.columns": "true"}
TYPES = "_moldau/topics/lake/logs/types"
ID = 2**53 + 1
CAPTURED = [(CAPTURE_HEADER, b"postgresql")]


def opened(store: MemoryStore, settings: dict[str, str] = STABLE, partition: int = 0) -> MemoryS3Sink:
    sink = started(store, settings)
    sink.open([TopicPartition("logs", partition)])
    return sink


def schemas(store: MemoryStore) -> list[pa.Schema]:
    return [pq.read_schema(io.BytesIO(content)) for content in objects(store).values()]


def event(op: str, row: dict[str, Any]) -> dict[str, Any]:
    return {"op": op, "before": None, "after": row, "source": {"connector": "postgresql"}}


@pytest.mark.parametrize("copies", [1, 100])
def test_tasks_agree_on_types_that_keep_fractions_and_ids(copies: int) -> None:
    store = MemoryStore()
    first, second = opened(store), opened(store, partition=1)
    values = [{"took": 12, "id": ID, "parts": [{"n": 1}]}, {"took": 0.25, "id": 7, "parts": [{"n": 0.5}]}]
    drain(first, records_of(values[:1] * copies))
    drain(second, [SinkRecord("logs", 1, offset, None, values[1]) for offset in range(copies)])
    expected = pa.schema({"took": pa.float64(), "id": pa.int64(), "parts": pa.list_(pa.struct({"n": pa.float64()}))})
    assert schemas(store) == [expected, expected]
    assert rows(objects(store)) == [values[0]] * copies + [values[1]] * copies


def test_a_batch_of_columns_gets_the_same_types() -> None:
    sink = opened(store := MemoryStore())

    def put(values: Sequence[Any], start: int) -> None:
        assert sink.json_columns is not None
        column = sink.json_columns.decode([json.dumps(value).encode() for value in values])
        assert column is not None
        part = PartitionColumn(column, start, start + len(values) - 1, lambda _: None)
        sink.put(ColumnRecords({PLACE: part}, lambda: records_of(values, start)))

    put([{"took": 12}], 0)
    put([{"took": "-"}], 1)
    sink.draining = True
    sink.flush({PLACE: 2})
    assert [schema.field("took").type for schema in schemas(store)] == [pa.float64()]
    assert [row["moldau_unfit"] for row in rows(objects(store))] == [None, '{"took":"-"}']


def test_values_of_another_type_become_text_or_are_set_aside(caplog: pytest.LogCaptureFixture) -> None:
    sink = opened(store := MemoryStore())
    values = [{"n": 1, "text": "a", "user": {"id": 1}}, {"n": ID, "text": {"b": 2}, "user": {"id": "me"}}]
    drain(sink, records_of(values))
    assert rows(objects(store)) == [
        values[0] | {"moldau_unfit": None},
        {"n": None, "text": '{"b":2}', "user": {"id": None}, "moldau_unfit": f'{{"n":{ID},"user.id":"me"}}'},
    ]
    assert sink.counts["unfit_values"] == 2
    assert "moldau_unfit" in caplog.text


def test_the_stored_types_outlast_a_task() -> None:
    store = MemoryStore()
    store.put(TYPES, b'{"version":1,"types":{"n":"long","tags":["string"],"user":{"id":"double"}}}')
    drain(opened(store), records_of([{"n": 1, "tags": [], "user": None}]))
    fields = {"n": pa.int64(), "tags": pa.list_(pa.string()), "user": pa.struct({"id": pa.float64()})}
    assert schemas(store) == [pa.schema(fields)]


def test_the_timestamp_of_a_log_stays_whole() -> None:
    drain(opened(store := MemoryStore()), records_of([{"timestamp": 1_700_000_000_000, "severity": "info"}]))
    assert schemas(store)[0].field("timestamp").type == pa.int64()


@pytest.mark.parametrize("partition", [0, 1])
def test_a_topic_with_files_keeps_its_types(partition: int) -> None:
    store = MemoryStore()
    drain(opened(store, OLD), records_of([{"n": 1}]))
    drain(opened(store, partition=partition), [SinkRecord("logs", partition, 1, None, {"n": 2})])
    assert schemas(store) == [pa.schema({"n": pa.int64()})] * 2


def test_a_topic_with_files_gets_no_placeholder_and_survives_a_delete() -> None:
    store = MemoryStore()
    drain(opened(store, OLD), records_of([event("c", {"id": 1, "text": "long"})]))
    drain(opened(store), records_of([event("u", {"id": 1, "text": PLACEHOLDER}), None], 1, headers=CAPTURED))
    _, update = rows(objects(store))
    assert (update["after"].get("text"), update["moldau_unchanged"]) == (None, {"text": True})


def test_a_placeholder_without_its_envelope_is_rejected_in_a_new_topic_and_flagged_in_an_old_one() -> None:
    captured = {"headers": CAPTURED, "value_schema": Schema("struct", fields={"text": Schema("string")})}
    with pytest.raises(BadRecords, match="REPLICA IDENTITY FULL"):
        drain(opened(MemoryStore()), records_of([{"text": PLACEHOLDER}], **captured))
    store = MemoryStore()
    drain(opened(store, OLD), records_of([{"text": "long"}], **captured))
    drain(opened(store), records_of([{"text": PLACEHOLDER}], 1, **captured))
    _, update = rows(objects(store))
    assert (update["text"], update["moldau_unchanged"]) == (None, {"text": True})


def test_a_stored_type_of_a_captured_column_outlasts_a_task(caplog: pytest.LogCaptureFixture) -> None:
    store = MemoryStore()
    store.put(TYPES, b'{"version":1,"types":{},"declared":{"v":"long"}}')
    schema = Schema("struct", fields={"v": Schema("string")})
    drain(opened(store), records_of([{"v": "a"}], headers=CAPTURED, value_schema=schema))
    assert rows(objects(store)) == [{"v__text": "a"}]
    assert "'v__text'" in caplog.text


@pytest.mark.parametrize(
    ("kind", "renames", "column"), [("int32", b"[]", "v__long"), ("string", b'[["v",null,"1+retyped+reread"]]', "v__2")]
)
def test_moved_values_are_reported_until_the_user_accepts_their_column(kind: Any, renames: bytes, column: str) -> None:
    def change(offset: int, kind: Any, renames: bytes) -> list[SinkRecord]:
        schema = Schema(
            "struct", fields={"op": Schema("string"), "after": Schema("struct", fields={"v": Schema(kind)})}
        )
        headers = [("moldau.renames", renames)]
        return records_of([event("c", {"v": None})], offset, headers=headers, value_schema=schema)

    sink = opened(store := MemoryStore())
    sink.put(change(0, "string", b"[]"))
    assert sink.differences() == ""
    sink.put(change(1, kind, renames))
    assert f"values of v are in {column}," in sink.differences()
    assert opened(store).differences() == sink.differences()
    assert opened(store, STABLE | {"moldau.accepted.columns": column}).differences() == ""


def test_a_zero_date_is_null_and_its_text_is_kept() -> None:
    schema = Schema("struct", fields={"d": Schema("int64", name="io.debezium.time.Timestamp")})
    headers = [*CAPTURED, ("moldau.texts", b'{"d":[0,"0000-00-00 00:00:00"]}')]
    drain(opened(store := MemoryStore()), records_of([{"d": 0}], headers=headers, value_schema=schema))
    assert rows(objects(store)) == [{"d": None, "moldau_unfit": '{"d":"0000-00-00 00:00:00"}'}]


def test_a_large_value_that_a_key_change_lost_is_reported() -> None:
    sink = opened(MemoryStore())
    sink.put(records_of([event("u", {"id": 1, "text": PLACEHOLDER})]))
    assert sink.differences() == ""
    sink.put(records_of([event("c", {"id": 2, "text": PLACEHOLDER})], 1))
    assert "moldau connector snapshot" in sink.differences()


def test_a_column_keeps_its_first_name_and_a_reused_name_gets_a_number() -> None:
    headers = [("moldau.renames", b'[["a","b",1],["c",null,2],["b","d",3]]')]
    drain(opened(store := MemoryStore()), records_of([event("c", {"d": 1, "a": 2, "c": 3})], headers=headers))
    assert rows(objects(store))[0]["after"] == {"a": 1, "a__2": 2, "c__2": 3}


def test_older_defaults_warn_of_a_captured_table(caplog: pytest.LogCaptureFixture) -> None:
    drain(opened(MemoryStore(), OLD), records_of([event("c", {"id": 1})]))
    assert "moldau.stable.columns=true" in caplog.text
