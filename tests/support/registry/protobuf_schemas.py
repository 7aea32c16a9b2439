"""Random Protobuf schemas, later versions of them, and values.

Everything follows from the `random.Random` that is given.
"""

from __future__ import annotations

import copy
from random import Random
from typing import Any

SCALARS = {
    **dict.fromkeys(("int32", "sint32", "sfixed32"), (0, 1, -1, 2**31 - 1)),
    **dict.fromkeys(("int64", "sint64", "sfixed64"), (0, 1, -1, 2**62)),
    **dict.fromkeys(("uint32", "fixed32"), (0, 1, 2**32 - 1)),
    **dict.fromkeys(("uint64", "fixed64"), (0, 1, 2**64 - 1)),
    **dict.fromkeys(("double", "float"), (0.0, 1.5, -2.0)),
    "bool": (True, False),
    "string": ("", "a", "\u00fc"),
    "bytes": ("", "/w==", "YQ=="),
}
MESSAGES = ("A", "B", "C")

Schema = dict[str, list[dict[str, Any]]]  # fields by the name of their message


def schema(random: Random) -> Schema:
    return {name: [_field(random, number) for number in random.sample(range(1, 9), 4)] for name in MESSAGES}


def _field(random: Random, number: int) -> dict[str, Any]:
    return {
        "number": number,
        "type": random.choice([*SCALARS, "E", *MESSAGES]),
        "label": random.choice(("", "", "optional", "repeated", "map", "oneof")),
    }


def changed(old: Schema, random: Random) -> Schema:
    """A later version: one or two fields are added, removed or changed."""
    new = copy.deepcopy(old)
    for _ in range(random.randint(1, 2)):
        fields = new[random.choice(MESSAGES)]
        free = [number for number in range(1, 12) if number not in {field["number"] for field in fields}]
        match random.randrange(4):
            case 0:
                fields.append(_field(random, random.choice(free)))
            case 1 if fields:
                fields.pop(random.randrange(len(fields)))
            case 2 if fields:
                random.choice(fields)["type"] = random.choice([*SCALARS, "E", *MESSAGES])
            case _ if fields:
                random.choice(fields)["label"] = random.choice(("", "optional", "repeated", "oneof"))
    return new


def text(schema_: Schema) -> str:
    lines = ['syntax = "proto3"; package p; enum E { ZERO = 0; ONE = 1; }']
    for name, fields in schema_.items():
        lines.append(f"message {name} {{")
        for field in fields:
            kind = field["type"]
            label = field["label"]
            declared = f"f{field['number']} = {field['number']};"
            if label == "map":
                lines.append(f"map<string, {kind}> {declared}")
            elif label != "oneof":
                lines.append(f"{label} {kind} {declared}")
        members = [
            f"{field['type']} f{field['number']} = {field['number']};" for field in fields if field["label"] == "oneof"
        ]
        lines.append(f"oneof one {{ {' '.join(members)} }} }}" if members else "}")
    return "\n".join(lines)


def value(schema_: Schema, random: Random, name: str = "A", depth: int = 0) -> dict[str, Any]:
    """A message as JSON."""
    found: dict[str, Any] = {}
    chosen = False
    for field in schema_[name]:
        if random.random() < 0.3 or (chosen and field["label"] == "oneof"):
            continue
        kind = field["type"]
        if kind in MESSAGES and depth > 3:
            continue
        items = [
            value(schema_, random, kind, depth + 1)
            if kind in MESSAGES
            else random.choice(("ZERO", "ONE") if kind == "E" else SCALARS[kind])
            for _ in range(2)
        ]
        chosen = chosen or field["label"] == "oneof"
        shown = {"map": dict(zip("kl", items, strict=True)), "repeated": items}
        found[f"f{field['number']}"] = shown.get(field["label"], items[0])
    return found
