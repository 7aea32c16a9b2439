"""Random Avro schemas, later versions of them, and values: for the comparison with Apache Avro.

Everything follows from the `random.Random` that is given. Names come from small pools, so that schemas share them.
"""

from __future__ import annotations

import copy
from random import Random
from typing import Any

from moldau.serialization.schemas.avro.codec import is_unambiguous

PRIMITIVES = ("null", "boolean", "int", "long", "float", "double", "bytes", "string")
LOGICAL = (
    {"type": "int", "logicalType": "date"},
    {"type": "long", "logicalType": "timestamp-millis"},
    {"type": "bytes", "logicalType": "decimal", "precision": 6, "scale": 2},
)
SHOWN = {"date": "2024-02-29", "timestamp-millis": "1969-12-31T23:59:59.999Z", "decimal": "-1.25"}
DEPTH = 3


class SchemaMaker:
    """Makes one schema: definitions have names of their own, later ones may refer to earlier ones."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self._names: list[str] = []
        # Java cannot find a name without namespace from inside of one.
        self._spaces = random.choice((("",), ("x", "y")))

    def type(self, depth: int = 0) -> Any:
        random = self._random
        if depth >= DEPTH or random.random() < 0.3:
            if self._names and random.random() < 0.3:
                return random.choice(self._names)
            return random.choice(PRIMITIVES) if random.random() < 0.9 else dict(random.choice(LOGICAL))
        match random.randrange(8):
            case 0:
                return {"type": "array", "items": self.type(depth + 1)}
            case 1:
                return {"type": "map", "values": self.type(depth + 1)}
            case 2 | 3:
                return self._union(depth)
            case 4:
                symbols = random.sample("ABCDE", random.randint(1, 4))
                enum = {"type": "enum", **self._name("E"), "symbols": symbols}
                return enum | ({"default": random.choice(symbols)} if random.random() < 0.3 else {})
            case 5:
                return {"type": "fixed", **self._name("F"), "size": random.randint(0, 3)}
        return self.record(depth)

    def record(self, depth: int = 0) -> dict[str, Any]:
        random = self._random
        record = {"type": "record", **self._name("R")}
        record["fields"] = [self.field(name, depth) for name in random.sample("abcdef", random.randint(0, 4))]
        if random.random() < 0.2:
            record["aliases"] = [random.choice(("Q0", "x.Q1"))]
        return record

    def field(self, name: str, depth: int) -> dict[str, Any]:
        random = self._random
        field = {"name": name, "type": self.type(depth + 1)}
        if random.random() < 0.4:
            field["default"] = random.choice((None, 0, 1.5, 1e9, "", "A", True, [], {}, 2**40))
        if random.random() < 0.15:
            field["aliases"] = random.sample("abcdef".replace(name, ""), random.randint(1, 2))
        if random.random() < 0.1:
            field |= random.choice(({"doc": 'with "quotes"\n'}, {"order": "ignore"}, {"zone": [1.0, {"k": None}]}))
        return field

    def _union(self, depth: int) -> list[Any]:
        branches: dict[str, Any] = {}
        for _ in range(self._random.randint(1, 4)):
            branch = self.type(depth + 1)
            if not isinstance(branch, list):
                branches.setdefault(label(branch), branch)
        return list(branches.values()) or ["null"]

    def _name(self, letter: str) -> dict[str, Any]:
        name = f"{letter}{self._random.randrange(3)}"
        space = self._random.choice(self._spaces)
        if name in self._names:
            name = f"{letter}{len(self._names) + 3}"
        self._names.append(f"{space}.{name}" if space else name)
        return {"name": name, "namespace": space} if space or self._random.random() < 0.5 else {"name": name}


def label(type_: Any) -> str:
    return type_ if isinstance(type_, str) else str(type_.get("name", type_["type"]))


def changed(schema: Any, random: Random) -> Any:
    """A later version: one to three small changes, as people make them."""
    schema = copy.deepcopy(schema)
    for _ in range(random.randint(1, 3)):
        schema = _change(schema, random)
    return schema


def _change(schema: Any, random: Random) -> Any:
    """Change something at a random place below, or here."""
    if isinstance(schema, list):
        return _change_union(schema, random)
    match schema:
        case {"type": "record"}:
            _change_record(schema, random)
        case {"type": "array"}:
            schema["items"] = _change(schema["items"], random)
        case {"type": "map"}:
            schema["values"] = _change(schema["values"], random)
        case {"type": "enum"}:
            schema["symbols"] = random.sample("ABCDE", random.randint(1, 5))
            schema.pop("default", None)
            if random.random() < 0.4:
                schema["default"] = schema["symbols"][0]
        case {"type": "fixed"}:
            schema["size"] = random.randint(0, 3)
        case _ if random.random() < 0.3:
            return [random.choice(("null", "string")), "long"]
        case _:
            return random.choice(PRIMITIVES)
    return schema


def _change_union(branches: list[Any], random: Random) -> list[Any]:
    index = random.randrange(len(branches))
    if random.random() < 0.3 and len(branches) > 1:
        return branches[:index] + branches[index + 1 :]
    if random.random() < 0.3:
        added = random.choice(PRIMITIVES)
        return branches if added in branches else [*branches, added]
    return [*branches[:index], _change(branches[index], random), *branches[index + 1 :]]


def _change_record(record: dict[str, Any], random: Random) -> None:
    fields = record["fields"]
    action = random.random()
    if action < 0.05:
        full = f"{record['namespace']}.{record['name']}" if record.get("namespace") else record["name"]
        record |= {"name": f"New{record['name']}"} | ({"aliases": [full]} if random.random() < 0.7 else {})
    if action < 0.2 and fields:
        fields.pop(random.randrange(len(fields)))
    elif action < 0.45:
        free = [name for name in "abcdef" if name not in {field["name"] for field in fields}]
        if free:
            type_ = random.choice(("int", ["null", "string"], "string"))
            defaults = {"int": 1, "string": "x"}
            default = defaults.get(type_) if isinstance(type_, str) else None
            fields.append(
                {"name": random.choice(free), "type": type_} | ({"default": default} if random.random() < 0.7 else {})
            )
    elif action < 0.55 and fields:
        field = random.choice(fields)
        renamed = random.choice("ghi")
        if renamed not in {other["name"] for other in fields}:
            field["aliases"] = [field["name"]]
            field["name"] = renamed
    elif fields:
        field = random.choice(fields)
        field["type"] = _change(field["type"], random)
        if random.random() < 0.7:
            field.pop("default", None)


class Endless(Exception):
    """A record that always holds another one of its own type has no values."""


class ValueMaker:
    """Random values of a parsed schema, as its `encode` takes them."""

    def __init__(self, random: Random) -> None:
        self._random = random

    def value(self, type_: Any, depth: int = 0) -> Any:
        random = self._random
        if depth > 30:
            raise Endless
        if type_.logical in SHOWN:
            return SHOWN[type_.logical]
        match type_.kind:
            case "null":
                return None
            case "boolean":
                return random.random() < 0.5
            case "int":
                return random.choice((0, 1, -1, 2**31 - 1, -(2**31)))
            case "long":
                return random.choice((0, 1, -1, 2**63 - 1, -(2**40)))
            case "float" | "double":
                return random.choice((0.0, -1.5, 2.0**100))
            case "string" | "bytes":
                return random.choice(("", "a", "\u00e9"))
            case "enum":
                return random.choice(type_.symbols)
            case "fixed":
                return "\u0001" * type_.size
            case "array":
                return [self.value(type_.items, depth + 1) for _ in range(self._length(depth))]
            case "map":
                return {key: self.value(type_.values, depth + 1) for key in "kl"[: self._length(depth)]}
            case "union":
                branches = type_.branches[:1] if depth > 6 else type_.branches
                branch = random.choice(branches)
                value = self.value(branch, depth + 1)
                return value if is_unambiguous(type_) or branch.kind == "null" else {branch.label: value}
        return {field.name: self.value(field.type, depth + 1) for field in type_.fields}

    def _length(self, depth: int) -> int:
        return 0 if depth > 6 else self._random.randint(0, 2)
