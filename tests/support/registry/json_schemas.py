"""Random JSON Schemas, later versions of them, and values that they allow.

Everything follows from the `random.Random` that is given.
"""

from __future__ import annotations

import copy
from random import Random
from typing import Any

NAMES = ("a", "b", "x_1", "x_2")
PATTERNS = ("^x_", "^[a-b]$")
SCALARS: tuple[dict[str, Any], ...] = (
    {"type": "integer"},
    {"type": "number", "minimum": 0},
    {"type": "integer", "exclusiveMaximum": 10},
    {"type": "string"},
    {"type": "string", "maxLength": 3},
    {"type": "string", "pattern": "^a"},
    {"type": ["string", "null"]},
    {"enum": ["ab", 1, None]},
    {"const": "ab"},
    {"type": "boolean"},
    {"multipleOf": 2, "type": "integer"},
    {"not": {"type": "string"}},
    {},
)


class SchemaMaker:
    """Makes schemas of draft 2019-09 with one definition, which refers to itself now and then."""

    def __init__(self, random: Random) -> None:
        self._random = random

    def document(self) -> dict[str, Any]:
        node = self.schema(0, refs=True)
        return {
            "$schema": "https://json-schema.org/draft/2019-09/schema",
            "$defs": {"node": self.object(1, refs=True)},
            "allOf": [node],
        }

    def schema(self, depth: int, *, refs: bool) -> Any:
        random = self._random
        if depth >= 3 or random.random() < 0.25:
            if refs and random.random() < 0.15:
                return {"$ref": "#/$defs/node"}
            return copy.deepcopy(random.choice(SCALARS))
        match random.randrange(8):
            case 0:
                return {"type": "array", "items": self.schema(depth + 1, refs=refs)} | self._some(
                    {"minItems": 1, "maxItems": 2, "uniqueItems": True}
                )
            case 1:
                first = [self.schema(depth + 1, refs=refs) for _ in range(random.randint(1, 2))]
                return {"type": "array", "items": first} | self._some({"additionalItems": False, "minItems": 1})
            case 2:
                return {"anyOf": [self.schema(depth + 1, refs=refs) for _ in range(random.randint(1, 3))]}
            case 3:
                kinds = random.sample(
                    ({"type": "string"}, {"type": "integer"}, {"type": "null"}, {"type": "object"}), 2
                )
                return {"oneOf": kinds}
            case 4:
                return {"allOf": [self.schema(depth + 1, refs=refs), self.schema(depth + 1, refs=False)]}
        return self.object(depth, refs=refs)

    def object(self, depth: int, *, refs: bool) -> dict[str, Any]:
        random = self._random
        names = random.sample(NAMES, random.randint(0, 3))
        found: dict[str, Any] = {
            "type": "object",
            "properties": {name: self.schema(depth + 1, refs=refs) for name in names},
            "additionalProperties": random.choice((False, False, True, {"type": "string"})),
        }
        if names and random.random() < 0.5:
            found["required"] = random.sample(names, 1)
        if random.random() < 0.3:
            found["patternProperties"] = {random.choice(PATTERNS): copy.deepcopy(random.choice(SCALARS))}
        return found | self._some({"minProperties": 1, "maxProperties": 2, "propertyNames": {"maxLength": 2}})

    def _some(self, keywords: dict[str, Any]) -> dict[str, Any]:
        return {key: value for key, value in keywords.items() if self._random.random() < 0.2}


def changed(schema: Any, random: Random) -> Any:
    """A later version with one to three changes at random places."""
    schema = copy.deepcopy(schema)
    for _ in range(random.randint(1, 3)):
        places = list(_places(schema))
        _change(random.choice(places), random)
    return schema


def _places(schema: Any) -> Any:
    if isinstance(schema, dict):
        yield schema
        for key, inner in schema.items():
            if key in ("properties", "patternProperties", "$defs"):
                for value in inner.values():
                    yield from _places(value)
            elif key not in ("enum", "const", "required"):
                yield from _places(inner)
    elif isinstance(schema, list):
        for value in schema:
            yield from _places(value)


def _change(schema: dict[str, Any], random: Random) -> None:
    """Widen, narrow or replace one schema in place."""
    if "properties" in schema:
        properties = schema["properties"]
        match random.randrange(5):
            case 0:
                properties.pop(random.choice(list(properties)), None) if properties else None
            case 1 | 2:
                properties[random.choice(NAMES)] = copy.deepcopy(random.choice(SCALARS))
            case 3:
                schema["additionalProperties"] = random.choice((True, False, {"type": ["string", "null"]}))
            case _:
                schema.pop("required", None)
        return
    if "$schema" in schema or random.random() < 0.3:
        return
    if "type" in schema and random.random() < 0.5:
        key = random.choice(list(schema))
        schema.pop(key)
        return
    schema.pop("$ref", None)
    schema |= copy.deepcopy(random.choice(SCALARS))


class ValueMaker:
    """Random values that a schema probably allows. Who needs to be sure asks a validator."""

    def __init__(self, random: Random, document: dict[str, Any]) -> None:
        self._random = random
        self._document = document

    def value(self, schema: Any, depth: int = 0) -> Any:
        random = self._random
        if not isinstance(schema, dict) or depth > 6 or random.random() < 0.05:
            return random.choice((None, True, 1, 2.5, -4, "ab", "b", [], {}))
        for key in ("anyOf", "oneOf", "allOf"):
            if key in schema:
                return self.value(random.choice(schema[key]), depth + 1)
        if "$ref" in schema:
            return self.value(self._document["$defs"]["node"], depth + 1)
        if "enum" in schema or "const" in schema:
            return random.choice(schema.get("enum", [schema.get("const")]))
        kinds = schema.get("type", random.choice(("null", "integer", "string", "object", "boolean")))
        match kinds if isinstance(kinds, str) else random.choice(kinds):
            case "object":
                described = schema.get("properties", {})
                names = [name for name in NAMES if name in described or random.random() < 0.15]
                keep = [name for name in names if name in schema.get("required", ()) or random.random() < 0.7]
                return {name: self.value(described.get(name, {}), depth + 1) for name in keep}
            case "array":
                every = schema.get("items", {})
                first = every if isinstance(every, list) else [every] * random.randint(0, 3)
                return [self.value(inner, depth + 1) for inner in first]
            case "integer":
                return random.choice((0, 2, 4, 7, 12, -3, 1.0))
            case "number":
                return random.choice((0.5, 3, 8.0))
            case "string":
                return random.choice(("", "a", "ab", "abcd", "b"))
            case "boolean":
                return random.random() < 0.5
        return None
