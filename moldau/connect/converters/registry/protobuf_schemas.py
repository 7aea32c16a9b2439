"""Converts Connect schemas to Protobuf messages and back, with the types and options that Confluent uses.

A field keeps the number that it has in the subject's latest version, and the number of a dropped field is reserved. If
fields were numbered by position, the next field would take over a dropped field's number, and old readers would confuse
the two fields.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from google.protobuf import descriptor_pb2 as pb
from google.protobuf.descriptor import FieldDescriptor
from msgspec import structs

from moldau.connect.converters.base import UnsupportedSchema
from moldau.connect.converters.logical_types import PRECISION, from_primitive, to_primitive
from moldau.connect.converters.registry.names import field_names, scrubbed, type_name
from moldau.connect.records import Schema, SchemaType
from moldau.serialization.schemas.protobuf.parser import is_repeated, is_required
from moldau.serialization.schemas.protobuf.printer import json_name

_SPACE = "io.confluent.connect.protobuf"
UNION = f"{_SPACE}.Union"
ENUM = f"{_SPACE}.Enum"
_TAG = f"{_SPACE}.Tag"
_UNNAMED = "ConnectDefault"
# The message that wraps a whole key or value of a logical type. Protobuf has no standard wrapper for these.
ROOT_VALUE = "moldau.connect.Value"
# Reserved ranges of this size or more are ignored, because they cannot come from dropped fields.
_RESERVED_MAX = 10_000

_SCALARS: dict[SchemaType, str] = {
    "int8": "int32",
    "int16": "int32",
    "int32": "int32",
    "int64": "int64",
    "float": "float",
    "double": "double",
    "boolean": "bool",
    "string": "string",
    "bytes": "bytes",
}
# Maps each logical type to its Protobuf message and the file that defines the message.
_MESSAGES: dict[SchemaType, tuple[str, str]] = {
    "decimal": ("confluent.type.Decimal", "confluent/type/decimal.proto"),
    "date": ("google.type.Date", "google/type/date.proto"),
    "time": ("google.type.TimeOfDay", "google/type/timeofday.proto"),
    "timestamp": ("google.protobuf.Timestamp", "google/protobuf/timestamp.proto"),
}
JSON_MESSAGES = {  # These well-known messages represent JSON, and are read as plain JSON values.
    "google.protobuf.Struct": Schema("struct"),
    "google.protobuf.Value": Schema("struct"),
    "google.protobuf.ListValue": Schema("array"),
}
_LOGICAL_MESSAGES = {message: kind for kind, (message, _) in _MESSAGES.items()}
_CONNECT_TYPES: dict[int, SchemaType] = {
    FieldDescriptor.CPPTYPE_INT32: "int32",
    FieldDescriptor.CPPTYPE_UINT32: "int64",
    FieldDescriptor.CPPTYPE_INT64: "int64",
    FieldDescriptor.CPPTYPE_FLOAT: "float",
    FieldDescriptor.CPPTYPE_DOUBLE: "double",
    FieldDescriptor.CPPTYPE_BOOL: "boolean",
    FieldDescriptor.CPPTYPE_STRING: "string",
}
_WRAPPER = re.compile(r"google\.protobuf\.(Double|Float|U?Int32|U?Int64|Bool|String|Bytes)Value")
_PARAMETER = re.compile(r'\{\s*(key|value)\s*:\s*"([^"]*)"\s*[,;]?\s*(?:key|value)\s*:\s*"([^"]*)"')


class ProtobufMapping(NamedTuple):
    """The converter's settings that decide how types are mapped."""

    optionals: bool = True
    wrappers: bool = False
    enhanced: bool = False
    scrubs: bool = False
    enums_as_numbers: bool = False
    flattens_unions: bool = False
    numbers_unions: bool = True


def is_union(schema: Schema) -> bool:
    return (schema.name or "").startswith(f"{UNION}.")


def is_wrapper(message: Any) -> bool:
    return _WRAPPER.fullmatch(message.full_name) is not None


def is_map_entry(message: Any) -> bool:
    """Return whether a message is a map entry.

    Confluent's converter declares a map as a repeated key-value message, which is the same on the wire.
    """
    names = [field.name for field in message.fields if field.name != "key" or field.message_type is None]
    return bool(message.name.endswith("Entry") and names == ["key", "value"])


def _wrapper_of(scalar: str) -> str:
    return f"{scalar.capitalize()}Value"


class ProtobufSchemaWriter:
    """Builds the text of one .proto file from a Connect schema. Its methods may raise UnsupportedSchema."""

    def __init__(self, mapping: ProtobufMapping) -> None:
        self._mapping = mapping
        self._imports: set[str] = set()
        self._unnamed = 0

    def write(self, schema: Schema, former: Any | None) -> str:
        """Return the .proto text for a schema. `former` is the message's descriptor in the subject's latest version."""
        if schema.type != "struct":
            return self._raw_primitive(schema)
        package, _, name = type_name(schema.name or self._next_name()).rpartition(".")
        message = list(self._message(name, schema, former))
        head = ['syntax = "proto3";', *([f"package {package};"] if package else [])]
        return "\n".join([*head, *(f'import "{file}";' for file in sorted(self._imports)), *message, ""])

    def _raw_primitive(self, schema: Schema) -> str:
        """Return the .proto text of a message that wraps a single value."""
        if schema.type in ("array", "map"):
            raise UnsupportedSchema(f"a Protobuf record must be a struct or a single value, not a whole {schema.type}")
        scalar = _SCALARS.get(schema.type)
        if scalar is None:
            return self.write(Schema("struct", name=ROOT_VALUE, fields={"value": schema}), None)
        return (
            f'syntax = "proto3";\npackage google.protobuf;\nmessage {_wrapper_of(scalar)} {{ {scalar} value = 1; }}\n'
        )

    def _next_name(self) -> str:
        self._unnamed += 1
        return f"{_UNNAMED}{self._unnamed}"

    def _message(self, name: str, schema: Schema, former: Any | None) -> Iterator[str]:
        """Yield the .proto lines that define a struct as a message, keeping the field numbers of `former`."""
        members = {
            member: inner
            for field, outer in schema.fields.items()
            for member, inner in (outer.fields if is_union(outer) else {field: outer}).items()
        }
        written = field_names(members, self._mapping.scrubs)
        numbers, reserved = _numbers({written[field]: inner for field, inner in members.items()}, former)
        nested: dict[str, list[str]] = {}
        json_names = Counter(map(json_name, written.values()))

        def declare(field: str, declared: Schema, labelled: bool) -> str:
            before = None if former is None else former.fields_by_name.get(written[field])
            type_, options = self._field_type(field, declared, before, nested, labelled)
            # Fields such as line_1 and line1 would get the same JSON name, so set their JSON names explicitly.
            if json_names[json_name(written[field])] > 1:
                options = ", ".join(filter(None, (options, f'json_name = "{written[field]}"')))
            return f"{type_} {written[field]} = {numbers[written[field]]}{options and f' [{options}]'};"

        yield f"message {name} {{"
        if reserved:
            yield f"reserved {', '.join(map(str, reserved))};"
        for field, field_schema in schema.fields.items():
            if is_union(field_schema):
                yield f"oneof {scrubbed(str(field_schema.name).removeprefix(f'{UNION}.'))} {{"
                yield from (declare(member, inner, False) for member, inner in field_schema.fields.items())
                yield "}"
            else:
                yield declare(field, field_schema, True)
        yield from (line for lines in nested.values() for line in lines)
        yield "}"

    def _field_type(
        self, field: str, schema: Schema, before: Any | None, nested: dict[str, list[str]], labelled: bool
    ) -> tuple[str, str]:
        """Return a field's type and its options as .proto text. The type includes any `repeated` or `optional`."""
        item = (schema.items or Schema("string")) if schema.type in ("array", "map") else schema
        if item.type in ("array", "map") or is_union(item):
            raise UnsupportedSchema(f"{field}: Protobuf cannot have an array, map or union directly in an array or map")
        message = None if before is None else before.message_type
        if schema.type == "map" and message is not None and is_map_entry(message):
            message = message.fields_by_name["value"].message_type
        type_ = self._type(item, message, nested)
        options = self._options(item)
        if schema.type == "array":
            return f"repeated {type_}", options
        if schema.type == "map":
            key = _SCALARS.get((schema.keys or Schema("string")).type)
            if key not in ("string", "int32", "int64", "bool"):
                raise UnsupportedSchema(f"{field}: the keys of a Protobuf map must be strings, integers or booleans")
            return f"map<{key}, {type_}>", options
        if labelled and schema.optional and self._mapping.wrappers and type_ in _SCALARS.values():
            self._imports.add("google/protobuf/wrappers.proto")
            return f".google.protobuf.{_wrapper_of(type_)}", options
        is_scalar = type_ in _SCALARS.values() or ENUM in schema.parameters
        is_optional = labelled and schema.optional and is_scalar and self._mapping.optionals
        return f"optional {type_}" if is_optional else type_, options

    def _type(self, schema: Schema, former: Any | None, nested: dict[str, list[str]]) -> str:
        """Return the Protobuf type name for a schema, and add any message or enum that it needs to `nested`."""
        if schema.type == "struct":
            if schema.name:
                name = type_name(schema.name).rpartition(".")[2]
            else:
                name = former.name if former is not None else self._unused_name(nested)
            return _define(nested, name, list(self._message(name, schema, former)))
        if ENUM in schema.parameters:
            name = type_name(schema.parameters[ENUM]).rpartition(".")[2]
            symbols = {key.removeprefix(f"{ENUM}."): value for key, value in schema.parameters.items()}
            lines = [f"{key} = {value};" for key, value in symbols.items() if f"{ENUM}.{key}" in schema.parameters]
            return _define(nested, name, [f"enum {name} {{", *lines, "}"])
        if schema.type in _MESSAGES and schema.scale is not None:
            message, file = _MESSAGES[schema.type]
            self._imports.add(file)
            return f".{message}"
        return _SCALARS.get(schema.type, "string")

    def _unused_name(self, nested: Mapping[str, list[str]]) -> str:
        return next(name for name in iter(self._next_name, None) if name not in nested)

    def _options(self, schema: Schema) -> str:
        """Return a field option with the details that the Protobuf type lacks, such as a decimal's scale.

        Return "" if the field needs no option.
        """
        parameters: dict[str, Any] = {}
        if schema.type in ("int8", "int16"):
            parameters = {"connect.type": schema.type}
        elif schema.type == "decimal" and schema.scale is None:
            parameters = {"connect.name": to_primitive(schema).name}
        elif schema.type == "decimal":
            parameters = {"precision": schema.parameters.get(PRECISION), "scale": str(schema.scale)}
        pairs = [f"{{ key: {json.dumps(key)}, value: {json.dumps(text)} }}" for key, text in parameters.items() if text]
        if not pairs:
            return ""
        self._imports.add("confluent/meta.proto")
        return f"(confluent.field_meta) = {{ params: [{', '.join(pairs)}] }}"


def _define(nested: dict[str, list[str]], name: str, lines: list[str]) -> str:
    """Add a type's definition to `nested` and return its name.

    Raise UnsupportedSchema if the name is taken by a different type.
    """
    if nested.setdefault(name, lines) != lines:
        raise UnsupportedSchema(f"two different types have the name {name}")
    return name


def _numbers(fields: Mapping[str, Schema], former: Any | None) -> tuple[dict[str, int], list[int]]:
    """Return the number of each field, and the numbers to reserve because dropped fields used them."""
    known = {} if former is None else {field.name: field.number for field in former.fields}
    used = set(known.values())
    if former is not None:
        ranges = (range(span.start, span.end) for span in _definition(former).reserved_range)
        used.update(*(span for span in ranges if len(span) < _RESERVED_MAX))
    known |= {name: int(field.parameters[_TAG]) for name, field in fields.items() if _TAG in field.parameters}
    last = max([0, *used, *known.values()])
    numbers = {name: known.get(name) or (last := last + 1) for name in fields}
    return numbers, sorted(used - set(numbers.values()))


def _definition(message: Any) -> Any:
    definition = pb.DescriptorProto()
    message.CopyToProto(definition)
    return definition


def union_fields(message: Any, mapping: ProtobufMapping) -> dict[str, str]:
    """Map each member of a oneof to the name of the struct field that holds it."""
    if mapping.flattens_unions:
        return {}
    synthetic = {field.name for field in _definition(message).field if field.proto3_optional}
    return {
        field.name: f"{oneof.name}_{index}" if mapping.numbers_unions else oneof.name
        for index, oneof in enumerate(message.oneofs)
        for field in oneof.fields
        if field.name not in synthetic
    }


class ProtobufSchemaReader:
    """Builds the Connect schema of one message."""

    def __init__(self, mapping: ProtobufMapping) -> None:
        self._mapping = mapping
        self._messages: dict[str, Schema] = {}

    def _struct(self, message: Any) -> Schema:
        """Convert a Protobuf message descriptor to a Connect struct schema."""
        if message.full_name not in self._messages:
            name = message.full_name if self._mapping.enhanced else message.name
            # Store a struct without fields first. It is a placeholder wherever the message refers to itself.
            bare = self._messages[message.full_name] = Schema("struct", name=name)
            self._messages[message.full_name] = structs.replace(bare, fields=self._with_unions(message))
        return self._messages[message.full_name]

    def fields(self, message: Any) -> dict[str, Schema]:
        """Return the schema of each field of a message, including the members of oneofs."""
        options = {field.name: _parameters(field.options) for field in _definition(message).field}
        return {field.name: self._field(field, options[field.name]) for field in message.fields}

    def _with_unions(self, message: Any) -> dict[str, Schema]:
        """Return the schemas of a message's fields, with the members of each oneof grouped into a struct."""
        unions = union_fields(message, self._mapping)
        fields = dict[str, Schema]()
        for field, schema in zip(message.fields, self.fields(message).values(), strict=True):
            schema = structs.replace(schema, parameters={**schema.parameters, _TAG: str(field.number)})
            if (name := unions.get(field.name)) is None:
                fields[field.name] = schema
            else:
                members = {**(fields[name].fields if name in fields else {}), field.name: schema}
                fields[name] = Schema("struct", True, f"{UNION}.{field.containing_oneof.name}", members)
        return fields

    def _field(self, field: Any, options: Mapping[str, str]) -> Schema:
        """Return the Connect schema of a Protobuf field. A repeated field becomes an array or a map."""
        if not is_repeated(field):
            return structs.replace(self._type(field, options), optional=field.has_presence and not is_required(field))
        if field.message_type is not None and is_map_entry(field.message_type):
            key, value = field.message_type.fields
            items = self._field(value, options) if is_repeated(value) else self._type(value, options)
            return Schema("map", True, keys=self._type(key, {}), items=items)
        return Schema("array", True, items=self._type(field, options))

    def _type(self, field: Any, options: Mapping[str, str]) -> Schema:
        """Return the Connect schema of a single value of a Protobuf field."""
        message = field.message_type
        enum = field.enum_type
        if enum is not None:
            name = enum.full_name if self._mapping.enhanced else enum.name
            parameters = {ENUM: name, **{f"{ENUM}.{symbol.name}": str(symbol.number) for symbol in enum.values}}
            return Schema("int32" if self._mapping.enums_as_numbers else "string", name=name, parameters=parameters)
        return _scalar(field, options) if message is None else self.message(message, options)

    def message(self, message: Any, options: Mapping[str, str]) -> Schema:
        """Return the Connect schema of a message type. `options` come from the field that has this type."""
        if message.full_name in JSON_MESSAGES:
            return JSON_MESSAGES[message.full_name]
        if is_wrapper(message):
            return _scalar(message.fields[0], options)
        kind = _LOGICAL_MESSAGES.get(message.full_name)
        if kind == "decimal":
            precision = {PRECISION: options["precision"]} if "precision" in options else {}
            return Schema(kind, scale=int(options["scale"]) if "scale" in options else None, parameters=precision)
        return self._struct(message) if kind is None else Schema(kind, micros=kind != "date")


def _scalar(field: Any, options: Mapping[str, str]) -> Schema:
    if field.type == FieldDescriptor.TYPE_BYTES:
        return Schema("bytes")
    # Read uint64 as a decimal, because values from 2**63 do not fit into int64.
    if field.cpp_type == FieldDescriptor.CPPTYPE_UINT64:
        return Schema("decimal", parameters={PRECISION: "20"})
    kind = _CONNECT_TYPES[field.cpp_type]
    if kind == "int32" and options.get("connect.type") in ("int8", "int16"):
        return Schema("int8" if options["connect.type"] == "int8" else "int16")
    return from_primitive(Schema(kind, name=options.get("connect.name")))


def _parameters(options: Any) -> dict[str, str]:
    """Return the params of the option `confluent.field_meta`, which the parser keeps as text."""
    texts = [option.aggregate_value for option in options.uninterpreted_option if "field_meta" in str(option.name)]
    pairs = (match for text in texts for match in _PARAMETER.findall(text))
    return dict((left, right) if first == "key" else (right, left) for first, left, right in pairs)
