"""Examples that are made from a schema can be encoded with it, and show what the schema offers."""

from __future__ import annotations

import json
from random import Random
from typing import Any

import jsonschema
import pytest

from moldau.serialization.schemas import ReferencedText, parse
from moldau.serialization.schemas.errors import SchemaError
from tests.support.registry import avro_schemas, json_schemas, protobuf_schemas

NOW_MS = 1_709_210_096_789
NOW = "2024-02-29T12:34:56Z"
SEEDS = range(150)


def example(kind: str, schema: Any, *references: ReferencedText) -> Any:
    """The example, after it was encoded and decoded once."""
    parsed = parse(kind, schema if kind == "PROTOBUF" else json.dumps(schema), references)
    value = json.loads(json.dumps(parsed.example(NOW_MS), allow_nan=False))
    parsed.decode(parsed.encode(value))
    return value


def record(name: str, **fields: Any) -> dict[str, Any]:
    return {"type": "record", "name": name, "fields": [{"name": key, "type": each} for key, each in fields.items()]}


def test_random_avro_schemas_have_an_example_unless_they_are_endless() -> None:
    for seed in SEEDS:
        text = json.dumps(avro_schemas.SchemaMaker(Random(seed)).record())
        try:
            schema: Any = parse("AVRO", text, strict=False)  # as it is stored: some defaults are invalid
        except SchemaError:
            continue
        try:
            value = schema.example(NOW_MS)
        except SchemaError:
            with pytest.raises(avro_schemas.Endless):
                avro_schemas.ValueMaker(Random(seed)).value(schema.type)
        else:
            schema.decode(schema.encode(value))


@pytest.mark.slow
def test_random_protobuf_schemas_have_an_example() -> None:
    for seed in SEEDS:
        assert isinstance(example("PROTOBUF", protobuf_schemas.text(protobuf_schemas.schema(Random(seed)))), dict), seed


@pytest.mark.slow
def test_random_json_schemas_have_an_example_whenever_guessing_finds_one() -> None:
    for seed in SEEDS:
        random = Random(seed)
        schema = json_schemas.SchemaMaker(random).document()
        validator = jsonschema.Draft201909Validator(schema)
        try:
            value = parse("JSON", json.dumps(schema)).example(NOW_MS)
        except SchemaError:
            guesses = json_schemas.ValueMaker(random, schema)
            assert not any(validator.is_valid(guesses.value(schema)) for _ in range(20)), seed
        else:
            assert validator.is_valid(value), seed


@pytest.mark.parametrize(
    ("base", "logical", "expected"),
    [
        ({"type": "int"}, "date", NOW[:10]),
        ({"type": "int"}, "time-millis", "12:34:56"),
        ({"type": "long"}, "timestamp-nanos", NOW),
        ({"type": "long"}, "local-timestamp-micros", NOW[:-1]),
        ({"type": "bytes", "precision": 9, "scale": 2}, "decimal", "1.50"),
        ({"type": "fixed", "name": "F", "size": 1, "precision": 2, "scale": 2}, "decimal", "0.50"),
        ({"type": "fixed", "name": "F", "size": 16}, "uuid", "123e4567-e89b-12d3-a456-426614174000"),
        ({"type": "fixed", "name": "F", "size": 12}, "duration", "\0" * 12),
        ({"type": "bytes"}, "big-decimal", "\x02\x0f\x02"),
        ({"type": "long"}, "unknown", 1),
    ],
)
def test_avro_logical_types_get_fitting_examples(base: dict[str, Any], logical: str, expected: Any) -> None:
    assert example("AVRO", base | {"logicalType": logical}) == expected


def test_avro_examples_handle_defaults_unions_references_and_recursion() -> None:
    schema = record(
        "Node",
        customer=["null", "Customer"],
        amount=["null", "int", "double"],
        next=["Node", "null"],
        children={"type": "array", "items": "Node"},
    )
    schema["fields"].append({"name": "day", "type": {"type": "int", "logicalType": "date"}, "default": 1})
    customer = ReferencedText("Customer", json.dumps(record("Customer", contactEmail="string")))
    assert example("AVRO", schema, customer) == {
        "customer": {"contactEmail": "ann@example.com"},
        "amount": {"int": 1},
        "next": None,
        "children": [],
        "day": "1970-01-02",
    }


def test_exponential_schemas_give_a_small_example_or_an_error() -> None:
    required: Any = record("R0", a="int")
    optional = required
    for level in range(1, 40):
        required = record(f"R{level}", a=required, b=f"R{level - 1}")
        optional = record(f"R{level}", a=["null", optional], b=["null", f"R{level - 1}"])
    assert len(json.dumps(example("AVRO", optional))) < 20_000
    with pytest.raises(SchemaError, match="too large for an example"):
        example("AVRO", required)
    with pytest.raises(SchemaError, match="too large for an example"):
        example("JSON", {"type": "string", "minLength": 10**12})


def test_protobuf_examples_handle_oneofs_maps_imports_and_well_known_types() -> None:
    text = """syntax = "proto3";
    import "google/protobuf/timestamp.proto"; import "google/protobuf/wrappers.proto"; import "money.proto";
    import "google/protobuf/any.proto"; import "google/protobuf/struct.proto"; import "confluent/type/decimal.proto";
    message Order {
      enum State { UNSPECIFIED = 0; PAID = 1; }
      State state = 1; oneof payment { Order again = 2; string card = 3; string iban = 4; }
      map<bool, Money> totals = 5; repeated Order parts = 6; google.protobuf.Timestamp at = 7;
      google.protobuf.Int64Value count = 8; google.protobuf.Any any = 9; google.protobuf.Struct more = 10;
      confluent.type.Decimal price = 11; repeated bytes blobs = 12;
    }"""
    money = ReferencedText(
        "money.proto", 'syntax = "proto2"; message Money { required int32 cents = 1 [default = 7]; }'
    )
    assert example("PROTOBUF", text, money) == {
        "state": "PAID",
        "card": "card",
        "totals": {"true": {"cents": 7}},
        "at": NOW,
        "count": 1,
        "any": {},
        "more": {"key": "text"},
        "price": {"value": "AJY=", "precision": 3, "scale": 2},
        "blobs": ["Ynl0ZXM="],
    }


@pytest.mark.parametrize(
    ("schema", "expected"),
    [
        ({"type": "string", "format": "date-time"}, NOW),
        ({"type": "string", "pattern": r"^[A-Z]{2}-\d{3,}$", "minLength": 7}, "AA-1111"),
        ({"type": "string", "minLength": 6}, "textxx"),
        ({"type": "integer", "exclusiveMinimum": 10, "multipleOf": 5}, 15),
        ({"type": "number", "exclusiveMinimum": 0, "exclusiveMaximum": 1}, 0.5),
        ({"$id": "https://example.com/node#", "type": "object", "properties": {"up": {"$ref": "#"}}}, {}),
        ({"type": "integer", "exclusiveMaximum": -3}, -4),
        ({"type": "integer", "default": "wrong", "examples": [42]}, 42),
        ({"oneOf": [{"type": "null"}, {"enum": ["a", "b"], "default": "b"}]}, "b"),
        ({"items": {"type": "integer"}, "minItems": 3, "uniqueItems": True}, [1, 2, 0]),
        ({"type": "object", "additionalProperties": {"type": "boolean"}}, {"key": True}),
        (
            {"properties": {"up": {"$ref": "#"}, "down": {"items": {"$ref": "#"}, "type": "array"}}, "type": "object"},
            {"down": []},
        ),
        (
            {"allOf": [{"$ref": "id.json"}, {"required": ["n"]}]},
            {"id": "123e4567-e89b-12d3-a456-426614174000", "n": "n"},
        ),
    ],
)
def test_json_examples_satisfy_formats_and_constraints(schema: dict[str, Any], expected: Any) -> None:
    other = ReferencedText("id.json", json.dumps({"properties": {"id": {"format": "uuid"}}}))
    assert example("JSON", schema, other) == expected


@pytest.mark.parametrize(
    ("kind", "schema"),
    [
        ("AVRO", record("A", a="A")),
        ("PROTOBUF", 'syntax = "proto2"; message A { required A a = 1; }'),
        ("PROTOBUF", 'syntax = "proto3"; enum E { A = 0; }'),
        ("JSON", {"type": "integer", "minimum": 2, "maximum": 1}),
    ],
)
def test_a_schema_without_any_value_has_no_example(kind: str, schema: Any) -> None:
    with pytest.raises(SchemaError, match=r"no value|no message"):
        example(kind, schema)
