"""What the files hold, as other programs read them."""

from __future__ import annotations

import gzip
import io
import json
import math
from datetime import UTC, date, datetime, time
from decimal import Decimal
from pathlib import Path
from random import Random
from typing import Any

import duckdb
import fastavro
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from moldau.connect.connector import BadRecords
from moldau.connect.records import Schema, SinkRecord
from tests.support.apps.s3_memory import records_of, rows, written
from tests.support.scale import only_in_prove

PARQUET = {"format.class": "io.confluent.connect.s3.format.parquet.ParquetFormat"}
STEM = "topics/logs/partition=0/logs+0+0000000000"
SCHEMA = Schema(
    "struct",
    name="Order",
    fields={
        "id": Schema("int32"),
        "price": Schema("decimal", scale=2),
        "at": Schema("timestamp"),
        "day": Schema("date"),
        "opens": Schema("time", micros=True),
        "raw": Schema("bytes", optional=True),
        "tags": Schema("array", items=Schema("string")),
        "counts": Schema("map", keys=Schema("string"), items=Schema("int64")),
        "owner": Schema("struct", optional=True, name="Owner", fields={"name": Schema("string")}),
    },
)
ORDER = {
    "id": 1,
    "price": Decimal("12.50"),
    "at": datetime(2024, 2, 29, 1, 2, 3, 4000, UTC),
    "day": date(1969, 1, 1),
    "opens": time(1, 2, 3, 4),
    "raw": b"\xff",
    "tags": ["a"],
    "counts": {"b": 2},
    "owner": None,
}


def test_json_lines_keep_numbers_and_are_compressed() -> None:
    values = [{"n": Decimal("0.12345678901234567890"), "big": 1 << 70}, "a\nb", {"x": math.nan, "y": None}]
    found = written(records_of(values), {"s3.compression.type": "gzip"})
    assert gzip.decompress(found[f"{STEM}.json.gz"]).splitlines() == [
        b'{"n":0.12345678901234567890,"big":1180591620717411303424}',
        b'"a\\nb"',
        b'{"x":"NaN","y":null}',
    ]


@pytest.mark.parametrize(("separator", "content"), [("\\r\\n", b"a\r\n\xff\r\n"), (" ", b"a \xff "), ("", b"a\xff")])
def test_byte_values_are_written_with_the_separator(separator: str, content: bytes) -> None:
    settings = {"format.class": "ByteArrayFormat", "format.bytearray.separator": separator}
    assert written(records_of(["a", b"\xff"]), settings) == {f"{STEM}.bin": content}


@pytest.mark.parametrize("codec", ["null", "deflate", "snappy", "bzip2"])
def test_avro_files_are_written_for_values_keys_and_headers(codec: str) -> None:
    records = [
        SinkRecord(
            topic="logs",
            partition=0,
            offset=at,
            key=key,
            value=ORDER,
            timestamp=0,
            headers=[("h", b"v")],
            value_schema=SCHEMA,
        )
        for at, key in enumerate(["k", None])
    ]
    settings = {"format.class": "AvroFormat", "avro.codec": codec, "store.kafka.keys": "true"}
    found = written(records, {**settings, "store.kafka.headers": "true"})
    assert {key: list(fastavro.reader(io.BytesIO(content))) for key, content in found.items()} == {
        f"{STEM}.avro": [ORDER, ORDER],
        f"{STEM}.keys.avro": ["k", None],
        f"{STEM}.headers.avro": [[{"key": "h", "value": "v", "base64": None}]] * 2,
    }


def test_tombstones_are_written_as_keys() -> None:
    records = [
        SinkRecord(topic="logs", partition=0, offset=0, key="a", value=1, timestamp=0, headers=[("h", b"\xff")]),
        SinkRecord("logs", partition=0, offset=1, key="b", value=None),
    ]
    settings = {"store.kafka.keys": "true", "keys.format.class": "JsonFormat", "behavior.on.null.values": "write"}
    assert written(records, {**settings, "store.kafka.headers": "true", "headers.format.class": "JsonFormat"}) == {
        f"{STEM}.json": b"1\n",
        f"{STEM}.keys.json": b'"a"\n',
        f"{STEM}.headers.json": b'[{"key":"h","value":null,"base64":"/w=="}]\n',
        "topics/logs/tombstone/logs+0+0000000001.keys.json": b'"b"\n',
        "topics/logs/tombstone/logs+0+0000000001.headers.json": b"[]\n",
    }
    assert written(records, {"behavior.on.null.values": "ignore"}) == {f"{STEM}.json": b"1\n"}
    with pytest.raises(BadRecords, match="record 1: the record is a tombstone"):
        written(records, {})


@pytest.mark.slow
@pytest.mark.parametrize(
    ("codec", "infix"),
    [("none", ""), ("snappy", ".snappy"), ("gzip", ".gz"), ("zstd", ".zstd"), ("brotli", ".br"), ("lz4", ".lz4")],
)
def test_parquet_files_have_the_schema_types_and_the_chosen_codec(codec: str, infix: str) -> None:
    found = written(records_of([ORDER], value_schema=SCHEMA), {**PARQUET, "parquet.codec": codec})
    file = pq.ParquetFile(io.BytesIO(found[f"{STEM}{infix}.parquet"]))
    assert file.metadata.row_group(0).column(0).compression == codec.upper().replace("NONE", "UNCOMPRESSED")
    assert file.schema_arrow.types[:3] == [pa.int32(), pa.decimal128(38, 2), pa.timestamp("ms", "UTC")]
    assert rows(found) == [{**ORDER, "counts": [("b", 2)]}]


@pytest.mark.parametrize(
    ("name", "value"), [("at", "infinity"), ("at", datetime(2024, 1, 1, 0, 0, 0, 1, UTC)), ("id", 1.5), ("more", 1)]
)
def test_a_value_that_its_schema_cannot_hold_is_kept_in_another_file(name: str, value: Any) -> None:
    found = written(records_of([ORDER, {**ORDER, name: value}, ORDER], value_schema=SCHEMA), PARQUET)
    assert [len(rows({key: found[key]})) for key in found] == [2, 1]
    assert rows(found)[2][name] == value


def test_duckdb_reads_new_fields_and_conflicting_types(tmp_path: Path) -> None:
    values = [
        {"id": 0, "status": 200, "took": 1, "pod": {}},
        {"id": 1, "status": "aborted", "took": 2},
        {"id": 2, "status": 404, "took": Decimal("0.250"), "pod": {"name": "web"}, "new": [True]},
    ]
    found = written(records_of(values), PARQUET)
    assert len(found) == 2
    for key, content in found.items():
        (tmp_path / key.rpartition("/")[2]).write_bytes(content)
    query = "SELECT status, took, pod.name, new FROM read_parquet(?, union_by_name = true) ORDER BY id"
    assert duckdb.connect().execute(query, [f"{tmp_path}/*.parquet"]).fetchall() == [
        ("200", 1, None, None),
        ("aborted", 2, None, None),
        ("404", 0.25, "web", [True]),
    ]


def test_a_field_that_is_null_in_a_whole_file_has_its_earlier_type_or_no_column() -> None:
    nulls = {"id": 1, "user": None, "pod": {"name": "web", "node": None}, "tags": [], "owner": None}
    typed = {"id": 2, "user": "ann", "pod": {"name": "web", "node": "a"}, "tags": ["x"], "owner": {"id": 1}}
    found = written(records_of([nulls, typed, nulls]), {**PARQUET, "flush.size": "1"})
    first, second, third = (pq.read_schema(io.BytesIO(content)) for content in found.values())
    assert (first.names, first.field("pod").type.names) == (["id", "pod", "tags"], ["name"])
    assert third == second
    assert rows(found) == [{"id": 1, "pod": {"name": "web"}, "tags": []}, typed, nulls]


@pytest.mark.parametrize("choice", [None, "keep", "omit"])
def test_a_list_or_object_without_any_value_is_kept_or_omitted_as_set(
    choice: str | None, caplog: pytest.LogCaptureFixture
) -> None:
    value = {"id": 1, "tags": [], "user": {"name": None}, "pods": [{"name": "web", "ports": [[]]}]}
    settings = {**PARQUET, "flush.size": "1"} | ({"parquet.empty.fields": choice} if choice else {})
    files = written(records_of([value, value]), settings)
    assert rows(files) == [{"id": 1, "pods": [{"name": "web"}]} if choice == "omit" else value] * 2
    assert caplog.text.count("'tags' is empty in all records") == (choice is None)


@pytest.mark.parametrize("settings", [{}, {"parquet.empty.fields": "omit"}])
def test_an_object_without_fields_is_json_text(settings: dict[str, str], caplog: pytest.LogCaptureFixture) -> None:
    assert rows(written(records_of([{"id": 1, "meta": {}}]), PARQUET | settings)) == [{"id": 1, "meta": "{}"}]
    assert caplog.messages == []


def any_value(random: Random, depth: int) -> Any:
    choice = random.randrange(4 if depth else 2)
    if choice == 2:
        return [any_value(random, depth - 1) for _ in range(random.randrange(3))]
    if choice == 3:
        return {random.choice("ab"): any_value(random, depth - 1) for _ in range(random.randrange(3))}
    numbers = [0, 1, -(1 << 63), (1 << 53) + 1, 1 << 63, 0.1, 1e300, Decimal("1.50"), Decimal("0.1234567890123456789")]
    return random.choice([None, True, "", "1", "é", *numbers])


def comparable(value: Any, kind: Any = None) -> Any:
    """Parquet does not distinguish a missing field from a null, or 1 from 1.0."""
    if isinstance(kind, pa.BaseExtensionType) and value is not None:
        return comparable(json.loads(value, parse_float=Decimal))
    if isinstance(value, dict):
        return {k: comparable(v, kind and kind.field(k).type) for k, v in value.items() if v is not None}
    if isinstance(value, list):
        return [comparable(each, kind and kind.value_type) for each in value]
    if isinstance(value, str) and len(value) > 1:  # the texts of `any_value` are shorter: these are a number's digits
        value = Decimal(value)
    return ("number", Decimal(str(value))) if type(value) in (int, float, Decimal) else value


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*range(1, 5), *only_in_prove(*range(5, 20))])
def test_parquet_without_a_schema_changes_no_value(seed: int) -> None:
    random = Random(seed)
    values = [{"id": at, random.choice("xyz"): any_value(random, seed % 4)} for at in range(80)]
    found = []
    for content in written(records_of(values), PARQUET).values():
        table = pq.ParquetFile(io.BytesIO(content), arrow_extensions_enabled=True).read(use_threads=False)
        assert table["id"].to_pylist() == sorted(table["id"].to_pylist())
        found += [comparable(row, table.schema) for row in table.to_pylist()]
    assert sorted(found, key=lambda row: row["id"]) == list(map(comparable, values))


@pytest.mark.slow
def test_parquet_wraps_plain_values_and_bounds_its_columns() -> None:
    assert rows(written(records_of(["line", {}]), PARQUET)) == [{"value": "line"}, {"value": "{}"}]
    found = written(records_of([{f"{at}-{name}": 1 for name in range(400)} for at in range(4)]), PARQUET)
    assert [len(pq.read_schema(io.BytesIO(content))) for content in found.values()] == [800, 800]


@pytest.mark.parametrize("kind", ["JsonFormat", "ParquetFormat", "AvroFormat"])
def test_an_unwritable_record_is_rejected_alone(kind: str) -> None:
    with pytest.raises(BadRecords) as bad:
        written(records_of([{"a": "x"}, {"a": "\ud800"}, {"a": "y"}, {"a": object()}]), {"format.class": kind})
    assert list(bad.value.reasons) == [1, 3]


def test_one_huge_integer_does_not_turn_the_others_into_text() -> None:
    found = written(records_of([{"n": 1}, {"n": 1 << 63}, {"n": 2}, {"n": 1 << 70}]), PARQUET)
    assert [row["n"] for row in rows(found)] == [1, 2, str(1 << 63), str(1 << 70)]


def test_avro_takes_dotted_names_with_the_setting_that_its_error_names() -> None:
    records = records_of([{"http.status": 200}])
    settings = {"format.class": "AvroFormat"}
    with pytest.raises(BadRecords, match=r"scrub\.invalid\.names=true"):
        written(records, settings)
    (content,) = written(records, {**settings, "scrub.invalid.names": "true"}).values()
    assert list(fastavro.reader(io.BytesIO(content))) == [{"http_status": 200}]


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        (
            [{"id": "none"}, {"id": 1 << 63}, {"id": Decimal("0.10000000000000001")}],
            ["none", "9223372036854775808", "0.10000000000000001"],
        ),
        ([{"ID": 1}, {"id": 2}, {"ID": 3}, {"Id": 4}], [1, 2, 3, 4]),
    ],
)
def test_duckdb_finds_each_value_in_one_column(tmp_path: Path, values: list[Any], expected: list[Any]) -> None:
    for key, content in written(records_of([{"n": n, **each} for n, each in enumerate(values)]), PARQUET).items():
        (tmp_path / key.rpartition("/")[2]).write_bytes(content)
    query = "SELECT list(id ORDER BY n) FROM read_parquet(?, union_by_name = true)"
    assert duckdb.connect().execute(query, [f"{tmp_path}/*.parquet"]).fetchone() == (expected,)


@pytest.mark.parametrize(
    ("items", "expected"),
    [
        ([1, 2.5], [1, 2.5]),
        ([[], [1]], [[], [1]]),
        ([{"a": None}, {"a": 1, "b": "x"}], [{"a": None, "b": None}, {"a": 1, "b": "x"}]),
    ],
)
def test_avro_gives_an_array_the_type_of_all_its_items(items: list[Any], expected: list[Any]) -> None:
    (content,) = written(records_of([{"items": items}]), {"format.class": "AvroFormat"}).values()
    assert list(fastavro.reader(io.BytesIO(content))) == [{"items": expected}]


def test_avro_does_not_round_an_integer_among_fractions() -> None:
    with pytest.raises(BadRecords):
        written(records_of([{"items": [(1 << 60) + 1, 2.5]}]), {"format.class": "AvroFormat"})


def test_avro_gives_the_fields_of_a_log_record_valid_names() -> None:
    line = {"timestamp": 1, "severity": "info", "message": "a"}
    records = records_of([line | {"@timestamp": "t", "log.level": "INFO", "log_level": "own"}])
    (content,) = written(records, {"format.class": "AvroFormat"}).values()
    renamed = {"x_40timestamp": "t", "log_level_": "INFO", "log_level": "own"}
    assert list(fastavro.reader(io.BytesIO(content))) == [line | renamed]
