"""Derives a JSON Schema (draft 7) from a Python type. It describes the JSON that msgspec writes.

Objects are closed, which means that they allow no additional properties. A registry accepts a new property as
compatible only in a closed object. Removing a property from a closed object is incompatible, so removed fields stay in
the schema as optional properties.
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
    """Derive a JSON Schema's text from a Python type. Raise SchemaError for an unsupported type.

    `latest` is the subject's latest schema as a JSON value. Its properties are kept for compatibility.
    """
    latest = latest if isinstance(latest, dict) else {}
    derivation = _JsonDerivation()
    schema = derivation.derive(mi.type_info(kind), latest, getattr(kind, "__name__", "Value"), "#")
    # Copy the definitions of the latest schema. Its properties are kept, and they may refer to these definitions.
    kept = {key: latest[key] for key in ("definitions", "$defs") if key in latest}
    return json_text.write({"$schema": latest.get("$schema", _DRAFT), **schema, **kept})


class _JsonDerivation:
    def __init__(self) -> None:
        self._open: dict[type, str] = {}  # the structs being derived, with their JSON pointers

    def derive(self, info: mi.Type, before: Any, path: str, pointer: str) -> dict[str, Any]:
        """Return the JSON Schema for a Python type. `before` is the matching part of the previous schema version."""
        others, nullable = shapes.alternatives(info)
        before = before if isinstance(before, dict) else {}
        earlier = [node for node in before.get("anyOf") or before.get("oneOf") or [before] if isinstance(node, dict)]
        if len(others) == 1 and not nullable:
            return self._one(shapes.bare(others[0]), earlier, path, pointer)
        branches = [
            self._one(shapes.bare(member), earlier, path, f"{pointer}/anyOf/{index}")
            for index, member in enumerate(others, nullable)
        ]
        return {"anyOf": [{"type": "null"}] * nullable + branches}

    def _one(self, info: mi.Type, earlier: list[dict[str, Any]], path: str, pointer: str) -> dict[str, Any]:
        """Return the JSON Schema for a non-union Python type.

        `earlier` lists the alternatives that the previous schema version allows for this value.
        """

        def before(kind: str) -> dict[str, Any]:
            matches = [node for node in earlier if node.get("type") == kind]
            return matches[0] if len(matches) == 1 else {}

        if isinstance(info, mi.StructType):
            return self._object(info, before("object"), path, pointer)
        if isinstance(info, mi.CollectionType):
            items = self.derive(info.item_type, before("array").get("items"), path, f"{pointer}/items")
            return {"type": "array", "items": items}
        if isinstance(info, mi.DictType):
            key = "additionalProperties"
            entries = self.derive(info.value_type, before("object").get(key), path, f"{pointer}/{key}")
            return {"type": "object", key: entries}
        if values := shapes.choices(info):
            return {"type": "string", "enum": values} if set(map(type, values)) == {str} else {"enum": values}
        if type(info) in _SCALARS:
            return dict(_SCALARS[type(info)])
        raise shapes.unsupported(info, path, "JSON")

    def _object(self, info: mi.StructType, before: dict[str, Any], path: str, pointer: str) -> dict[str, Any]:
        """Return the JSON Schema for a struct. Properties of the previous version, `before`, are never dropped."""
        if info.cls in self._open:
            return {"$ref": self._open[info.cls]}
        self._open[info.cls] = pointer
        earlier = before.get("properties", {})
        properties = {}
        required = []
        if info.tag_field is not None:
            properties[info.tag_field] = {"enum": [info.tag]}
            required.append(info.tag_field)
        for member in shapes.members(info):
            inner = f"{pointer}/properties/{member.name.replace('~', '~0').replace('/', '~1')}"
            schema = self.derive(member.type, earlier.get(member.name), f"{path}.{member.attribute}", inner)
            if member.default is not msgspec.NODEFAULT:
                schema["default"] = msgspec.json.decode(msgspec.json.encode(member.default))
            elif member.required:
                required.append(member.name)
            properties[member.name] = schema
        del self._open[info.cls]
        return {
            "title": before.get("title") or shapes.type_name(info.cls.__name__),
            "type": "object",
            "properties": properties | {name: node for name, node in earlier.items() if name not in properties},
            **({"required": required} if required else {}),
            # If the previous version allowed additional properties, forbidding them would be incompatible.
            "additionalProperties": before.get("additionalProperties", True) if before else False,
        }
