"""The shape of JSON Schemas, beside what the drafts' own schemas say."""

import jsonschema
import pytest

from moldau.serialization.schemas.errors import SchemaError
from moldau.serialization.schemas.json_schema.syntax import check

WRONG = [
    {"type": "int"},
    {"type": []},
    {"properties": {"a": {"type": 5}}},
    {"properties": []},
    {"items": 5},
    {"allOf": []},
    {"anyOf": [{"minimum": "x"}]},
    {"required": True},
    {"required": "a"},
    {"maxLength": -1},
    {"multipleOf": 0},
    {"pattern": 5},
    {"enum": "a"},
    {"uniqueItems": "yes"},
    {"dependencies": {"a": [1]}},
    {"additionalProperties": "no"},
    {"$ref": 7},
]
RIGHT = [
    True,
    {},
    {"type": ["string", "null"], "maxLength": 5.0},
    {"items": [{}, True], "additionalItems": False},
    {"properties": {"type": {"const": {"type": 5}}, "required": {}}, "x-own": {"type": 5}},
    {"dependencies": {"a": ["b"], "b": {"type": "object"}}},
]


@pytest.mark.parametrize("schema", WRONG)
def test_mistakes_are_refused_as_by_the_draft(schema: object) -> None:
    with pytest.raises(jsonschema.SchemaError):
        jsonschema.Draft7Validator.check_schema(schema)
    with pytest.raises(SchemaError, match="invalid JSON Schema: #/"):
        check(schema)


@pytest.mark.parametrize("schema", RIGHT)
def test_valid_draft_7_schemas_are_accepted(schema: object) -> None:
    jsonschema.Draft7Validator.check_schema(schema)
    check(schema)
