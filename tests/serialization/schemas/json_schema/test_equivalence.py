"""Schemas that say the same."""

import pytest

from moldau.serialization.schemas.json_schema.documents import SchemaDocument
from moldau.serialization.schemas.json_schema.equivalence import SchemaEquivalence


@pytest.mark.parametrize(
    ("one", "other", "same"),
    [
        ({"type": "string", "title": "a"}, {"type": "string", "description": "b"}, True),
        ({"properties": {"title": {}}}, {"properties": {}}, False),
        ({"enum": [1]}, {"enum": [True]}, False),
        (
            {"$ref": "#/$defs/a", "$defs": {"a": {"type": "null"}}},
            {"$ref": "#/$defs/b", "$defs": {"b": {"type": "null"}}},
            True,
        ),
        ({"$ref": "#/$defs/a", "$defs": {"a": {"type": "null"}}}, {"$ref": "#/$defs/a", "$defs": {"a": {}}}, False),
        ({"items": {"$ref": "#"}}, {"items": {"$ref": "#"}}, True),
    ],
)
def test_references_count_by_what_they_lead_to(one: dict, other: dict, same: bool) -> None:
    assert SchemaEquivalence().same(SchemaDocument(one).root, SchemaDocument(other).root) == same
