"""Converts Connect schemas to JSON Schemas and back, with the keywords of Confluent's JsonSchemaConverter."""

from __future__ import annotations

from typing import Any, NamedTuple

from msgspec import structs

from moldau.connect.converters.json_envelope import with_json_default
from moldau.connect.converters.json_payloads import to_payload
from moldau.connect.converters.logical_types import to_primitive, with_metadata
from moldau.connect.converters.registry.value_mapper import has_string_keys
from moldau.connect.records import Schema, SchemaType
from moldau.serialization.schemas.json_schema.documents import SchemaNode

UNION = "io.confluent.connect.json.OneOf"
_ENUM = "io.confluent.connect.json.Enum"

# Maps each Connect type to the values of the keywords "type" and "connect.type".
_JSON_TYPES: dict[SchemaType, tuple[str, str | None]] = {
    "int8": ("integer", "int8"),
    "int16": ("integer", "int16"),
    "int32": ("integer", "int32"),
    "int64": ("integer", "int64"),
    "float": ("number", "float32"),
    "double": ("number", "float64"),
    "boolean": ("boolean", None),
    "string": ("string", None),
    "bytes": ("string", "bytes"),
}
_BY_CONNECT_TYPE = {name: kind for kind, (_, name) in _JSON_TYPES.items() if name}
_BY_JSON_TYPE: dict[str, SchemaType] = {
    "integer": "int64",
    "number": "double",
    "boolean": "boolean",
    "string": "string",
}
_FORMATS = {
    "date-time": Schema("timestamp", micros=True),
    "date": Schema("date"),
    "decimal": Schema("decimal", scale=None),
}


class JsonMapping(NamedTuple):
    """The converter's settings that decide how types are mapped."""

    numeric: bool = False  # decimals are numbers, not Base64
    is_open: bool = False  # objects allow additional properties
    omits_nulls: bool = False  # optional fields may be missing, instead of being nullable


def to_json_schema(schema: Schema, mapping: JsonMapping, *, nullable: bool = True) -> dict[str, Any]:
    """Convert a Connect schema to a JSON Schema. With `nullable`, an optional schema also allows null."""
    null = [{"type": "null"}] if schema.optional and nullable else []
    if schema.name == UNION:
        return {
            "oneOf": [*null, *(to_json_schema(branch, mapping, nullable=False) for branch in schema.fields.values())]
        }
    plain = to_primitive(schema)
    described = {
        "title": plain.name,
        "description": plain.doc,
        "default": None if schema.default is None else to_payload(schema.default, mapping.numeric, schema),
        "connect.version": plain.version,
        "connect.parameters": {key: text for key, text in plain.parameters.items() if not key.startswith(_ENUM)}
        or None,
    }
    content = _json_type(schema, mapping) | {name: value for name, value in described.items() if value is not None}
    return {"oneOf": [*null, content]} if null else content


def _json_type(schema: Schema, mapping: JsonMapping) -> dict[str, Any]:
    """Return the JSON Schema keywords that describe a schema's type, without its metadata or nullability."""
    if schema.type == "struct":
        properties = {
            name: {**to_json_schema(field, mapping, nullable=not mapping.omits_nulls), "connect.index": index}
            for index, (name, field) in enumerate(schema.fields.items())
        }
        required = [name for name, field in schema.fields.items() if mapping.omits_nulls and not field.optional]
        closed = {} if mapping.is_open else {"additionalProperties": False}
        return {"type": "object", "properties": properties, **closed, **({"required": required} if required else {})}
    if schema.type in ("array", "map"):
        item = to_json_schema(schema.items or Schema("string", optional=True), mapping)
        if schema.type == "array":
            return {"type": "array", "items": item}
        if schema.keys is None or has_string_keys(schema):
            return {"type": "object", "connect.type": "map", "additionalProperties": item}
        entry = {"type": "object", "properties": {"key": to_json_schema(schema.keys, mapping), "value": item}}
        return {"type": "array", "connect.type": "map", "items": entry}
    if _ENUM in schema.parameters:
        symbols = [symbol for key, symbol in schema.parameters.items() if key.startswith(f"{_ENUM}.")]
        return {"type": "string", "enum": symbols}
    kind, narrow = _JSON_TYPES[to_primitive(schema).type]
    if schema.type == "decimal" and schema.scale is not None and mapping.numeric:
        kind = "number"
    formatted = {"format": "date-time"} if schema.type == "timestamp" and schema.micros else {}
    return {"type": kind, **({"connect.type": narrow} if narrow else {}), **formatted}


def keep_dropped_properties(schema: dict[str, Any], before: Any) -> None:
    """Add dropped properties back to `schema` as optional properties. `before` is the schema's earlier version.

    This is done only for objects that allow no additional properties, where removing a property would be an
    incompatible change. Properties that contain a `$ref` are not copied.
    """
    schema = _not_null(schema)
    before = _not_null(before)
    if not isinstance(before, dict):
        return
    for key in ("items", "additionalProperties"):
        if isinstance(schema.get(key), dict):
            keep_dropped_properties(schema[key], before.get(key))
    if "properties" not in schema:
        return
    properties = schema["properties"]
    for name, earlier in sorted(before.get("properties", {}).items(), key=_index):
        if name in properties:
            keep_dropped_properties(properties[name], earlier)
        elif schema.get("additionalProperties") is False and isinstance(earlier, dict) and not _has_reference(earlier):
            properties[name] = {**earlier, "connect.index": len(properties)}


def _not_null(content: Any) -> Any:
    """Return the non-null branch of a nullable JSON Schema. Other schemas are unchanged."""
    choices = content.get("oneOf") if isinstance(content, dict) else None
    return choices[1] if choices and len(choices) == 2 and choices[0] == {"type": "null"} else content


def _has_reference(content: Any) -> bool:
    if isinstance(content, dict):
        return "$ref" in content or any(map(_has_reference, content.values()))
    return isinstance(content, list) and any(map(_has_reference, content))


class JsonSchemaReader:
    """Builds the Connect schema of one JSON Schema.

    A property that allows any value has no Connect schema, and is left out of its struct.
    """

    def __init__(self) -> None:
        self._known: dict[int, Schema | None] = {}  # caches results by id() of the JSON object

    def read(self, node: SchemaNode) -> Schema | None:
        """Return the Connect schema of a JSON Schema node, or None if it has no equivalent."""
        content = node.schema
        if not isinstance(content, dict):
            return None
        if id(content) not in self._known:
            # Store None first, so that a type that refers to itself does not recurse forever.
            self._known[id(content)] = None
            schema = self._type(node)
            self._known[id(content)] = None if schema is None else _described(schema, content)
        return self._known[id(content)]

    def _type(self, node: SchemaNode) -> Schema | None:
        """Return the Connect schema of a JSON Schema node, resolving `$ref`, `oneOf`, `anyOf` and `allOf`."""
        content = node.schema
        if isinstance(content.get("$ref"), str):
            return self.read(node.target(content["$ref"]))
        kinds = content.get("type") or _implied_types(content)
        if not kinds and (choices := content.get("oneOf") or content.get("anyOf")):
            branches = [choice for choice in choices if not (isinstance(choice, dict) and choice.get("type") == "null")]
            return _union([self.read(node.child(branch)) for branch in branches], len(branches) < len(choices))
        kinds = [kinds] if isinstance(kinds, str) else kinds
        own = _union([self._of_kind(node, kind) for kind in kinds if kind != "null"], "null" in kinds)
        parts = [part for part in (own, *(self.read(node.child(child)) for child in content.get("allOf", ()))) if part]
        if len(parts) <= 1:
            return parts[0] if parts else None
        return structs.replace(parts[0], fields={name: field for part in parts for name, field in part.fields.items()})

    def _of_kind(self, node: SchemaNode, kind: str) -> Schema | None:
        """Return the Connect schema of a JSON Schema node for one of its JSON types, such as "object"."""
        content = node.schema
        narrow = content.get("connect.type")
        if kind == "object":
            values = self.read(node.child(content.get("additionalProperties")))
            if narrow == "map" or (values is not None and not content.get("properties")):
                return Schema("map", keys=Schema("string"), items=values)
            return Schema("struct", fields=self._fields(node))
        if kind == "array":
            items = self.read(node.child(content.get("items")))
            if narrow == "map" and items is not None and "key" in items.fields:
                key = items.fields["key"]
                # Make string keys optional, so that the map is still read and written as an array of entries.
                key = structs.replace(key, optional=key.optional or key.type == "string")
                return Schema("map", keys=key, items=items.fields.get("value"))
            return Schema("array", items=items)
        if kind == "string" and str(content.get("format")) in _FORMATS:
            return _FORMATS[content["format"]]
        if kind == "string" and content.get("contentEncoding") == "base64":
            return Schema("bytes")
        if kind == "string" and "enum" in content:
            symbols = {f"{_ENUM}.{symbol}": symbol for symbol in content["enum"] if isinstance(symbol, str)}
            return Schema("string", parameters={_ENUM: "", **symbols})
        return Schema(_BY_CONNECT_TYPE.get(str(narrow)) or _BY_JSON_TYPE[kind])

    def _fields(self, node: SchemaNode) -> dict[str, Schema]:
        """Return the Connect schemas of a JSON Schema's properties, by name."""
        required = node.schema.get("required", ())
        fields = {}
        for name, content in sorted(node.schema.get("properties", {}).items(), key=_index):
            if (schema := self.read(node.child(content))) is not None:
                fields[name] = schema if name in required else structs.replace(schema, optional=True)
        return fields


def _index(field: tuple[str, Any]) -> int:
    """Return the sort key of a property: its `connect.index`, or a large number if it has none."""
    index = field[1].get("connect.index") if isinstance(field[1], dict) else None
    return index if isinstance(index, int) else 2**31


def _implied_types(content: dict[str, Any]) -> list[str]:
    """Return the JSON types that `properties`, `enum` or `const` imply for a schema without a `type`."""
    if "properties" in content:
        return ["object"]
    values = content.get("enum", [content["const"]] if "const" in content else [])
    names = {type(None): "null", str: "string", bool: "boolean", int: "integer"}
    return sorted({names[type(value)] for value in values}) if all(type(value) in names for value in values) else []


def _union(branches: list[Schema | None], optional: bool) -> Schema | None:
    """Return the Connect schema of a union of these branches, or None if any branch has no schema."""
    known = [branch for branch in branches if branch is not None]
    if not known or len(known) < len(branches):
        return None
    if len(known) == 1:
        return structs.replace(known[0], optional=optional or known[0].optional)
    fields = {f"{UNION}.field.{index}": structs.replace(branch, optional=True) for index, branch in enumerate(known)}
    return Schema("struct", optional, UNION, fields)


def _described(schema: Schema, content: dict[str, Any]) -> Schema:
    """Return the schema with the title, description, default and Connect metadata of a JSON Schema."""
    name = None if schema.name == UNION else content.get("title")
    described = with_metadata(schema, name, *map(content.get, ("description", "connect.version", "connect.parameters")))
    return described if described.type in ("struct", "map") else with_json_default(described, content.get("default"))
