"""Records in both directions between our serdes and Confluent's Python serializers, through our registry."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from random import Random
from typing import Any
from uuid import UUID

import pytest
from confluent_kafka.schema_registry import Schema as ConfluentSchema
from confluent_kafka.schema_registry import SchemaReference as ConfluentReference
from confluent_kafka.schema_registry import (
    SchemaRegistryClient,
    header_schema_id_serializer,
    topic_record_subject_name_strategy,
)
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.common.protobuf import decimal_to_protobuf, protobuf_to_decimal
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import message_factory

from moldau.serialization.errors import InvalidData
from moldau.serialization.registry_client import SchemaReference
from moldau.serialization.schema_cache import SchemaCache
from moldau.serialization.schemas import parse
from moldau.serialization.serdes import RegistryDeserializer, RegistrySerializer
from tests.support.registry.registry_api import Api

CacheOf = Callable[..., SchemaCache]
CONTEXT = SerializationContext("orders", MessageField.VALUE)
MOMENT = datetime(1969, 7, 20, 22, 17, 40, 123456, timezone(timedelta(hours=2)))

PLACE = '{"type":"record","name":"shop.Place","fields":[{"name":"city","type":"string"}]}'
AVRO_FIELDS: dict[str, tuple[Any, Any]] = {
    "id": ("int", -7),
    "price": (
        {"type": "bytes", "logicalType": "decimal", "precision": 40, "scale": 2},
        Decimal("-" + "9" * 38 + ".50"),
    ),
    "fee": (
        {"type": "fixed", "name": "Fee", "size": 4, "logicalType": "decimal", "precision": 9, "scale": 3},
        Decimal("-1.280"),
    ),
    "at": (["null", {"type": "long", "logicalType": "timestamp-micros"}], MOMENT),
    "local": ({"type": "long", "logicalType": "local-timestamp-millis"}, datetime(9999, 12, 31, 1, 2, 3, 4000)),
    "day": ({"type": "int", "logicalType": "date"}, date(1, 1, 1)),
    "opens": ({"type": "int", "logicalType": "time-millis"}, time(23, 59, 59, 999000)),
    "key": ({"type": "string", "logicalType": "uuid"}, UUID(int=5)),
    "raw": ("bytes", b"\0\xff"),
    "places": ({"type": "map", "values": {"type": "array", "items": "shop.Place"}}, {"ü": [{"city": "Rome"}]}),
}
ORDER = {name: value for name, (_, value) in AVRO_FIELDS.items()}
PLACE_PROTO = 'syntax = "proto3"; package shop; message Place { string city = 1; }'
PROTO = """
syntax = "proto3"; package shop;
import "place.proto"; import "confluent/type/decimal.proto"; import "google/type/date.proto";
import "google/protobuf/timestamp.proto"; import "google/protobuf/duration.proto";
import "google/protobuf/wrappers.proto";
message First { string name = 1; }
message Outer {
  message Order {
    enum State { NEW = 0; DONE = 1; }
    uint64 id = 1; confluent.type.Decimal price = 2; google.protobuf.Timestamp at = 3;
    google.protobuf.Duration took = 4; google.type.Date day = 5; google.protobuf.Int32Value count = 6;
    optional string note = 7; State state = 8; map<string, Place> places = 9; repeated bytes raw = 10;
  }
}
"""
MESSAGE = {
    "id": 2**64 - 1,
    "price": Decimal("-1.280"),
    "at": MOMENT,
    "took": timedelta(seconds=-1.5),
    "day": date(2024, 2, 29),
    "count": 0,
    "note": None,
    "state": "DONE",
    "places": {"a": {"city": "Rome"}, "b": {"city": ""}},
    "raw": [b"\xff"],
}


def record(*fields: dict[str, Any], name: str = "shop.Order") -> str:
    return json.dumps({"type": "record", "name": name, "fields": list(fields)})


AVRO = record(*({"name": name, "type": type_} for name, (type_, _) in AVRO_FIELDS.items()))


@pytest.fixture
def confluent(api: Api) -> Iterator[SchemaRegistryClient]:
    with SchemaRegistryClient({"url": api.listener.url}) as client:
        yield client


def test_avro_logical_types_and_references_interoperate_with_confluent(
    api: Api, confluent: SchemaRegistryClient, cache_of: CacheOf
) -> None:
    api.register("place", PLACE)
    cache = cache_of()
    reference = ("shop.Place", "place", 1)
    theirs = AvroSerializer(confluent, ConfluentSchema(AVRO, "AVRO", [ConfluentReference(*reference)]))(ORDER, CONTEXT)
    ours = RegistrySerializer(cache, "AVRO", "orders", AVRO, [SchemaReference(*reference)])(ORDER)
    assert ours == theirs
    assert AvroDeserializer(confluent)(ours, CONTEXT) == ORDER
    read = RegistryDeserializer(cache, "AVRO")(theirs)
    assert read == ORDER
    assert (str(read["fee"]), read["at"].tzinfo) == ("-1.280", UTC)


def test_avro_is_read_across_a_schema_change_as_by_confluent(
    confluent: SchemaRegistryClient, cache_of: CacheOf
) -> None:
    old = record({"name": "id", "type": "int"}, {"name": "gone", "type": "string", "default": "-"})
    new = record(
        {"name": "id", "type": "long"}, {"name": "tags", "type": {"type": "array", "items": "int"}, "default": [1]}
    )
    cache = cache_of()
    first = AvroSerializer(confluent, old)({"id": 1, "gone": "x"}, CONTEXT)
    second = RegistrySerializer(cache, "AVRO", "orders", new)({"id": 2**40, "tags": ()})
    ours = RegistryDeserializer(cache, "AVRO", reader_schema=new)
    theirs = AvroDeserializer(confluent, new)
    expected = [{"id": 1, "tags": [1]}, {"id": 2**40, "tags": []}]
    assert [ours(first), ours(second)] == [theirs(first, CONTEXT), theirs(second, CONTEXT)] == expected


def test_avro_bytes_have_no_length(confluent: SchemaRegistryClient, cache_of: CacheOf) -> None:
    cache = cache_of()
    schema = parse("AVRO", '"bytes"')
    theirs = AvroSerializer(confluent, '"bytes"')(b"\2a", CONTEXT)
    assert RegistrySerializer(cache, "AVRO", "orders", '"bytes"')(b"\2a") == theirs == b"\0\0\0\0\1\2a"
    assert RegistryDeserializer(cache, "AVRO")(theirs) == b"\2a"
    assert (schema.decode(b"\2a"), schema.encode("\2a")) == ("\2a", b"\2a")


def order_class() -> Any:
    linked = parse("PROTOBUF", PROTO, [("place.proto", PLACE_PROTO)]).linked  # type: ignore[attr-defined,list-item]
    return message_factory.GetMessageClass(linked.pool.FindMessageTypeByName("shop.Outer.Order"))


@pytest.mark.slow
@pytest.mark.parametrize("normalize", [False, True])
def test_confluent_reads_our_protobuf(
    api: Api, confluent: SchemaRegistryClient, cache_of: CacheOf, normalize: bool
) -> None:
    api.register("place.proto", PLACE_PROTO, schemaType="PROTOBUF")
    cache = cache_of({"normalize.schemas": normalize})
    references = [SchemaReference("place.proto", "place.proto", 1)]
    data = RegistrySerializer(cache, "PROTOBUF", "orders", PROTO, references, message_name="shop.Outer.Order")(MESSAGE)
    read = ProtobufDeserializer(order_class(), {}, confluent)(data, CONTEXT)
    assert (read.id, protobuf_to_decimal(read.price), read.at.ToDatetime(UTC)) == (2**64 - 1, Decimal("-1.28"), MOMENT)
    assert (read.took.seconds, read.took.nanos, read.day.day, read.state) == (-1, -500_000_000, 29, 1)
    assert (read.HasField("count"), read.HasField("note"), sorted(read.places)) == (True, False, ["a", "b"])


@pytest.mark.slow
@pytest.mark.parametrize("in_header", [False, True])
def test_we_read_the_protobuf_of_confluent(confluent: SchemaRegistryClient, cache_of: CacheOf, in_header: bool) -> None:
    message = order_class()(id=2**64 - 1, state=1, raw=[b"\xff"], count={}, day={"year": 2024, "month": 2, "day": 29})
    message.price.MergeFromString(decimal_to_protobuf(Decimal("-1.28"), 3).SerializeToString())
    message.at.FromDatetime(MOMENT)
    message.took.FromTimedelta(timedelta(seconds=-1.5))
    message.places["a"].city = "Rome"
    message.places["b"].city = ""
    context = SerializationContext("orders", MessageField.VALUE, [])
    settings = {"schema.id.serializer": header_schema_id_serializer} if in_header else {}
    data = ProtobufSerializer(type(message), confluent, settings)(message, context)
    assert data is not None
    assert bool(context.headers) == in_header
    value, _, name = RegistryDeserializer(cache_of(), "PROTOBUF").read(data, context.headers)
    assert (value, name) == (MESSAGE, "shop.Outer.Order")


def test_json_schema_is_validated_with_references_and_across_a_change(
    api: Api, confluent: SchemaRegistryClient, cache_of: CacheOf
) -> None:
    api.register("price", '{"$id":"http://shop/price.json","type":"number","minimum":0}', schemaType="JSON")
    reference = ("http://shop/price.json", "price", 1)
    old = {"title": "Order", "properties": {"price": {"$ref": reference[0]}}, "additionalProperties": False}
    new = old | {"properties": old["properties"] | {"at": {"type": "string"}}}  # type: ignore[operator]
    cache = cache_of({"json.fail.invalid.schema": True, "value.subject.name.strategy": "TopicRecordNameStrategy"})
    settings = {"subject.name.strategy": topic_record_subject_name_strategy}
    schema = ConfluentSchema(json.dumps(old), "JSON", [ConfluentReference(*reference)])
    first = JSONSerializer(schema, confluent, conf=settings)({"price": 1.5}, CONTEXT)
    write = RegistrySerializer(cache, "JSON", "orders", json.dumps(new), [SchemaReference(*reference)])
    read = RegistryDeserializer(cache, "JSON")
    second = write({"price": Decimal("2.50"), "at": MOMENT})
    assert api.get("/subjects/orders-Order/versions") == [1, 2]
    expected = {"price": 2.5, "at": "1969-07-20T22:17:40.123456+02:00"}
    assert JSONDeserializer(None, schema_registry_client=confluent)(second, CONTEXT) == read(second) == expected
    assert read(first) == {"price": 1.5}
    exact = {"price": Decimal("0.12345678901234567890123")}
    assert read(write(exact)) == exact
    for value, problem in [
        ({"price": -1}, "price: -1 is less"),
        ({"price": float("nan")}, "cannot represent the number nan"),
    ]:
        with pytest.raises(InvalidData, match=problem):
            write(value)
    assert first is not None
    with pytest.raises(InvalidData, match="less than the minimum"):
        read(first.replace(b"1.5", b"-1"))


def test_null_passes_and_data_of_another_format_is_rejected(api: Api, cache_of: CacheOf) -> None:
    cache = cache_of()
    read = RegistryDeserializer(cache, "PROTOBUF", "t")
    write = RegistrySerializer(cache, "AVRO", "t", '"int"')
    assert (read(None), write(None), api.get("/subjects")) == (None, None, [])
    for data, problem in [
        (b"", "has only 0 bytes"),
        (b'{"id": 7}', "unknown magic byte"),
        (b"\0\xff\xff\xff\xff", "not a schema id"),
        (write(7), "of type AVRO, not PROTOBUF"),
    ]:
        with pytest.raises(InvalidData, match=problem):
            read(data)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["AVRO", "PROTOBUF", "JSON"])
def test_a_damaged_payload_raises_nothing_but_invalid_data(api: Api, cache_of: CacheOf, kind: str) -> None:
    api.register("shop.Place", PLACE)
    api.register("place.proto", PLACE_PROTO, schemaType="PROTOBUF")
    text, names, value, message = {
        "AVRO": (AVRO, ["shop.Place"], ORDER, ""),
        "PROTOBUF": (PROTO, ["place.proto"], MESSAGE, "shop.Outer.Order"),
        "JSON": ("{}", [], ORDER, ""),
    }[kind]
    cache = cache_of()
    random = Random(1)
    invalid = 0
    references = [SchemaReference(name, name, 1) for name in names]
    data = RegistrySerializer(cache, kind, "t", text, references, message_name=message)(value)
    assert data is not None
    read = RegistryDeserializer(cache, kind)
    for _ in range(1500):
        start = random.randrange(5, len(data))
        noise = random.choice([random.randbytes(random.randrange(3)), b"\xff" * random.randrange(12) + b"\x7f"])
        try:
            read(data[:start] + noise + data[start + random.choice([0, 1, len(noise), 999]) :])
        except InvalidData:
            invalid += 1
    assert invalid > 500
