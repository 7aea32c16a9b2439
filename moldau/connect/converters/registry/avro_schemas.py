"""Converts Connect schemas to Avro schemas and back, with the names and properties of Confluent's AvroConverter."""

from __future__ import annotations

from typing import Any

from msgspec import structs

from moldau.connect.converters.base import UnsupportedSchema
from moldau.connect.converters.json_envelope import with_json_default
from moldau.connect.converters.json_payloads import to_payload
from moldau.connect.converters.logical_types import (
    PRECISION,
    scaled,
    to_primitive,
    unscaled,
    with_metadata,
)
from moldau.connect.converters.registry.names import field_names, type_name
from moldau.connect.converters.registry.value_mapper import has_string_keys
from moldau.connect.records import Schema, SchemaType
from moldau.serialization.schemas.avro.types import (
    AvroArray,
    AvroEnum,
    AvroField,
    AvroFixed,
    AvroMap,
    AvroRecord,
    AvroType,
    AvroUnion,
    NamedType,
)

_SPACE = "io.confluent.connect.avro"
UNION, _ENUM, _MAP_ENTRY, _UNNAMED = (f"{_SPACE}.{name}" for name in ("Union", "Enum", "MapEntry", "ConnectDefault"))
_FIXED_SIZE = "connect.fixed.size"
_UNKNOWN_PRECISION = 64

_PRIMITIVES: dict[SchemaType, str] = {
    "int8": "int",
    "int16": "int",
    "int32": "int",
    "int64": "long",
    "float": "float",
    "double": "double",
    "boolean": "boolean",
    "string": "string",
    "bytes": "bytes",
}
_CONNECT_TYPES = {avro: connect for connect, avro in _PRIMITIVES.items()}
_TIMES = {
    "date": Schema("date"),
    "time-millis": Schema("time"),
    "time-micros": Schema("time", micros=True),
    "timestamp-millis": Schema("timestamp"),
    "timestamp-micros": Schema("timestamp", micros=True),
}
_LOGICAL = {
    **_TIMES,
    "big-decimal": Schema("decimal", scale=None),
    "local-timestamp-millis": Schema("timestamp"),
    "local-timestamp-micros": Schema("timestamp", micros=True),
    "uuid": Schema("string"),
    # These stay integers, because Python's datetime has no nanoseconds. The name tells the SQL sink their unit.
    "timestamp-nanos": Schema("int64", name="io.debezium.time.NanoTimestamp"),
    "local-timestamp-nanos": Schema("int64", name="io.debezium.time.NanoTimestamp"),
}
_LOGICAL_NAMES = {(schema.type, schema.micros): name for name, schema in _TIMES.items()}


class AvroSchemaWriter:
    """Converts one Connect schema to the JSON of an Avro schema. Its methods may raise UnsupportedSchema."""

    def __init__(self, *, meta_data: bool, enhanced: bool, scrubs: bool) -> None:
        self._meta_data = meta_data
        self._enhanced = enhanced
        self._scrubs = scrubs
        self._defined: dict[str, Schema] = {}  # the named types that are already defined
        self._unnamed = 0

    def write(self, schema: Schema) -> Any:
        """Return the Avro type for a Connect schema. An optional schema becomes a union with null."""
        if schema.name == UNION:
            branches = [self._required(branch) for branch in schema.fields.values()]
            return ["null", *branches] if schema.optional else branches
        avro_type = self._required(schema)
        if not schema.optional:
            return avro_type
        # Avro requires the type of the default to be the first branch of a union.
        return ["null", avro_type] if self._default(schema) is None else [avro_type, "null"]

    def _required(self, schema: Schema) -> Any:
        """Return the Avro type of a schema with Connect's metadata, ignoring whether the schema is optional."""
        if schema.type == "decimal" and (schema.scale or 0) < 0:
            schema = _whole_decimal(schema)
        avro_type = self._type(schema)
        if isinstance(avro_type, str):
            return avro_type
        if schema.type in ("int8", "int16"):
            avro_type["connect.type"] = schema.type
        # Types with microseconds get no Connect metadata. If they had Kafka's type name, Confluent's converter would
        # read their values as milliseconds.
        if self._meta_data and not schema.micros:
            plain = to_primitive(schema)
            described = {
                "connect.doc": plain.doc if schema.type != "struct" else None,
                "connect.version": plain.version,
                "connect.parameters": dict(plain.parameters) or None,
                "connect.name": plain.name,
            }
            avro_type |= {name: value for name, value in described.items() if value is not None}
        return avro_type["type"] if len(avro_type) == 1 else avro_type

    def _type(self, schema: Schema) -> dict[str, Any] | str:
        """Return the Avro definition of a schema's type, or just its name if it is already defined."""
        item = schema.items or Schema("string", optional=True)
        match schema.type:
            case "struct":
                return self._record(schema, schema.name or self._next_name())
            case "array":
                return {"type": "array", "items": self.write(item)}
            case "map" if has_string_keys(schema):
                return {"type": "map", "values": self.write(item)}
            case "map":
                entry = Schema("struct", fields={"key": schema.keys or item, "value": item})
                record = self._record(entry, self._next_name() if _MAP_ENTRY in self._defined else _MAP_ENTRY)
                assert isinstance(record, dict)
                return {"type": "array", "items": record | {"connect.internal.type": "MapEntry"}}
            case "decimal":
                if schema.scale is None:
                    return {"type": "string"}
                precision = int(schema.parameters.get(PRECISION, max(_UNKNOWN_PRECISION, schema.scale)))
                return {"type": "bytes", "logicalType": "decimal", "precision": precision, "scale": schema.scale}
            case "date" | "time" | "timestamp":
                is_long = schema.micros or schema.type == "timestamp"
                return {"type": "long" if is_long else "int", "logicalType": _LOGICAL_NAMES[schema.type, schema.micros]}
            case "string" if self._enhanced and _ENUM in schema.parameters:
                symbols = [value for name, value in schema.parameters.items() if name.startswith(f"{_ENUM}.")]
                name = type_name(schema.parameters[_ENUM])
                return self._known(name, schema) or {"type": "enum", **_named(name), "symbols": symbols}
            case "bytes" if schema.name and _FIXED_SIZE in schema.parameters:
                name = type_name(schema.name)
                size = int(schema.parameters[_FIXED_SIZE])
                return self._known(name, schema) or {"type": "fixed", **_named(name), "size": size}
        return {"type": _PRIMITIVES[schema.type]}

    def _next_name(self) -> str:
        self._unnamed += 1
        return _UNNAMED if self._unnamed == 1 else f"{_UNNAMED}{self._unnamed}"

    def _known(self, name: str, schema: Schema) -> str | None:
        """Return `name` if the type is already defined. Otherwise remember the type, and return None.

        The caller must then define it. Raise UnsupportedSchema if the name belongs to a struct with other fields.
        """
        if name not in self._defined:
            self._defined[name] = schema
            return None
        if schema.fields and schema.fields != self._defined[name].fields:
            raise UnsupportedSchema(f"two different types have the name {name}")
        return name

    def _record(self, schema: Schema, name: str) -> dict[str, Any] | str:
        """Return the Avro record definition for a struct, or just its name if it is already defined."""
        name = type_name(name)
        if self._known(name, schema):
            return name
        written = field_names(schema.fields, self._scrubs)
        fields = [self._field(written[field], inner) for field, inner in schema.fields.items()]
        return {"type": "record", **_named(name), **({"doc": schema.doc} if schema.doc else {}), "fields": fields}

    def _field(self, name: str, schema: Schema) -> dict[str, Any]:
        """Convert a field of a Connect struct to an Avro field definition."""
        field = {"name": name, "type": self.write(schema)}
        if schema.doc and schema.type != "struct":
            field["doc"] = schema.doc
        default = self._default(schema)
        return field | {"default": default} if default is not None or schema.optional else field

    def _default(self, schema: Schema) -> Any:
        return None if schema.default is None or schema.name == UNION else _default_json(schema, schema.default)


def _whole_decimal(schema: Schema) -> Schema:
    """Convert a decimal schema with a negative scale, which Avro does not allow, to scale 0.

    The precision grows by the same number of digits.
    """
    parameters = dict(schema.parameters)
    if PRECISION in parameters:
        parameters[PRECISION] = str(int(parameters[PRECISION]) - (schema.scale or 0))
    return structs.replace(schema, scale=0, parameters=parameters)


def _named(name: str) -> dict[str, str]:
    """Split a full name into Avro's name and namespace.

    An empty namespace is kept, because the type would otherwise inherit the namespace of the enclosing record.
    """
    space, _, short = name.rpartition(".")
    return {"name": short, "namespace": space}


def _default_json(schema: Schema, value: Any) -> Any:
    """Return a value in the form of an Avro default: bytes as Latin-1 text, logical types as primitives."""
    if value is None:
        return None
    if schema.type == "struct":
        return {name: _default_json(field, value.get(name, field.default)) for name, field in schema.fields.items()}
    if schema.items is not None and schema.type == "array":
        return [_default_json(schema.items, item) for item in value]
    if schema.items is not None and has_string_keys(schema):
        return {key: _default_json(schema.items, item) for key, item in value.items()}
    if schema.items is not None:
        return [{"key": key, "value": _default_json(schema.items, item)} for key, item in value.items()]
    if schema.type == "decimal" and schema.scale is not None:
        value = unscaled(value, max(schema.scale, 0))
    if schema.micros:
        return to_payload(value, False, None) * 1000 + value.microsecond % 1000
    return value.decode("latin-1") if isinstance(value, bytes) else to_payload(value, False, schema)


def branches_of(union: AvroUnion) -> list[AvroType]:
    """Return the branches of a union other than null."""
    return [branch for branch in union.branches if branch.kind != "null"]


def branch_name(branch: AvroType, enhanced: bool) -> str:
    """Return the name of the field that holds this branch when a union is read as a struct."""
    return branch.name.short if isinstance(branch, NamedType) and not enhanced else branch.label


def map_entry(type_: AvroType) -> AvroRecord | None:
    """Return the record type of the entries if `type_` is an array that represents a map, otherwise None."""
    entry = type_.items if isinstance(type_, AvroArray) else None
    if not isinstance(entry, AvroRecord) or [field.name for field in entry.fields] != ["key", "value"]:
        return None
    is_entry = entry.name.full == _MAP_ENTRY or entry.properties.get("connect.internal.type") == "MapEntry"
    return entry if is_entry else None


class AvroSchemaReader:
    """Builds the Connect schema of one Avro schema."""

    def __init__(self, *, enhanced: bool) -> None:
        self._enhanced = enhanced
        self._records: dict[str, Schema] = {}

    def read(self, type_: AvroType) -> Schema:
        """Return the Connect schema of an Avro type. A union of several non-null types becomes a struct."""
        if not isinstance(type_, AvroUnion):
            return _described(self._type(type_), type_)
        branches = branches_of(type_)
        optional = len(branches) < len(type_.branches)
        if len(branches) == 1:
            return structs.replace(self.read(branches[0]), optional=optional)
        fields = {
            branch_name(branch, self._enhanced): structs.replace(self.read(branch), optional=True)
            for branch in branches
        }
        return Schema("struct", optional, UNION, fields)

    def _type(self, type_: AvroType) -> Schema:
        """Return the Connect schema of an Avro type that is not a union."""
        if type_.logical == "decimal":
            precision = {PRECISION: str(type_.properties["precision"])}
            return Schema("decimal", scale=type_.properties.get("scale", 0), parameters=precision)
        if type_.logical in _LOGICAL:
            return _LOGICAL[type_.logical]
        if (entry := map_entry(type_)) is not None:
            return Schema("map", keys=self.read(entry.fields[0].type), items=self.read(entry.fields[1].type))
        match type_:
            case AvroRecord():
                return self._record(type_)
            case AvroArray():
                return Schema("array", items=self.read(type_.items))
            case AvroMap():
                return Schema("map", keys=Schema("string"), items=self.read(type_.values))
            case AvroEnum():
                symbols = {f"{_ENUM}.{symbol}": symbol for symbol in type_.symbols}
                parameters = {_ENUM: type_.name.full, **symbols}
                return Schema("string", name=type_.name.full, parameters=parameters, doc=type_.doc)
            case AvroFixed():
                return Schema("bytes", name=type_.name.full, parameters={_FIXED_SIZE: str(type_.size)}, doc=type_.doc)
        if type_.kind == "null":
            return Schema("string", optional=True)
        narrow = type_.properties.get("connect.type")
        return Schema(narrow if type_.kind == "int" and narrow in ("int8", "int16") else _CONNECT_TYPES[type_.kind])

    def _record(self, record: AvroRecord) -> Schema:
        """Convert an Avro record type to a Connect struct schema."""
        full = record.name.full
        if full not in self._records:
            # Store a struct without fields first. It is a placeholder wherever the record refers to itself.
            bare = self._records[full] = Schema("struct", name=None if full.startswith(_UNNAMED) else full)
            fields = {field.name: self._field(field) for field in record.fields}
            self._records[full] = structs.replace(bare, fields=fields, doc=record.doc)
        return self._records[full]

    def _field(self, field: AvroField) -> Schema:
        """Return the Connect schema of an Avro field, with its documentation and default."""
        schema = self.read(field.type)
        if field.doc and schema.type != "struct":
            schema = structs.replace(schema, doc=field.doc)
        return _with_default(schema, field.default)


def _described(schema: Schema, type_: AvroType) -> Schema:
    """Return the schema with the Avro type's `connect.*` properties applied. Logical types do not need them."""
    if type_.logical is not None and schema.type not in _PRIMITIVES:
        return schema
    metadata = (type_.properties.get(f"connect.{key}") for key in ("name", "doc", "version", "parameters"))
    return with_metadata(schema, *metadata)


def _with_default(schema: Schema, default: Any) -> Schema:
    """Return the schema with the default of an Avro field, converted to Connect's value.

    Defaults of unions, structs and non-empty containers are dropped, because Avro does not specify the union branch of
    a value inside a default.
    """
    if default is None or (isinstance(default, list | dict) and (default or schema.type == "struct")):
        return schema
    if schema.name == UNION:
        return schema
    if isinstance(default, str) and schema.type in ("bytes", "decimal") and schema.scale is not None:
        content = default.encode("latin-1")
        return structs.replace(schema, default=content if schema.type == "bytes" else scaled(content, schema.scale))
    if schema.micros and isinstance(default, int):
        truncated = with_json_default(structs.replace(schema, micros=False), default // 1000).default
        exact = None if truncated is None else truncated.replace(microsecond=default % 1_000_000)
        return structs.replace(schema, default=exact)
    return with_json_default(schema, default)
