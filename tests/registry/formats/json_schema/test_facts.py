"""What schemas say of values."""

from moldau.registry.formats.json_schema import facts
from moldau.registry.formats.json_schema.documents import SchemaNode


def nodes(*schemas: dict) -> list[SchemaNode]:
    return [SchemaNode(schema, None, False) for schema in schemas]


def test_types_and_listed_values() -> None:
    assert facts.types(nodes({"type": "number"}, {"type": ["integer", "string"]})) == {"integer"}
    assert facts.types(nodes({"enum": ["a", 1.0, 2.5]})) == {"string", "integer", "fraction"}
    assert facts.values(nodes({"enum": [1, True, "a"]}, {"enum": ["a", 1.0]}, {"type": "integer"})) == [1]
    assert facts.values(nodes({"type": "string"})) is None


def test_bounds_of_all_drafts() -> None:
    assert facts.lower({"minimum": 3, "exclusiveMinimum": True}) == (3, True)
    assert facts.lower({"minimum": 3, "exclusiveMinimum": 4}) == (4, True)
    assert facts.lower({"minimum": 5, "exclusiveMinimum": 4}) == (5, False)
    assert facts.upper({"maximum": 3, "exclusiveMaximum": 4}) == (3, False)
    assert facts.upper({}) is None


def test_members() -> None:
    schema = {
        "properties": {"a": {"const": 1}},
        "patternProperties": {"^a": {"const": 2}},
        "additionalProperties": False,
    }
    assert [node.schema for node in facts.written_member(nodes(schema), "a")] == [{"const": 2}, {"const": 1}]
    assert [node.schema for node in facts.written_member(nodes(schema), "b")] == [False]
    assert facts.items({"prefixItems": [True], "items": False}) == ([True], False)
    assert facts.items({"items": [True], "additionalItems": False}) == ([True], False)
