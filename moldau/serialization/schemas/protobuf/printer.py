"""Prints a Protobuf file descriptor as the source text that registries store, without comments."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from google.protobuf import descriptor_pb2 as pb

from moldau.serialization.schemas.protobuf.parser import LABELS, MAX_ENUM, MAX_FIELD, SCALARS, escaped, is_repeated

Field = pb.FieldDescriptorProto

_TYPE_NAMES = {number: name for name, number in SCALARS.items()}
_LABEL_NAMES = {number: name for name, number in LABELS.items()}


def print_file(file: Any, *, sort: bool = False, extensions: bool = True, entries: bool = False) -> str:
    """Return the `.proto` source text of a file descriptor.

    `sort` orders imports, options, fields and enum values. Messages keep their order, because records refer to them by
    index. `extensions=False` omits custom options. With `entries`, a map is printed in its expanded form: a repeated
    field of a key-value message.
    """
    return "\n".join(_ProtoPrinter(file, sort, extensions, entries).lines()) + "\n"


@dataclass
class _ProtoPrinter:
    file: Any
    sort: bool
    with_custom: bool
    with_entries: bool

    def lines(self) -> Iterator[str]:
        """Yield the source lines of the whole `.proto` file."""
        file = self.file
        if file.syntax == "editions":
            yield f'edition = "{pb.Edition.Name(file.edition).removeprefix("EDITION_")}";'
        else:
            yield f'syntax = "{file.syntax or "proto2"}";'
        if file.package:
            yield f"package {file.package};"
        imports = [
            f'import {"public " if index in file.public_dependency else ""}"{escaped(name.encode())}";'
            for index, name in enumerate(file.dependency)
        ]
        for group in (
            sorted(imports) if self.sort else imports,
            self._option_lines(file),
            [line for message in file.message_type for line in self._message(message)],
            [line for enum in file.enum_type for line in self._enum(enum)],
            [*self._extensions(file.extension)],
            [line for service in file.service for line in self._service(service)],
        ):
            yield from ["", *group] if group else ()

    def _block(self, head: str, *groups: list[str]) -> Iterator[str]:
        """Yield the lines of `head { ... }`, with an empty line between the groups of its body."""
        yield head + " {"
        for index, group in enumerate(filter(None, groups)):
            if index:
                yield ""
            yield from (f"  {line}" if line else "" for line in group)
        yield "}"

    def _message(self, message: Any, head: str | None = None) -> Iterator[str]:
        """Yield the source lines of a message. `head` replaces `message NAME` for a proto2 group."""
        nested = {
            inner.name: inner for inner in message.nested_type if not (self.with_entries and inner.options.map_entry)
        }
        groups = {field.type_name.rpartition(".")[2] for field in message.field if field.type == Field.TYPE_GROUP}
        # Do not sort the fields if there is a proto2 group. Its message index depends on its field's position.
        in_order = self.sort and not groups
        members: dict[int, dict[int, list[str]]] = {}
        for field in message.field:
            if field.HasField("oneof_index") and not field.proto3_optional:
                lines = [*self._field(field, nested, in_oneof=True)]
                members.setdefault(field.oneof_index, {})[field.number] = lines
        oneofs: list[str] = []
        for index in sorted(members, key=lambda index: min(members[index]) if in_order else index):
            oneof = message.oneof_decl[index]
            oneofs += self._block(f"oneof {oneof.name}", self._option_lines(oneof), _fields(members[index], in_order))
        *members_first, last = self._members(message, nested, groups)
        yield from self._block(
            head or f"message {message.name}",
            self._option_lines(message),
            [*self._reserved(message, MAX_FIELD, 1)],
            *members_first,
            oneofs,
            [f"extensions {self._range(span, MAX_FIELD, 1)};" for span in message.extension_range],
            [*self._extensions(message.extension)],
            last,
            [line for enum in message.enum_type for line in self._enum(enum)],
        )

    def _members(self, message: Any, nested: dict[str, Any], groups: set[str]) -> Iterator[list[str]]:
        """Yield groups of source lines for a message's fields outside oneofs, and for its nested messages.

        Records refer to a nested message by its index. A map field defines a hidden nested message, which also has an
        index. To keep all indexes, a message that was declared before a map is printed before that map.
        """
        waiting = deque(inner for inner in message.nested_type if inner.name not in groups)
        left = {inner.name for inner in waiting}
        in_order = self.sort and not groups
        lines: dict[int, list[str]] = {}
        for field in message.field:
            if field.HasField("oneof_index") and not field.proto3_optional:
                continue
            entry = nested.get(field.type_name.rpartition(".")[2])
            if entry is not None and entry.options.map_entry and entry.name in left:
                while (inner := waiting.popleft()).name != entry.name:
                    left.discard(inner.name)
                    if not inner.options.map_entry:
                        yield _fields(lines, in_order)
                        lines = {}
                        yield [*self._message(inner)]
                left.discard(entry.name)
            lines[field.number] = [*self._field(field, nested)]
        yield _fields(lines, in_order)
        printed = (inner for inner in waiting if self.with_entries or not inner.options.map_entry)
        yield [line for inner in printed for line in self._message(inner)]

    def _field(self, field: Any, nested: dict[str, Any], *, in_oneof: bool = False) -> Iterator[str]:
        entry = nested.get(field.type_name.rpartition(".")[2])
        options = self._field_options(field)
        shown = f" [{', '.join(options)}]" if options else ""
        if entry is not None and entry.options.map_entry and field.label == Field.LABEL_REPEATED:
            key, value = map(self._type, entry.field)
            yield f"map<{key}, {value}> {field.name} = {field.number}{shown};"
            return
        label = _LABEL_NAMES[field.label] + " "
        implied = self.file.syntax in ("proto3", "editions") and label == "optional " and not field.proto3_optional
        label = "" if in_oneof or implied else label
        if field.type == Field.TYPE_GROUP and entry is not None:
            yield from self._message(entry, f"{label}group {entry.name} = {field.number}{shown}")
        else:
            yield f"{label}{self._type(field)} {field.name} = {field.number}{shown};"

    def _type(self, field: Any) -> str:
        return str(field.type_name or _TYPE_NAMES[field.type])

    def _field_options(self, field: Any) -> list[str]:
        options = []
        if field.HasField("default_value"):
            is_text = field.type in (Field.TYPE_STRING, Field.TYPE_BYTES)
            value = field.default_value
            if field.type == Field.TYPE_STRING:
                value = escaped(value.encode())
            options.append(f'default = "{value}"' if is_text else f"default = {value}")
        if field.HasField("json_name") and field.json_name != json_name(field.name):
            options.append(f'json_name = "{escaped(field.json_name.encode())}"')
        return options + self._options(field.options)

    def _enum(self, enum: Any) -> Iterator[str]:
        values = []
        members = list(enum.value)
        if self.sort:  # keep the first value in place, because it is the enum's default
            members[1:] = sorted(members[1:], key=lambda value: (value.number, value.name))
        for value in members:
            options = self._options(value.options)
            shown = f" [{', '.join(options)}]" if options else ""
            values.append(f"{value.name} = {value.number}{shown};")
        options = self._option_lines(enum)
        yield from self._block(f"enum {enum.name}", options, [*self._reserved(enum, MAX_ENUM, 0)], values)

    def _reserved(self, holder: Any, most: int, beyond: int) -> Iterator[str]:
        """Yield the `reserved` statements of a Protobuf message or enum."""
        ranges = list(holder.reserved_range)
        names = list(holder.reserved_name)
        if self.sort:
            ranges.sort(key=lambda span: span.start)
            names.sort()
        if ranges:
            yield f"reserved {', '.join(self._range(span, most, beyond) for span in ranges)};"
        if names:
            quote = "" if self.file.syntax == "editions" else '"'
            yield f"reserved {', '.join(quote + name + quote for name in names)};"

    def _range(self, span: Any, most: int, beyond: int) -> str:
        """Format a range of numbers as .proto text. `beyond` is 1 if the stored end is exclusive, and otherwise 0."""
        last = span.end - beyond
        return str(span.start) if last == span.start else f"{span.start} to {'max' if last == most else last}"

    def _extensions(self, extensions: Any) -> Iterator[str]:
        for field in extensions:
            yield from self._block(f"extend {field.extendee}", [*self._field(field, {})])

    def _service(self, service: Any) -> Iterator[str]:
        methods: list[str] = []
        for method in service.method:
            asks = ("stream " if method.client_streaming else "") + method.input_type
            answers = ("stream " if method.server_streaming else "") + method.output_type
            head = f"rpc {method.name} ({asks}) returns ({answers})"
            options = self._option_lines(method)
            methods += self._block(head, options) if options else [head + ";"]
        yield from self._block(f"service {service.name}", self._option_lines(service), methods)

    def _option_lines(self, holder: Any) -> list[str]:
        return [f"option {option};" for option in self._options(holder.options)]

    def _options(self, options: Any, prefix: str = "") -> list[str]:
        """Return the options as `name = value` texts, with dotted names for nested options."""
        texts: list[str] = []
        for field, value in options.ListFields():
            if field.name == "uninterpreted_option":
                texts += map(self._custom, value) if self.with_custom else ()
            elif field.is_extension or (field.name == "map_entry" and not self.with_entries):
                continue
            elif field.message_type is not None:
                texts += [] if is_repeated(field) else self._options(value, f"{prefix}{field.name}.")
            else:
                for item in value if is_repeated(field) else [value]:
                    texts.append(f"{prefix}{field.name} = {self._value(field, item)}")
        return sorted(texts) if self.sort else texts

    def _value(self, field: Any, value: Any) -> str:
        if field.enum_type is not None:
            return str(field.enum_type.values_by_number[value].name)
        if isinstance(value, bool):
            return "true" if value else "false"
        return f'"{escaped(value.encode())}"' if isinstance(value, str) else str(value)

    def _custom(self, option: Any) -> str:
        """Format a custom option as `name = value`."""
        name = ".".join(f"({part.name_part})" if part.is_extension else part.name_part for part in option.name)
        if option.HasField("aggregate_value"):
            return f"{name} = {{ {option.aggregate_value} }}"
        if option.HasField("string_value"):
            return f'{name} = "{escaped(option.string_value)}"'
        _, value = next((pair for pair in option.ListFields() if pair[0].name != "name"), (None, ""))
        return f"{name} = {value}"


def _fields(lines: dict[int, list[str]], in_order: bool) -> list[str]:
    """Concatenate the source lines of fields. `in_order` sorts them by field number."""
    return [line for number in (sorted(lines) if in_order else lines) for line in lines[number]]


def json_name(name: str) -> str:
    """Return a field's default JSON name, which is its name in camel case."""
    first, *others = name.split("_")
    return first + "".join(part[:1].upper() + part[1:] for part in others)
