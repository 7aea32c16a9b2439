"""What a JSON Schema refers to."""

import json

import pytest

from moldau.serialization.schemas import ReferencedText, parse
from moldau.serialization.schemas.errors import SchemaError

PRODUCT = ReferencedText("product.json", '{"type":"object","properties":{"price":{"type":"number"}}}')


@pytest.mark.parametrize(
    "order",
    [
        {"properties": {"product": {"$ref": "product.json"}}},
        {"$id": "http://example.com/schemas/order.json", "properties": {"product": {"$ref": "product.json"}}},
        {
            "$id": "http://example.com/a",
            "properties": {"product": {"$id": "http://b.c/d/e", "allOf": [{"$ref": "product.json"}]}},
        },
        {
            "$schema": "https://json-schema.org/draft/2020-12/schema",
            "properties": {"product": {"$ref": "product.json"}},
        },
    ],
)
def test_references_are_found_by_their_name(order: dict) -> None:
    schema = parse("JSON", json.dumps(order), [PRODUCT])
    with pytest.raises(SchemaError, match=r"product.price: 'x' is not of type 'number'"):
        schema.encode({"product": {"price": "x"}})


def test_the_resolved_format_includes_all_references() -> None:
    schema = parse("JSON", '{"properties":{"product":{"$ref":"product.json"}}}', [PRODUCT])
    alone = parse("JSON", schema.formatted("resolved"))
    with pytest.raises(SchemaError, match="is not of type 'number'"):
        alone.encode({"product": {"price": "x"}})
    assert schema.formatted("") == schema.formatted("unknown") == schema.text


@pytest.mark.parametrize("ref", ["#/definitions/none", "http://example.com/other.json", "other.json", "http://["])
def test_a_reference_that_leads_nowhere_is_refused(ref: str) -> None:
    with pytest.raises(SchemaError, match="cannot be resolved"):
        parse("JSON", json.dumps({"items": {"$ref": ref}}), [PRODUCT])


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("[]", "a JSON Schema must be an object"),
        ('{"$schema":"http://json-schema.org/draft-03/schema#"}', "drafts 4, 6, 7, 2019-09 and 2020-12 are supported"),
        ('{"type":"text"}', "#/type must be one or more of null, boolean"),
    ],
)
def test_an_invalid_json_schema_is_rejected_with_a_reason(text: str, message: str) -> None:
    with pytest.raises(SchemaError, match=message):
        parse("JSON", text)


def test_a_broken_reference_is_named() -> None:
    with pytest.raises(SchemaError, match=r"in the reference product.json: invalid JSON"):
        parse("JSON", "{}", [ReferencedText("product.json", "{")])
