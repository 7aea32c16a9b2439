"""Objects that are told apart by a property, and those that are not."""

import pytest

from moldau.serialization.schemas.json_schema import discriminators
from moldau.serialization.schemas.json_schema.documents import SchemaNode

PAID = {"type": "object", "properties": {"type": {"const": "paid"}}}


def nodes(*schemas: dict) -> list[SchemaNode]:
    return [SchemaNode(schema, None, False) for schema in schemas]


@pytest.mark.parametrize(
    ("data", "reader", "differs"),
    [
        ({"const": "paid"}, {"const": "sent"}, True),
        ({"const": "paid"}, {"enum": ["sent", "paid"]}, False),
        ({"enum": ["sent", "paid"]}, {"const": "paid"}, True),
        ({"type": "string"}, {"const": "paid"}, True),
        ({"type": "boolean"}, {"enum": [True, False]}, False),
        ({"type": "integer"}, {"type": "number"}, False),
        ({"type": "number"}, {"type": "integer"}, True),
        ({"enum": [1.0]}, {"const": 1}, False),
        ({"enum": [1, "a"], "type": "string"}, {"type": "string"}, False),
        ({"type": "string", "minLength": 1}, {"type": "integer"}, False),  # for the comparison in full
        ({"enum": [1], "type": "string"}, {"type": "integer"}, False),  # there is no such data
        ({"type": "string"}, {"$ref": "#/x", "type": "integer"}, False),
    ],
)
def test_a_property_with_disjoint_values_tells_branches_apart(data: dict, reader: dict, differs: bool) -> None:
    marks = discriminators.of_writer(nodes({"type": "object", "properties": {"p": data}}))
    assert discriminators.differ(marks, discriminators.of_reader(nodes({"properties": {"p": reader}}))) is differs


def test_open_or_non_object_schemas_have_no_discriminators() -> None:
    assert discriminators.of_writer(nodes(PAID, {"type": "object", "required": ["type"]})).properties
    for other in ({"properties": {}}, {"patternProperties": {}}, {"type": "string"}, {"not": {}}):
        assert discriminators.of_writer(nodes(PAID, other)) == ({}, None)
    assert discriminators.of_writer(nodes({**PAID, "type": "array"})) == ({}, None)
    assert discriminators.of_writer(nodes({**PAID, "minProperties": 2})) == ({}, None)


def test_a_missing_required_property_tells_branches_apart() -> None:
    data = discriminators.of_writer(nodes({**PAID, "required": ["a"]}, {"required": ["b"]}))
    assert not discriminators.differ(data, discriminators.of_reader(nodes({"required": ["a", "b"]})))
    assert discriminators.differ(data, discriminators.of_reader(nodes({"required": ["a", "c"]})))
    assert not discriminators.differ(
        data, discriminators.of_reader(nodes({"required": ["c"], "properties": {"c": {"default": 1}}}))
    )
