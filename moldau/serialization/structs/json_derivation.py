"""Derives a JSON Schema (draft 7) from a Python type. It describes the JSON that msgspec writes.

Objects are closed, because a registry only lets a closed object gain a property. It does not let one lose a property,
so those of the subject's latest version stay, as optional ones.
"""

from __future__ import annotations

from typing import Any

import msgspec
from msgspec import inspect as mi

from moldau.serialization.schemas import json_text
from moldau.serialization.structs import shapes

_DRAFT = "http://json-schema.org/draft-07/schema#"
_SCALARS: dict[type, dict[str, str]] = {
    mi.AnyType: {},
    mi.BoolType: {"type": "boolean"},
    mi.IntType: {"type": "integer"},
    mi.FloatType: {"type": "number"},
    mi.StrType: {"type": "string"},
    mi.BytesType: {"type": "string", "contentEncoding": "base64"},
    mi.ByteArrayType: {"type": "string", "contentEncoding": "base64"},
    mi.DateTimeType: {"type": "string", "format": "date-time"},
    mi.DateType: {"type": "string", "format": "date"},
    mi.TimeType: {"type": "string"},
    mi.UUIDType: {"type": "string", "format": "uuid"},
    mi.DecimalType: {"type": "string", "format": "decimal"},
}


def json_schema(kind: Any, latest: Any = None) -> str:
    """The schema's text. `latest` is a schema as a JSON value. Raises SchemaError."""
    latest = latest if isinstance(latest, dict) else {}
    derivation = _JsonDerivation()
    schema = derivation.derive(mi.type_info(kind), latest, getattr(kind, "__name__", "Value"), "#")
    # Properties that stay may refer to these.
    kept = {key: latest[key] for key in ("definitions", "$defs") if key in latest}
    return json_text.write({"$schema": latest.get("$schema", _DRAFT), **schema, **kept})


class _JsonDerivation:
    def __init__(self) -> None:
        self._open: dict[type, str] = {}  # the structs being derived, with their JSON pointers

    def derive(self, info: mi.Type, before: Any, path: str, pointer: str) -> dict[str, Any]:
        """`before`: the schema at the same place in the latest version."""
        others, nullable = shapes.alternatives(info)
        before = before if isinstance(before, dict) else {}
        earlier = [each for each in before.get("anyOf") or before.get("oneOf") or [before] if isinstance(each, dict)]
        if len(others) == 1 and not nullable:
            return self._one(shapes.bare(others[0]), earlier, path, pointer)
        branches = [
            self._one(shapes.bare(each), earlier, path, f"{pointer}/anyOf/{index}")
            for index, each in enumerate(others, nullable)
        ]
        return {"anyOf": [{"type": "null"}] * nullable + branches}

    def _one(self, info: mi.Type, earlier: list[dict[str, Any]], path: str, pointer: str) -> dict[str, Any]:
        def before(kind: str) -> dict[str, Any]:
            found = [each for each in earlier if each.get("type") == kind]
            return found[0] if len(found) == 1 else {}

        if isinstance(info, mi.StructType):
            return self._object(info, before("object"), path, pointer)
        if isinstance(info, mi.CollectionType):
            items = self.derive(info.item_type, before("array").get("items"), path, f"{pointer}/items")
            return {"type": "array", "items": items}
        if isinstance(info, mi.DictType):
            key = "additionalProperties"
            return {
                "type": "object",
                key: self.derive(info.value_type, before("object").get(key), path, f"{pointer}/{key}"),
            }
        if values := shapes.choices(info):
            return {"type": "string", "enum": values} if set(map(type, values)) == {str} else {"enum": values}
        if type(info) in _SCALARS:
            return dict(_SCALARS[type(info)])
        raise shapes.unsupported(info, path, "JSON")

    def _object(self, info: mi.StructType, before: dict[str, Any], path: str, pointer: str) -> dict[str, Any]:
        if info.cls in self._open:
            return {"$ref": self._open[info.cls]}
        self._open[info.cls] = pointer
        earlier = before.get("properties", {})
        properties, required = {}, []
        if info.tag_field is not None:
            properties[info.tag_field] = {"enum": [info.tag]}
            required.append(info.tag_field)
        for member in shapes.members(info):
            inner = f"{pointer}/properties/{member.name.replace('~', '~0').replace('/', '~1')}"
            found = self.derive(member.type, earlier.get(member.name), f"{path}.{member.attribute}", inner)
            if member.default is not msgspec.NODEFAULT:
                found["default"] = msgspec.json.decode(msgspec.json.encode(member.default))
            elif member.required:
                required.append(member.name)
            properties[member.name] = found
        del self._open[info.cls]
        return {
            "title": before.get("title") or shapes.type_name(info.cls.__name__),
            "type": "object",
            "properties": properties | {name: each for name, each in earlier.items() if name not in properties},
            **({"required": required} if required else {}),
            # An object that was open has to stay open.
            "additionalProperties": before.get("additionalProperties", True) if before else False,
        }
