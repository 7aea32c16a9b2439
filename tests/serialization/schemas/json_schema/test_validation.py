"""Values against JSON Schemas, in bounded time."""

import json

import pytest

from moldau.serialization.schemas import exact_json, limits, parse
from moldau.serialization.schemas.errors import SchemaError
from moldau.serialization.schemas.json_schema import JsonSchema


@pytest.mark.parametrize(
    ("schema", "value", "message"),
    [
        ({"type": "integer"}, "x", "the value: 'x' is not of type 'integer'"),
        ({"properties": {"a": {"items": {"type": "integer"}}}}, {"a": [1, "x"]}, "a[1]: 'x' is not of type 'integer'"),
        ({"pattern": "^a"}, "b", "'b' does not match '^a'"),
        ({"patternProperties": {"^a": {"type": "null"}}}, {"ab": 1}, "ab: 1 is not of type 'null'"),
        ({"properties": {"a": {}}, "additionalProperties": False}, {"b": 1}, "the schema has no property b"),
        ({"additionalProperties": {"type": "null"}}, {"b": 1}, "b: 1 is not of type 'null'"),
        ({"uniqueItems": True}, [1, 1.0], "it has equal items"),
        ({}, float("nan"), "not valid JSON"),
    ],
)
def test_values_that_do_not_fit_are_named_with_their_place(schema: dict, value: object, message: str) -> None:
    with pytest.raises(SchemaError) as refused:
        parse("JSON", json.dumps(schema)).encode(value)
    assert message in str(refused.value)


def test_values_round_trip() -> None:
    schema = parse("JSON", '{"type":"object"}')
    assert schema.decode(schema.encode({"ü": [1, None, 2.5]})) == {"ü": [1, None, 2.5]}
    assert exact_json.dumps(schema.decode(b"[1e999, NaN]")) == b'[1e999,"NaN"]'


@pytest.mark.parametrize("data", [b"", b"{", b"\xff\xfe", b"[" * 100_000, b"1" * 10_000])
def test_data_that_is_no_json_is_refused(data: bytes) -> None:
    with pytest.raises(SchemaError):
        parse("JSON", "{}").decode(data)


def test_long_values_may_have_many_references(monkeypatch) -> None:
    monkeypatch.setattr(limits, "MAX_LOOKUPS", 100)
    schema = parse("JSON", '{"items":{"$ref":"#/definitions/i"},"definitions":{"i":{"type":"integer"}}}')
    assert len(schema.encode([1] * 1000)) == 3000


def test_no_schema_makes_a_check_endless(monkeypatch) -> None:
    monkeypatch.setattr(limits, "MAX_LOOKUPS", 500)
    chain = {f"a{level}": {"anyOf": [{"$ref": f"#/$defs/a{level + 1}"}] * 2} for level in range(40)}
    for schema in ({"$ref": "#"}, {"$defs": {**chain, "a40": {"type": "string"}}, "$ref": "#/$defs/a0"}):
        with pytest.raises(SchemaError, match=r"nested too deeply|follows the schema's references too often"):
            parse("JSON", json.dumps(schema)).encode(1)
    with pytest.raises(SchemaError, match="does not match"):
        parse("JSON", '{"pattern":"^(a+)+$"}').encode("a" * 300 + "!")


def test_numbers_beyond_doubles_can_be_encoded_again() -> None:
    schema = JsonSchema('{"type": "array", "items": {"type": "number"}, "uniqueItems": true}')
    assert schema.encode(schema.decode(b"[1e999, -2.5E+400]")) == b"[1e999, -2.5E+400]"
    multiples = JsonSchema('{"multipleOf": 0.5}')
    with pytest.raises(SchemaError, match="too large"):
        multiples.encode(multiples.decode(b"1e999"))
