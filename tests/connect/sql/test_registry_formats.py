"""Whole jobs in Avro, Protobuf and JSON Schema, with Confluent's serializers on the other side of the topic."""

from __future__ import annotations

import json
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any
from uuid import UUID

import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry import header_schema_id_serializer as in_header
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

from tests.connect.sql.conftest import Target
from tests.support.apps.connect_rig import ConnectRig
from tests.support.registry.confluent_serdes import CONVERTERS, deserialized, serialized

pytestmark = pytest.mark.slow
formats = pytest.mark.parametrize("kind", CONVERTERS)

AT = datetime(2026, 3, 1, 12, 0, 0, 123456, UTC)
CODE = "6f2c1f6e-8a3b-4c57-9a58-0d7d5d6f3a11"


def _converter(side: str, kind: str, registry: str) -> dict[str, str]:
    return {f"{side}.converter": CONVERTERS[kind], f"{side}.converter.schema.registry.url": registry}


def _source(target: Target, **more: str) -> dict[str, str]:
    own = {"connection.url": target.url, "mode": "incrementing", "table.whitelist": "lines", "topic.prefix": ""}
    return {"name": "in", "connector.class": "JdbcSource", **own, **more}


def _sink(target: Target, **more: str) -> dict[str, str]:
    own = {"connection.url": target.url, "table.name.format": "copy", "auto.create": "true", "auto.evolve": "true"}
    return {"name": "out", "connector.class": "JdbcSink", "topics": "lines", **own, **more}


@formats
def test_a_table_of_postgresql_is_copied(rig: ConnectRig, postgresql: Target, registry: str, kind: str) -> None:
    postgresql.sql(
        f"""CREATE TABLE lines (
            id bigint PRIMARY KEY, small int2, price numeric(40, 2), free numeric, flag bool, double float8, note text,
            bytes bytea, day date, clock time, at timestamptz, code uuid, tags text[]
        );
        INSERT INTO lines VALUES
        (1, 0, {"9" * 38}.5, 0.{"1" * 70}, false, 0.1, '', '\\x00ff', '0001-01-01', '23:59:59.999999',
         '{AT}', '{CODE}', '{{ü}}'),
        (2, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, '{{}}')"""
    )
    converters = _converter("key", kind, registry) | _converter("value", kind, registry)
    more = {"key.columns": "id", "timestamp.granularity": "micros_logical", "errors.tolerance": "all"}
    assert rig.once(_source(postgresql, **converters, **more)).failure is None
    postgresql.sql(
        """ALTER TABLE lines ADD added int;
        INSERT INTO lines (id, day) VALUES (3, 'infinity');
        INSERT INTO lines (id, free, tags, added) VALUES (4, 'NaN', '{}', 7)"""
    )
    task = rig.once(_source(postgresql, **converters, **more))
    assert (task.failure, task.skipped) == (None, 1)

    names = "id, small, price, free, flag, double, note, bytes, day, clock, at, code, tags, added"
    selected = names.replace("free", "free::text").replace("code", "code::text")
    rows = postgresql.sql(f"SELECT {selected} FROM lines WHERE id <> 3 ORDER BY id")
    read = deserialized(registry, "lines", rig.values())
    assert [tuple(map(value.get, names.split(", "))) for value in read] == rows

    keyed = {"insert.mode": "upsert", "pk.mode": "record_key", "pk.fields": "id"}
    assert rig.once(_sink(postgresql, **converters, **keyed)).failure is None
    assert postgresql.sql(f"SELECT {selected} FROM copy ORDER BY id") == rows
    assert postgresql.sql("SELECT DISTINCT pg_typeof(free)::text FROM copy") == [("numeric",)]


def test_the_schema_of_a_sqlite_table_does_not_follow_its_values(
    rig: ConnectRig, sqlite: Target, registry: str
) -> None:
    sqlite.sql("CREATE TABLE lines (id INTEGER PRIMARY KEY, price DECIMAL(10, 2), day DATE, anything)")
    sqlite.sql("INSERT INTO lines VALUES (1, 2, NULL, 7), (2, 2.5, '2026-03-01', 'x')")
    config = _source(sqlite, **_converter("value", "AVRO", registry), **{"batch.max.rows": "1"})
    assert rig.once(config).failure is None
    assert deserialized(registry, "lines", rig.values()) == [
        {"id": 1, "price": 2.0, "day": None, "anything": "7"},
        {"id": 2, "price": 2.5, "day": date(2026, 3, 1), "anything": "x"},
    ]


def _avro(*more: dict[str, Any]) -> str:
    fields = [
        {"name": "price", "type": {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}},
        {"name": "at", "type": {"type": "long", "logicalType": "timestamp-micros"}},
        {"name": "code", "type": {"type": "string", "logicalType": "uuid"}},
    ]
    return json.dumps({"type": "record", "name": "Order", "fields": [*fields, *more]})


def _protobuf(more: str = "") -> str:
    files = ("confluent/type/decimal", "google/protobuf/timestamp", "google/type/date")
    fields = "confluent.type.Decimal price = 1; google.protobuf.Timestamp at = 2; string code = 3;"
    return (
        'syntax = "proto3";'
        + "".join(f'import "{each}.proto";' for each in files)
        + f"message Order {{ {fields} {more} }}"
    )


def _json(**more: Any) -> str:
    fields = {"price": {"type": "number"}, "at": {"type": "string", "format": "date-time"}, "code": {"type": "string"}}
    return json.dumps({"title": "Order", "type": "object", "properties": fields | more, "additionalProperties": False})


# Two versions of the schema, the value of the first, and the day that the second adds.
ORDERS = {
    "AVRO": (
        _avro(),
        _avro({"name": "day", "type": ["null", {"type": "int", "logicalType": "date"}], "default": None}),
        {"price": Decimal("19.99"), "at": AT, "code": UUID(CODE)},
        AT.date(),
    ),
    "PROTOBUF": (
        _protobuf(),
        _protobuf("google.type.Date day = 4;"),
        {"price": {"value": (1999).to_bytes(2), "scale": 2}, "at": AT, "code": CODE},
        {"year": 2026, "month": 3, "day": 1},
    ),
    "JSON": (
        _json(),
        _json(day={"type": "string", "format": "date"}),
        {"price": 19.99, "at": AT.isoformat(), "code": CODE},
        "2026-03-01",
    ),
}


@formats
def test_confluents_records_fill_a_table_across_a_schema_change(
    rig: ConnectRig, postgresql: Target, registry: str, kind: str
) -> None:
    first, second, value, day = ORDERS[kind]
    for text, each in ((first, value), (second, value | {"day": day})):
        rig.produce(serialized(registry, kind, "lines", text, each))
        assert rig.once(_sink(postgresql, **_converter("value", kind, registry))).failure is None
    price = 19.99 if kind == "JSON" else Decimal("19.99")
    assert postgresql.sql("SELECT * FROM copy ORDER BY day DESC") == [
        (price, AT, CODE, None),
        (price, AT, CODE, AT.date()),
    ]


def test_the_schema_id_may_be_in_a_header(rig: ConnectRig, sqlite: Target, registry: str) -> None:
    context = SerializationContext("lines", MessageField.VALUE, [])
    text = json.dumps({"type": "record", "name": "R", "fields": [{"name": name, "type": "int"} for name in "abcde"]})
    with SchemaRegistryClient({"url": registry}) as client:
        write = AvroSerializer(client, text, conf={"schema.id.serializer": in_header})
        rig.produce(write(dict(zip("abcde", range(5), strict=True)), context), context.headers)  # it starts with 0
    assert rig.once(_sink(sqlite, **_converter("value", "AVRO", registry))).failure is None
    assert sqlite.sql("SELECT * FROM copy") == [(0, 1, 2, 3, 4)]
