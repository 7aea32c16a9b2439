"""The columns that a SQL table reads from Avro, Protobuf and JSON Schema equal those of its rows."""

import io
import json
from random import Random

import fastavro
import pytest
from duckdb.sqltypes import DuckDBPyType

from moldau.serialization.changes.payloads import registry_payload
from moldau.serialization.structs.memory_registry import MemoryRegistryClient, memory_cache
from moldau.serialization.structs.registry import StructRegistry
from moldau.serialization.wire_format import prefix
from moldau.streams.sql.topics.rows import SqlRows
from moldau.streams.sql.topics.schema_batches import schema_projection
from tests.streams.columnar import test_avro_projection as avro
from tests.streams.columnar import test_protobuf_projection as protobuf
from tests.support.scale import seed_range

pytestmark = pytest.mark.slow

TYPES = ["TINYINT", "BIGINT", "DOUBLE", "BOOLEAN", "TEXT", "TIMESTAMP", "TIMESTAMPTZ", "DATE", "UUID"]
TYPES += ["DEC(3, 1)", "DEC(6, 2)", "DEC(38, 4)"]


def avro_record(**field):
    return {"type": "record", "name": "R", "fields": [{"name": "k", "type": "int"}, {"name": "a", **field}]}


def avro_payload(schema, cell):
    fastavro.schemaless_writer(out := io.BytesIO(), avro.stored(schema), {"k": 1, "a": cell})
    return out.getvalue()


def avro_cases(dice):
    days = avro.Kind({"type": "int", "connect.name": "io.debezium.time.Date"}, lambda _: 3, [])
    for kind in (*avro.KINDS, days):
        schema = avro_record(type=["null", kind.schema])
        yield json.dumps(schema), [avro_payload(schema, cell) for cell in (None, kind.make(dice), kind.make(dice))]


def protobuf_cases(dice):
    return (protobuf.random_messages(dice, {"a": kind}) for kind in protobuf.KINDS + protobuf.HARD_KINDS)


def json_cases(_dice):
    cells = [3, 300.5, True, "2024-02-29", "00000000-0000-0000-0000-000000000001"]
    for column in ({}, {"type": "integer", "title": "org.apache.kafka.connect.data.Date"}):
        schema = {"type": "object", "properties": {"a": column}}
        yield json.dumps(schema), [json.dumps({"a": cell}).encode() for cell in cells]


def registry_with(schema_type, *texts):
    client = MemoryRegistryClient()
    registry = StructRegistry(memory_cache(client))
    registry.fetch({client.register("in-value", text, schema_type) for text in texts})
    return registry


def projected_count(rows, needed, registry, payloads):
    """Compare the two ways to read each value, and return how many were read by column."""
    count = 0
    for value in (prefix(1) + payload for payload in payloads):
        projection = schema_projection(rows, needed, registry)  # A JSON reader would pause after a failure.
        if (columns := projection.read(avro.records_of([value]).all_spans())) is not None:
            avro.assert_same_columns(columns, [rows.row(registry_payload(registry, value, rows.schema))], rows.value)
            count += 1
    return count


@pytest.mark.parametrize("seed", seed_range("schema_batches_seeds", test=1, prove=100))
@pytest.mark.parametrize(("form", "cases"), [("AVRO", avro_cases), ("PROTOBUF", protobuf_cases), ("JSON", json_cases)])
def test_columns_equal_rows_for_all_pairs_of_types(form, cases, seed):
    dice = Random(seed)
    projected = set()
    for text, payloads in cases(dice):
        registry = registry_with(form, text)
        for kind in TYPES:
            name = "a" if form == "JSON" else dice.choice("aA")
            columns = {name: DuckDBPyType(kind), "absent": DuckDBPyType(kind)}
            rows = SqlRows("Row", columns, required=[name] * dice.randrange(2), time_zone="Asia/Tokyo")
            needed = list(rows.value.schema) if dice.random() < 0.8 else []
            if projected_count(rows, needed, registry, payloads):
                projected.add(kind)
    assert projected >= set(TYPES) - {"DEC(3, 1)", "DEC(6, 2)"}


@pytest.mark.parametrize(
    ("field", "count"),
    [
        ({"type": ["null", "long"]}, 1),
        ({"name": "b", "type": ["null", "long"], "default": None}, 1),
        ({"name": "A", "type": ["null", "long"], "default": None}, 0),
        ({"name": "b", "type": "long", "default": 7}, 0),
        ({"name": "b", "type": "long", "aliases": ["a"]}, 0),
        ({"type": "float"}, 0),
    ],
)
def test_older_avro_values_are_read_by_column_unless_the_tables_schema_changes_them(field, count):
    written = avro_record(type="long")
    registry = registry_with("AVRO", json.dumps(written), json.dumps(avro_record(**field)))
    columns = dict.fromkeys(["k", field.get("name", "a")], DuckDBPyType("DOUBLE"))
    rows = SqlRows("Row", columns, schema=registry.schema_of(prefix(2)))
    assert projected_count(rows, list(rows.value.schema), registry, [avro_payload(written, (1 << 40) + 1)]) == count
