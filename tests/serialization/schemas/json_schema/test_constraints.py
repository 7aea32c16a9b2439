"""What schemas say of values."""

from moldau.serialization.schemas.json_schema import constraints
from moldau.serialization.schemas.json_schema.documents import SchemaNode


def nodes(*schemas: dict) -> list[SchemaNode]:
    return [SchemaNode(schema, None, False) for schema in schemas]


def test_types_and_enums_of_several_schemas_are_intersected() -> None:
    assert constraints.types(nodes({"type": "number"}, {"type": ["integer", "string"]})) == {"integer"}
    assert constraints.types(nodes({"enum": ["a", 1.0, 2.5]})) == {"string", "integer", "fraction"}
    assert constraints.values(nodes({"enum": [1, True, "a"]}, {"enum": ["a", 1.0]}, {"type": "integer"})) == [1]
    assert constraints.values(nodes({"type": "string"})) is None


def test_bounds_are_read_in_the_syntax_of_every_draft() -> None:
    assert constraints.lower({"minimum": 3, "exclusiveMinimum": True}) == (3, True)
    assert constraints.lower({"minimum": 3, "exclusiveMinimum": 4}) == (4, True)
    assert constraints.lower({"minimum": 5, "exclusiveMinimum": 4}) == (5, False)
    assert constraints.upper({"maximum": 3, "exclusiveMaximum": 4}) == (3, False)
    assert constraints.upper({}) is None


def test_the_constraints_of_properties_and_items_are_collected() -> None:
    schema = {
        "properties": {"a": {"const": 1}},
        "patternProperties": {"^a": {"const": 2}},
        "additionalProperties": False,
    }
    assert [node.schema for node in constraints.written_member(nodes(schema), "a")] == [{"const": 2}, {"const": 1}]
    assert [node.schema for node in constraints.written_member(nodes(schema), "b")] == [False]
    assert constraints.items({"prefixItems": [True], "items": False}) == ([True], False)
    assert constraints.items({"items": [True], "additionalItems": False}) == ([True], False)
