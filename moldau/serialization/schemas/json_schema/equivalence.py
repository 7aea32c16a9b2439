"""Decides whether two JSON Schemas are equivalent, ignoring annotations and following references."""

from __future__ import annotations

from typing import Final

from moldau.serialization.schemas.json_schema.constraints import canonical
from moldau.serialization.schemas.json_schema.documents import REF_KEYWORDS, SchemaNode

ANNOTATIONS: Final = frozenset(
    ("title", "description", "default", "examples", "deprecated", "readOnly", "writeOnly", "definitions", "$defs")
) | {"$comment", "$id", "id", "$schema", "$anchor", "format", "contentMediaType", "contentEncoding"}
_MAPS: Final = frozenset(("properties", "patternProperties", "dependentSchemas", "dependencies", "dependentRequired"))
_VALUES: Final = frozenset(("enum", "const", "required", "type"))


class SchemaEquivalence:
    """Compares JSON Schemas for equivalence. It remembers each pair, so recursive schemas terminate."""

    def __init__(self) -> None:
        self._known: dict[tuple[int, int], bool] = {}

    def same(self, one: SchemaNode, other: SchemaNode) -> bool:
        """Return whether two schemas are equivalent, apart from annotations."""
        first, second = one.schema, other.schema
        if isinstance(first, list) and isinstance(second, list):
            return len(first) == len(second) and all(map(self.same, map(one.at, first), map(other.at, second)))
        if not isinstance(first, dict) or not isinstance(second, dict):
            return canonical(first) == canonical(second)
        pair = (id(first), id(second))
        if pair not in self._known:
            self._known[pair] = True
            self._known[pair] = self._same_schemas(one, other)
        return self._known[pair]

    def _same_schemas(self, one: SchemaNode, other: SchemaNode) -> bool:
        keys = one.schema.keys() - ANNOTATIONS
        return keys == other.schema.keys() - ANNOTATIONS and all(self.same_keyword(one, other, key) for key in keys)

    def same_keyword(self, one: SchemaNode, other: SchemaNode, key: str) -> bool:
        """Return whether a keyword that both schemas have means the same in them."""
        first = one.at(one.schema[key])
        second = other.at(other.schema[key])
        if key in REF_KEYWORDS and isinstance(first.schema, str) and isinstance(second.schema, str):
            return self.same(one.target(first.schema), other.target(second.schema))
        if key in _VALUES:
            return canonical(first.schema) == canonical(second.schema)
        if key in _MAPS and isinstance(first.schema, dict) and isinstance(second.schema, dict):
            return first.schema.keys() == second.schema.keys() and all(
                self.same(first.at(first.schema[name]), second.at(second.schema[name])) for name in first.schema
            )
        return self.same(first, second)
