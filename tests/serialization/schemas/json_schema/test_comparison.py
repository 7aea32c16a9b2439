"""Which JSON Schemas take all values of which others."""

import json
from random import Random

import jsonschema
import pytest

from moldau.serialization.schemas import limits, parse
from moldau.serialization.schemas.errors import SchemaError
from moldau.serialization.schemas.json_schema import JsonSchema
from tests.support.registry.json_schemas import SchemaMaker, ValueMaker, changed

PAIRS = 60
VALUES = 12


def differences(reader: object, writer: object) -> list[str]:
    return parse("JSON", json.dumps(reader)).incompatibilities(parse("JSON", json.dumps(writer)))


def closed(**properties: object) -> dict:
    return {"type": "object", "properties": properties, "additionalProperties": False}


def opened(**properties: object) -> dict:
    return {"type": "object", "properties": properties}


INT = {"type": "integer"}
TEXT = {"type": "string"}


@pytest.mark.parametrize(
    ("reader", "writer", "reason"),
    [
        # Objects, as Confluent's registry treats open and closed content models.
        (opened(a=INT, b=INT), opened(a=INT), "PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL at #/properties/b"),
        (opened(a=INT, b={}), opened(a=INT), None),
        (closed(a=INT, b=INT), closed(a=INT), None),
        (closed(a=INT), closed(a=INT, b=INT), "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL at #/properties/b"),
        (opened(a=INT), opened(a=INT, b=INT), None),
        (opened(a=INT), closed(a=INT), None),
        (closed(a=INT), opened(a=INT), "ADDITIONAL_PROPERTIES_REMOVED at #"),
        (
            {**closed(a=INT, b=INT), "additionalProperties": TEXT},
            {**closed(a=INT), "additionalProperties": TEXT},
            "PROPERTY_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
        ),
        ({**closed(a=INT, b=INT), "required": ["b"]}, closed(a=INT), "REQUIRED_ATTRIBUTE_ADDED at #/required/b"),
        ({**closed(a=INT, b={**INT, "default": 1}), "required": ["b"]}, closed(a=INT), None),
        (
            {"unevaluatedProperties": False, **opened(a=INT, b=INT)},
            {"unevaluatedProperties": False, **opened(a=INT)},
            None,
        ),
        # Values.
        (INT, {"type": "number"}, "TYPE_NARROWED at #: the data may have number, but this schema allows only integer"),
        ({"type": "number"}, INT, None),
        ({"type": "number"}, TEXT, "TYPE_CHANGED"),
        ({"maxLength": 5}, {"type": "string", "maxLength": 6}, "MAX_LENGTH_DECREASED"),
        ({"maxLength": 5}, {"enum": ["abc", 7]}, None),
        ({"minimum": 1, "type": "integer"}, {"minimum": 0, "type": "integer"}, "MINIMUM_INCREASED"),
        ({"exclusiveMaximum": 5}, {"maximum": 5, "type": "number"}, "MAXIMUM_DECREASED"),
        ({"enum": ["a"]}, {"enum": ["a", "b"]}, 'ENUM_ARRAY_NARROWED at #: the data may have "b"'),
        ({"enum": ["a", "b"]}, {"const": "a"}, None),
        ({"pattern": "^a"}, {"type": "string", "pattern": "^b"}, "PATTERN_CHANGED"),
        ({"pattern": "^a"}, {"const": "ab"}, None),
        ({"not": INT}, {"not": {"type": "number"}}, None),
        ({"not": {"type": "number"}}, {"not": INT}, "NOT_TYPE_NARROWED"),
        ({"dependencies": {"a": ["b"]}}, {"dependencies": {"a": ["b"], "b": ["c"]}}, None),
        ({"dependencies": {"a": ["c"]}}, {"dependencies": {"a": ["b"]}}, "DEPENDENCIES_CHANGED"),
        ({"dependencies": {"a": ["b"]}}, {"dependencies": {"a": ["c", "b"]}}, None),
        ({"dependentRequired": {"a": ["b", "c"]}}, {"dependentRequired": {"a": ["b"]}}, "DEPENDENT_REQUIRED_CHANGED"),
        # Choices and references.
        ({"anyOf": [TEXT, INT]}, {"type": ["string", "integer"]}, None),
        ({"oneOf": [TEXT, INT, {"type": "null"}]}, {"oneOf": [INT, TEXT]}, None),
        ({"oneOf": [INT]}, {"oneOf": [INT, TEXT]}, "SUM_TYPE_NARROWED"),
        ({"oneOf": [{"type": "number"}, INT]}, {"type": "integer"}, "SUM_TYPE_CHANGED"),
        ({"oneOf": [{}, {"type": "integer", "maximum": 5}]}, INT, "SUM_TYPE_CHANGED"),
        ({"oneOf": [{"maxLength": 3}, TEXT]}, {"type": ["null", "string"]}, "SUM_TYPE_CHANGED"),
        ({"oneOf": [{"enum": [1, None]}, TEXT]}, {"type": ["null", "string"]}, None),
        ({"oneOf": [{"anyOf": [INT, {"type": "null"}]}, TEXT]}, {"type": ["null", "string"]}, None),
        ({"allOf": [INT, {"minimum": 0}]}, INT, "MINIMUM_INCREASED"),
        ({"$ref": "#/definitions/i", "definitions": {"i": INT}}, INT, None),
        ({"items": [INT, TEXT]}, {"type": "array", "items": [INT]}, "TYPE_NARROWED at #/items/1"),
        ({"items": [INT, TEXT]}, {"type": "array", "items": [INT], "additionalItems": False}, None),
        ({"prefixItems": [INT], "items": False}, {"type": "array", "items": [INT], "additionalItems": False}, None),
        (
            {"if": INT, "then": {"minimum": 0}, "else": TEXT},
            {"type": "integer", "minimum": 3},
            "TYPE_CHANGED at #/else",
        ),
    ],
)
def test_incompatible_changes_are_reported_with_their_reason(
    reader: object, writer: object, reason: str | None
) -> None:
    found = differences(reader, writer)
    assert bool(found) == (reason is not None), found
    assert reason is None or any(reason in each for each in found), found


@pytest.mark.parametrize("model", [opened, closed])
def test_optional_properties_may_come_and_go_where_that_is_wanted(model) -> None:
    def lenient(reader: dict, writer: dict) -> list[str]:
        new, old = (parse("JSON", json.dumps(schema)) for schema in (reader, writer))
        return new.incompatibilities(old, lenient=True)

    one = model(a=INT)
    two = model(a=INT, b=INT)
    assert lenient(two, one) == lenient(one, two) == []
    assert lenient({**model(a=INT, b={**INT, "default": 1}), "required": ["b"]}, one) == []
    assert "REQUIRED_ATTRIBUTE_ADDED" in lenient({**two, "required": ["b"]}, one)[0]
    assert bool(lenient(one, {**two, "required": ["b"]})) == (model is closed)
    assert "TYPE_CHANGED" in lenient(model(a=TEXT), one)[0]


def test_the_rule_that_surprises_is_explained() -> None:
    (reason,) = differences(opened(a=INT, b=INT), opened(a=INT))
    assert "the data may have b with another type" in reason
    assert '"additionalProperties": false (the default is true)' in reason


@pytest.mark.slow
def test_an_accepted_schema_validates_every_old_value() -> None:
    random = Random(7)
    accepted = tried = 0
    for _ in range(PAIRS):
        old = SchemaMaker(random).document()
        new = changed(old, random)
        writer = JsonSchema(json.dumps(old))
        reader = JsonSchema(json.dumps(new))
        assert writer.incompatibilities(writer) == []
        if reader.incompatibilities(writer):
            continue
        accepted += 1
        before, after = map(jsonschema.Draft201909Validator, (old, new))
        maker = ValueMaker(random, old)
        values = [value for value in (maker.value(old) for _ in range(VALUES)) if before.is_valid(value)]
        tried += len(values)
        assert [value for value in values if not after.is_valid(value)] == [], (old, new)
    assert accepted > PAIRS / 2
    assert tried > PAIRS


@pytest.mark.slow
def test_large_unions_are_compared_within_the_work_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each is held against those only that a property does not tell apart."""
    monkeypatch.setattr(limits, "MAX_COMPARISONS", 5_000)

    def union(count: int, **more: object) -> dict:
        events = [
            closed(type={"const": f"event{number}"}, a=INT, who={"$ref": "#/$defs/who"}) for number in range(count)
        ]
        return {"$defs": {"who": closed(name=TEXT, **more)}, "oneOf": events}

    assert differences(union(100, mail=TEXT), union(100)) == []
    (lost,) = differences(union(99), union(100))
    assert lost.startswith(
        "SUM_TYPE_NARROWED at #: no branch of oneOf allows every object in the data; closest branch: ENUM"
    )
    (narrower, *_) = differences(union(100), union(100, mail=TEXT))
    assert "closest branch: PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL at #/oneOf/0/properties/who" in narrower


def test_the_work_is_bounded(monkeypatch) -> None:
    monkeypatch.setattr(limits, "MAX_COMPARISONS", 1_000)
    many = {"allOf": [{"anyOf": [{"minimum": number}, {"maximum": -number}]} for number in range(30)]}
    chain = {f"a{level}": {"anyOf": [{"$ref": f"#/$defs/a{level + 1}"}] * 2} for level in range(40)}
    with pytest.raises(SchemaError, match="too large to compare"):
        differences({"type": "integer"}, many)
    assert differences({"type": "integer"}, {"$defs": {**chain, "a40": TEXT}, "$ref": "#/$defs/a0"})
    assert differences({"$ref": "#"}, {"$ref": "#"}) == []


@pytest.mark.parametrize(
    ("old", "new", "compatible"),
    [
        ({"contains": {"type": "integer"}, "minContains": 4}, {"contains": {"type": "number"}, "minContains": 2}, True),
        ({"contains": {"const": 1}, "minContains": 0}, {"contains": {"const": 1}}, False),
        ({"contains": {"const": 1}, "maxContains": 2}, {"contains": {"const": 1}, "maxContains": 3}, True),
        ({"contains": {"const": 1}, "maxContains": 2}, {"contains": {"type": "number"}, "maxContains": 2}, False),
        ({"prefixItems": [{"const": 1}], "unevaluatedItems": False}, {"unevaluatedItems": {"type": "number"}}, True),
        ({"prefixItems": [{"const": "a"}], "unevaluatedItems": False}, {"unevaluatedItems": {"type": "number"}}, False),
        ({}, {"unevaluatedItems": False}, False),
    ],
)
def test_contains_and_unevaluated_items_affect_compatibility(
    old: dict[str, object], new: dict[str, object], compatible: bool
) -> None:
    base = {"$schema": "https://json-schema.org/draft/2020-12/schema", "type": "array"}
    writer, reader = (parse("JSON", json.dumps(base | each)) for each in (old, new))
    assert (reader.incompatibilities(writer) == []) == compatible
