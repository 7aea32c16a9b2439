"""The columns of topics with schemas."""

from __future__ import annotations

import json
from contextlib import closing
from datetime import UTC, date, datetime, time
from decimal import Decimal

import pytest

from moldau import sql
from moldau.serialization.schemas import parse
from moldau.serialization.wire_format import VALUE_HEADER, prefix
from tests.support.registry.memory_registry import MemoryTopic
from tests.support.registry.registry_api import Api
from tests.support.stored_topics import Sent, amid

pytestmark = pytest.mark.slow

NOON, NOON_TEXT = datetime(2026, 1, 1, 12, tzinfo=UTC), "2026-01-01T12:00:00Z"


@pytest.fixture(scope="module")
def registry():
    with closing(Api(MemoryTopic())) as api:
        yield api


@pytest.fixture(scope="module")
def database(topics, registry):
    settings = {"schema.registry.url": f"http://{registry.listener.address}"}
    with sql.connect(topics.bootstrap, settings=settings) as database:
        yield database


def encoded(registry: Api, subject: str, kind: str, text: str, value) -> bytes:
    return prefix(registry.register(subject, text, schemaType=kind)) + parse(kind, text).encode(value)


def avro(**fields) -> str:
    listed = [{"name": name, "type": ["null", kind], "default": None} for name, kind in fields.items()]
    return json.dumps({"type": "record", "name": "Row", "fields": listed})


@pytest.mark.parametrize(
    ("kind", "text", "value", "row"),
    [
        (
            "AVRO",
            avro(
                price={"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2},
                at={"type": "long", "logicalType": "timestamp-millis"},
                opens={"type": "int", "logicalType": "time-millis"},
                day={"type": "int", "connect.name": "io.debezium.time.Date"},
                data="bytes",
                counts={"type": "map", "values": "int"},
                next="Row",
            ),
            {"price": "12.50", "at": NOON_TEXT, "opens": "08:00", "day": 1, "data": "\xff", "counts": {"a": 1}},
            (Decimal("12.50"), NOON, time(8), date(1970, 1, 2), b"\xff", {"a": 1}, None),
        ),
        (
            "PROTOBUF",
            'syntax = "proto3"; import "google/protobuf/timestamp.proto"; message Row { uint64 id = 1; bytes data = 2;'
            "google.protobuf.Timestamp at = 3; repeated string days = 4; map<string, int32> counts = 5; }",
            {"id": 2**64 - 1, "data": "/w==", "at": NOON_TEXT, "days": ["2026-01-01"]},
            (2**64 - 1, b"\xff", NOON, ["2026-01-01"], {}),
        ),
        (
            "JSON",
            '{"properties": {"at": {"type": "string", "format": "date-time"}, "n": {"type": ["integer", "null"]}}}',
            {"at": NOON_TEXT},
            (NOON, None),
        ),
    ],
    ids=["avro", "protobuf", "json"],
)
def test_a_schema_gives_the_columns_even_of_an_empty_topic(topics, registry, database, kind, text, value, row) -> None:
    topic = topics.new()
    data = encoded(registry, f"{topic}-value", kind, text, value)
    assert database.column_names(topic)[:-5] == list(parse(kind, text).fields)
    key = encoded(registry, f"{topic}-key", "AVRO", '"string"', "k")
    topics.append(topic, [Sent(data, key), Sent(data[5:], key, headers={VALUE_HEADER: data[:5]})])
    assert [cells[:-4] for cells in database.query(f"FROM {topic}").rows()] == [(*row, "k")] * 2


def test_each_record_is_read_with_its_own_schema(topics, registry, database) -> None:
    topic = topics.new()
    old = encoded(registry, f"{topic}-value", "AVRO", avro(n="int", gone="string"), {"n": 1, "gone": "x"})
    new = encoded(registry, f"{topic}-value", "AVRO", avro(n="double"), {"n": 0.5})
    topics.append(topic, amid(new, old, new + b"x", prefix(99) + b"x"))
    result = database.query(f"SELECT sum(n), max(gone) FROM {topic}")
    assert (result.rows(), result.unreadable) == ([(151, "x")], {topic: 2})
    with pytest.raises(sql.QueryError, match="no registry is set"):
        sql.query(f"FROM {topic}", bootstrap_servers=topics.bootstrap)


def test_the_schema_inside_a_record_is_used(topics, database) -> None:
    day = {"field": "day", "type": "int32", "name": "org.apache.kafka.connect.data.Date"}
    topic = topics.new([{"schema": {"type": "struct", "fields": [day]}, "payload": {"day": 1}}])
    assert database.query(f"SELECT day FROM {topic}").rows() == [(date(1970, 1, 2),)]


def test_older_records_get_the_defaults_and_aliases_of_the_newest_schema(topics, registry, database) -> None:
    def schema(*fields) -> str:
        children = {"name": "children", "type": ["null", {"type": "array", "items": "Row"}], "default": None}
        return json.dumps({"type": "record", "name": "Row", "fields": [*fields, children]})

    topic, value = topics.new(), {"cost": 19.99, "children": [{"cost": 1}]}
    topics.append(
        topic, [encoded(registry, f"{topic}-value", "AVRO", schema({"name": "cost", "type": "float"}), value)]
    )
    day = {"name": "day", "type": {"type": "int", "logicalType": "date"}, "default": 1}
    registry.register(f"{topic}-value", schema({"name": "price", "type": "float", "aliases": ["cost"]}, day))
    rows = database.query(f"SELECT day, children[1].price FROM {topic} WHERE price = 19.99 AND cost = price").rows()
    assert rows == [(date(1970, 1, 2), 1)]


def test_only_the_timestamps_of_debezium_have_no_zone(topics, database) -> None:
    names = {
        "a": "io.debezium.time.Timestamp",
        "b": "org.apache.kafka.connect.data.Timestamp",
        "c": "io.debezium.time.NanoTimestamp",
    }
    fields = [{"field": field, "type": "int64", "name": name} for field, name in names.items()]
    topic = topics.new([{"schema": {"type": "struct", "fields": fields}, "payload": dict.fromkeys(names, 1)}])
    assert database.query(f"FROM {topic}").types[:3] == ["TIMESTAMP", "TIMESTAMP WITH TIME ZONE", "TIMESTAMP"]
