"""Tables get the right columns and partitions, and no value is changed silently."""

from __future__ import annotations

import json
import time
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import UUID

import pyarrow as pa
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from moldau.connect.connector import BadRecords
from moldau.connect.iceberg.table import TableChanged
from moldau.connect.iceberg.values import fitted_column, fitted_one_by_one
from moldau.connect.records import Schema, SinkRecord
from tests.support.apps import iceberg_java
from tests.support.apps.iceberg_lake import TABLE, Lake
from tests.support.apps.s3_memory import drain, records_of
from tests.support.scale import examples

pytestmark = pytest.mark.slow

AT = datetime(2026, 3, 14, 9, tzinfo=UTC)
AT_MS = int(AT.timestamp() * 1000)
LOG = {"timestamp": AT_MS, "severity": "info", "message": "paid"}
PARTITION_BY = "iceberg.tables.default-partition-by"


def test_a_new_table_is_partitioned(lake: Lake) -> None:
    sink = lake.sink({PARTITION_BY: "day(timestamp), service.name, truncate(pod.name, 2), bucket(n, 1)"})
    row = LOG | {"service.name": "a/b", "pod": {"name": "web"}}
    later = LOG | {"n": 1, "timestamp": "2026-03-15T23:30:00-01:00"}
    drain(sink, records_of([row | {"n": 0}, later, row | {"n": 2}]))
    files = {tuple(task.file.partition): task.file.record_count for task in lake.table.scan().plan_files()}
    assert files == {(20526, "a/b", "we", 0): 2, (20528, None, None, 0): 1}
    assert lake.rows()[0] == row | {"n": 0, "timestamp": AT, "moldau_unfit": None}


def test_two_tasks_add_columns_at_any_depth(lake: Lake) -> None:
    first = lake.sink()
    first.put(records_of([{"n": 0, "items": [{"a": 1}], "tags": [], "x.y": {"a": 1}}]))
    wide = {"items": [{"a": 1, "b": 2.5}], "tags": ["new"], "x.y": {"a": 1, "b": True}}
    drain(lake.sink(partition=1), [SinkRecord("logs", partition=1, offset=0, key=None, value=wide | {"n": 1})])
    drain(first, records_of([wide | {"n": 2}], 1))
    narrow = {"n": 0, "items": [{"a": 1, "b": None}], "tags": None, "x.y": {"a": 1, "b": None}}
    assert lake.rows() == [narrow, wide | {"n": 1}, wide | {"n": 2}]


def test_buffered_rows_follow_a_renamed_column_and_new_partitioning(lake: Lake) -> None:
    sink = lake.sink()
    sink.put(records_of([{"n": 0, "old": "a"}]))
    lake.table.update_schema().rename_column("old", "new").commit()
    lake.table.update_spec().add_identity("new").commit()
    drain(sink, records_of([{"n": 1, "new": "b"}], 1))
    assert lake.rows() == [{"n": 0, "new": "a"}, {"n": 1, "new": "b"}]


def test_rows_are_read_again_if_their_column_was_replaced(lake: Lake) -> None:
    sink = lake.sink()
    sink.put(records_of([{"n": 0, "took": 5}]))
    lake.table.update_schema().delete_column("took").commit()
    lake.table.update_schema().union_by_name(pa.schema({"took": pa.float64()})).commit()
    with pytest.raises(TableChanged, match="was dropped"):
        drain(sink, [])
    drain(lake.sink(), records_of([{"n": 0, "took": 5}]))
    assert lake.rows() == [{"n": 0, "took": 5.0}]


def test_declared_types_replace_those_of_the_first_values(lake: Lake) -> None:
    sink = lake.sink({"moldau.column.types": "price:double, total.net : decimal(12, 2),zip:string"})
    sink.put(records_of([{"n": 0, "price": 10, "total": {"net": 8}}]))
    drain(sink, records_of([{"n": 1, "price": 9.99, "total": {"net": 8.25}, "zip": 1234}], 1))
    assert lake.rows() == [
        {"n": 0, "price": 10.0, "total": {"net": Decimal("8.00")}, "zip": None},
        {"n": 1, "price": 9.99, "total": {"net": Decimal("8.25")}, "zip": "1234"},
    ]


def test_the_advice_for_a_wrong_type_keeps_all_values(lake: Lake) -> None:
    sink = lake.sink()
    drain(sink, records_of([{"n": 0, "price": 10}]))
    fraction = records_of([{"n": 1, "price": 9.99}], 1)
    with pytest.raises(BadRecords, match=r"moldau\.column\.types, and then rename the column"):
        sink.put(fraction)
    sink = lake.sink({"moldau.column.types": "price:double"})
    with pytest.raises(BadRecords, match=r"rename the column .* of type double"):
        sink.put(fraction)
    lake.table.update_schema().rename_column("price", "whole_price").commit()
    drain(sink, fraction)
    assert lake.rows() == [{"n": 0, "whole_price": 10, "price": None}, {"n": 1, "whole_price": None, "price": 9.99}]


@pytest.mark.parametrize("name", ["items.element.price", "items.price"])
def test_the_advice_names_a_field_inside_a_list(lake: Lake, name: str) -> None:
    sink = lake.sink()
    drain(sink, records_of([{"n": 0, "items": [{"price": 10}]}]))
    fraction = records_of([{"n": 1, "items": [{"price": 1}, {"price": 9.99}]}], 1)
    with pytest.raises(BadRecords, match=r"'items\.element\.price' does not fit its column \(long\)"):
        sink.put(fraction)
    lake.table.update_schema().rename_column("items.element.price", "old").commit()
    drain(lake.sink({"moldau.column.types": f"{name}:double"}), fraction)
    assert lake.rows()[1]["items"] == [{"old": None, "price": 1.0}, {"old": None, "price": 9.99}]


def test_the_advice_names_a_nested_field_without_a_column(lake: Lake) -> None:
    drain(lake.sink(), records_of([{"n": 0, "user": {"id": 1}}]))
    sink = lake.sink({"iceberg.tables.evolve-schema-enabled": "false"})
    with pytest.raises(BadRecords, match=r"has no column 'user\.role'; add it"):
        sink.put(records_of([{"n": 1, "user": {"id": 2, "tags": [], "role": "admin"}}], 1))


def test_a_declared_partition_column_may_be_missing_from_the_first_records(lake: Lake) -> None:
    sink = lake.sink({PARTITION_BY: "country", "moldau.column.types": "country:string"})
    sink.put(records_of([{"n": 0}]))
    drain(sink, records_of([{"n": 1, "country": "CZ"}], 1))
    assert lake.rows() == [{"n": 0, "country": None}, {"n": 1, "country": "CZ"}]


def test_a_table_is_partitioned_by_a_field_with_dots_in_its_name(lake: Lake) -> None:
    rows = [{"n": 0, "resource.service.name": "shop"}, {"n": 1, "resource.service.name": "cart"}]
    drain(lake.sink({PARTITION_BY: "resource.service.name"}), records_of(rows))
    assert lake.rows() == rows


def test_nanoseconds_are_truncated_and_seconds_rejected(lake: Lake, caplog: pytest.LogCaptureFixture) -> None:
    sink = lake.sink({PARTITION_BY: "day(at)"})
    with pytest.raises(BadRecords, match=r"unix\.precision=seconds"):
        sink.put(records_of([{"n": 0, "at": AT_MS // 1000}]))
    drain(sink, records_of([{"n": 0, "at": "2026-03-14T10:00:00.123456789+01:00"}, {"n": 1, "at": AT_MS}]))
    assert lake.rows() == [{"n": 0, "at": AT.replace(microsecond=123456)}, {"n": 1, "at": AT}]
    assert sink.counts["truncated_times"] == 1
    assert "finer digits are dropped" in caplog.text


def test_odd_log_values_are_set_aside(lake: Lake) -> None:
    sink = lake.sink({PARTITION_BY: "hour(timestamp)", "moldau.columns.max": "7"})
    sink.put(records_of([LOG | {"n": 0, "status": 200}]))
    odd = [{"status": value} for value in ("-", 1.5, True, 2**70, {"code": 1}, [1, "a"])]
    odd += [{"timestamp": 10**17}, {"timestamp": "soon"}, {"Status": 1}, {"": 1}, {"timestamp_hour": 1}]
    odd += [{"timestamp": AT_MS // 1000}]
    extras = [*odd, {"last": 1, "beyond": 2}, {"message": "\ud800"}]
    drain(sink, records_of([LOG | {"n": number} | extra for number, extra in enumerate(extras, 1)], 1))
    kept = [json.loads(row["moldau_unfit"]) for row in lake.rows()[1:]]
    assert kept == [*odd, {"beyond": 2}, {"message": "'\\ud800'"}]
    assert sink.counts["unfit_log_values"] == len(extras)


def test_a_fixed_table_omits_log_fields_and_rejects_other_records(lake: Lake, caplog: pytest.LogCaptureFixture) -> None:
    lake.catalog.create_namespace("lake")
    lake.catalog.create_table(TABLE, pa.schema([pa.field("n", pa.int32(), nullable=False)]))
    sink = lake.sink({"iceberg.tables.auto-create-enabled": "false"})
    with pytest.raises(BadRecords) as bad:
        sink.put(records_of([None, {"n": 1}, {"n": 2**31}, {"n": 1, "more": 1}, LOG]))
    assert bad.value.reasons.keys() == {2, 3, 4}
    assert "evolve-schema-enabled" in bad.value.reasons[3]
    with pytest.raises(BadRecords, match="HoistField"):
        sink.put(records_of(["text"]))
    with pytest.raises(BadRecords, match="only appends"):
        sink.put(records_of([{"n": 1}], headers=[("moldau.retraction", b"")]))
    drain(sink, records_of([LOG | {"n": 7}, None]))
    assert lake.rows() == [{"n": 7}]
    assert (sink.counts["omitted_log_fields"], sink.counts["ignored_tombstones"]) == (3, 1)
    assert "cannot hold the field 'message'" in caplog.text


def test_a_column_that_a_user_adds_is_used_at_once(lake: Lake) -> None:
    sink = lake.sink({"iceberg.tables.evolve-schema-enabled": "false"})
    sink.put(records_of([{"n": 0}]))
    lake.table.update_schema().union_by_name(pa.schema({"more": pa.int64()})).commit()
    drain(sink, records_of([{"n": 1, "more": 2}], 1))
    assert lake.rows() == [{"n": 0, "more": None}, {"n": 1, "more": 2}]


def test_odd_partition_values_are_stored(lake: Lake) -> None:
    hosts = ["é" * 300, "", "..", "a\0b?#", "\U0010ffff" * 20]
    times = [-62_135_596_800_000, 253_402_300_799_999, -1, 0, None]
    rows = [{"n": number, "host": host, "at": times[number]} for number, host in enumerate(hosts)]
    drain(lake.sink({PARTITION_BY: "host,hour(at)"}), records_of(rows))
    assert [row["host"] for row in lake.rows()] == hosts


def test_a_schema_decides_the_types(lake: Lake) -> None:
    fields = {name: Schema(name) for name in ("date", "time", "timestamp", "bytes", "int8")}
    fields["price"] = Schema("decimal", scale=2)
    fields["map"] = Schema("map", keys=Schema("string"), items=Schema("int32"))
    row = {
        "date": AT.date(),
        "time": AT.time(),
        "timestamp": AT,
        "bytes": b"\xff",
        "int8": None,
        "price": Decimal("0.10"),
    }
    drain(lake.sink(), records_of([row | {"map": {"a": 1}}], value_schema=Schema("struct", fields=fields)))
    assert lake.rows() == [row | {"map": [("a", 1)]}]


@pytest.mark.parametrize(
    ("kind", "value", "stored", "unfit"),
    [
        (pa.int64(), 2.0, 2, float("nan")),
        (pa.float64(), Decimal("12.50"), 12.5, 2**53 + 1),
        (pa.float32(), 0.5, 0.5, 0.123456789012),
        (pa.decimal128(5, 2), 0.1, Decimal("0.10"), 0.125),
        (pa.large_string(), {"a": [1]}, '{"a":[1]}', "\ud800"),
        (pa.date32(), "2026-03-14", AT.date(), AT),
        (pa.timestamp("us", "UTC"), "2026-03-14T10:00:00+01:00", AT, True),
        (pa.uuid(), str(UUID(int=1)), UUID(int=1), "none"),
        (pa.bool_(), True, True, 1),
    ],
    ids=ascii,
)
def test_a_value_is_never_rounded(kind: pa.DataType, value: Any, stored: Any, unfit: Any) -> None:
    array, indexes = fitted_column([value, unfit], pa.field("a", kind))
    assert (array.to_pylist(), indexes) == ([stored, None], [1])


INTEGERS = [st.integers(), st.integers(-(2**62), 2**62), st.integers(0, 2 * 10**10)]
SCALARS = [*INTEGERS, st.floats(), st.text(max_size=2), st.booleans()]


@settings(max_examples=examples(100))
@given(st.one_of(st.lists(scalar | st.none(), max_size=3) for scalar in SCALARS))
def test_whole_columns_are_converted_like_single_values(values: list[Any]) -> None:
    for kind in (pa.int32(), pa.int64(), pa.float64(), pa.large_string(), pa.bool_(), pa.timestamp("us", "UTC")):
        for column, field in (
            (values, pa.field("a", kind, nullable=False)),
            ([values, None, []], pa.field("a", pa.large_list(kind))),
            ([None, *({"b": value} for value in values)], pa.field("a", pa.struct({"c": kind, "b": kind}))),
            ([{"b": value} for value in values], pa.field("a", pa.struct({"c": kind}))),
        ):
            fast, fast_unfit = fitted_column(column, field)
            simple, unfit = fitted_one_by_one(column, field)
            assert (fast.type, repr(fast.to_pylist()), fast_unfit) == (simple.type, repr(simple.to_pylist()), unfit)


@pytest.mark.prove
@pytest.mark.parametrize("catalog", ["sqlite", "java-rest"])
def test_javas_library_reads_the_table(lake: Lake, tmp_path: Path, catalog: str) -> None:
    if catalog == "java-rest":
        url = lake.enter_context(iceberg_java.rest_catalog(tmp_path))
        lake = lake.enter_context(Lake(tmp_path, {"uri": url}))
    merging = {"iceberg.tables.auto-create-props.commit.manifest.min-count-to-merge": "2"}
    partitioning = {PARTITION_BY: "day(timestamp),bucket(service.name, 4),severity"}
    sink = lake.sink({"moldau.snapshot.retention.ms": "1"} | partitioning | merging)
    row = LOG | {"service.name": "shop"}
    drain(sink, records_of([row | {"n": 0}, LOG | {"service.name": "other"}]))
    lake.now_s = time.time() + 3600
    drain(sink, records_of([row | {"n": "-", "pod": {"ports": [80], "load": 0.5}}], 2))
    assert sink.counts["expired_snapshots"] == 1
    sink.change_offsets(None)
    assert iceberg_java.read(lake.table.metadata_location, "service.name", "shop") == [
        "Record(2026-03-14T09:00Z, info, paid, shop, 0, null, null)",
        'Record(2026-03-14T09:00Z, info, paid, shop, null, {"n":"-"}, Record([80], 0.5))',
    ]
