"""Parses `.proto` text (proto2, proto3 and editions) into a FileDescriptorProto.

Type names stay as written; `linker` resolves them. Custom options are stored as `UninterpretedOption` messages.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from google.protobuf import descriptor_pb2 as pb
from google.protobuf.descriptor import FieldDescriptor

from moldau.serialization.schemas.errors import excerpt
from moldau.serialization.schemas.protobuf.tokens import ProtoTokens

Field = pb.FieldDescriptorProto

SCALARS: Final = {
    name.removeprefix("TYPE_").lower(): number
    for name, number in Field.Type.items()
    if name not in ("TYPE_GROUP", "TYPE_MESSAGE", "TYPE_ENUM")
}
LABELS: Final = {"optional": Field.LABEL_OPTIONAL, "repeated": Field.LABEL_REPEATED, "required": Field.LABEL_REQUIRED}
EDITIONS: Final = ("2023", "2024")
MAX_FIELD: Final = 536_870_911
MAX_ENUM: Final = 2_147_483_647
_MAX_NESTING: Final = 32  # the same limit as in protoc
_INTEGERS: Final = (
    FieldDescriptor.CPPTYPE_INT32,
    FieldDescriptor.CPPTYPE_INT64,
    FieldDescriptor.CPPTYPE_UINT32,
    FieldDescriptor.CPPTYPE_UINT64,
)


def read(text: str, name: str) -> Any:
    """Parse `.proto` source text into a FileDescriptorProto with this name."""
    return _ProtoParser(text, name).file


class _ProtoParser:
    """A recursive-descent parser for `.proto` text. The constructor leaves the result in `file`."""

    def __init__(self, text: str, name: str) -> None:
        self._tokens = ProtoTokens(text)
        self._depth = 0
        self.file = pb.FileDescriptorProto(name=name)
        self._syntax()
        while self._tokens.next.kind:
            self._top_level()

    def _syntax(self) -> None:
        tokens = self._tokens
        if tokens.maybe("syntax"):
            tokens.expect("=")
            syntax = tokens.string()
            if syntax not in ("proto2", "proto3"):
                tokens.fail(f'syntax must be "proto2" or "proto3", not {excerpt(syntax)!r}')
            if syntax == "proto3":
                self.file.syntax = syntax
            tokens.expect(";")
        elif tokens.maybe("edition"):
            tokens.expect("=")
            edition = tokens.string()
            if edition not in EDITIONS or f"EDITION_{edition}" not in pb.Edition.DESCRIPTOR.values_by_name:
                tokens.fail(f"edition {excerpt(edition)!r} is not known; use one of {', '.join(EDITIONS)}")
            self.file.syntax, self.file.edition = "editions", pb.Edition.Value(f"EDITION_{edition}")
            tokens.expect(";")

    def _top_level(self) -> None:
        """Parse one top-level statement, such as an import or a message."""
        tokens = self._tokens
        match tokens.take().text:
            case ";":
                pass
            case "export" | "local" as word:
                tokens.fail(f"{word!r} before a type (edition 2024) is not supported; leave it out")
            case "import":
                if tokens.maybe("option"):
                    tokens.fail("'import option' (edition 2024) is not supported; use import")
                if tokens.maybe("public"):
                    self.file.public_dependency.append(len(self.file.dependency))
                elif tokens.maybe("weak"):
                    self.file.weak_dependency.append(len(self.file.dependency))
                self.file.dependency.append(tokens.string())
                tokens.expect(";")
            case "package":
                self.file.package = tokens.path()
                tokens.expect(";")
            case "option":
                self._option_statement(self.file.options)
            case "message":
                self._message(self.file.message_type.add(name=tokens.name()))
            case "enum":
                self._enum(self.file.enum_type.add(name=tokens.name()))
            case "extend":
                self._extend(self.file.extension, self.file.message_type)
            case "service":
                self._service(self.file.service.add(name=tokens.name()))
            case other:
                tokens.fail(f"expected message, enum, import or option, got {excerpt(other)}")

    def _body(self, statement: Callable[[], None]) -> None:
        """Parse a block in braces, calling `statement` for each statement in it."""
        self._tokens.expect("{")
        self._depth += 1
        if self._depth > _MAX_NESTING:
            self._tokens.fail(f"nested deeper than {_MAX_NESTING} levels")
        while not self._tokens.maybe("}"):
            if not self._tokens.next.kind:
                self._tokens.fail("a brace is not closed")
            if not self._tokens.maybe(";"):
                statement()
        self._depth -= 1

    def _message(self, message: Any) -> None:
        self._body(lambda: self._member(message))
        # Like protoc, add a synthetic oneof for each proto3 `optional`, after the declared oneofs.
        for field in message.field:
            if field.proto3_optional:
                field.oneof_index = len(message.oneof_decl)
                message.oneof_decl.add(name=f"_{field.name}")

    def _member(self, message: Any) -> None:
        """Parse one statement in a message's body, such as a field, a oneof or a nested type."""
        tokens = self._tokens
        follows = tokens.take()
        after = tokens.next
        # A keyword that is followed by a dot is part of a type name, as in the field `message.Inner a = 1;`.
        starts_field = after.text == "." and follows.text not in LABELS
        match "" if starts_field else follows.text:
            case "message" if after.kind == "name":
                self._message(message.nested_type.add(name=tokens.name()))
            case "enum" if after.kind == "name":
                self._enum(message.enum_type.add(name=tokens.name()))
            case "option":
                self._option_statement(message.options)
            case "oneof":
                index = len(message.oneof_decl)
                oneof = message.oneof_decl.add(name=tokens.name())
                self._body(lambda: self._oneof_member(message, oneof, index))
            case "map" if after.text == "<":
                self._map(message)
            case "extend":
                self._extend(message.extension, message.nested_type)
            case "extensions":
                self._ranges(message.extension_range, MAX_FIELD, 1)
                self._options(message.extension_range[-1].options)
                tokens.expect(";")
            case "reserved":
                self._reserved(message, MAX_FIELD, 1)
            case label if label in LABELS:
                field = message.field.add(label=LABELS[label])
                if label == "optional" and self.file.syntax == "proto3":
                    field.proto3_optional = True
                self._field(field, message.nested_type, tokens.take().text)
            case _:
                if self.file.syntax not in ("proto3", "editions"):
                    tokens.fail(
                        f"{excerpt(follows.text)}: a proto2 field must start with optional, required or repeated"
                    )
                self._field(message.field.add(label=Field.LABEL_OPTIONAL), message.nested_type, follows.text)

    def _oneof_member(self, message: Any, oneof: Any, index: int) -> None:
        if self._tokens.maybe("option"):
            self._option_statement(oneof.options)
            return
        field = message.field.add(label=Field.LABEL_OPTIONAL, oneof_index=index)
        self._field(field, message.nested_type, self._tokens.take().text)

    def _type(self, field: Any, first: str) -> None:
        """Parse a field's type and store it in `field`. The token `first` was already consumed."""
        tokens = self._tokens
        if first in SCALARS and tokens.next.text != ".":
            field.type = SCALARS[first]
            return
        if first == ".":
            first += tokens.name()
        if not first.lstrip(".")[:1].isidentifier():
            tokens.fail(f"expected a type, got {excerpt(first) or 'the end'}")
        while tokens.maybe("."):
            first += "." + tokens.name()
        field.type_name = first

    def _field(self, field: Any, nested: Any, first: str) -> None:
        """Parse a field's type, name, number and options. The token `first` was already consumed."""
        tokens = self._tokens
        if first == "group" and tokens.next.kind == "name":
            self._group(field, nested)
            return
        self._type(field, first)
        field.name = tokens.name()
        self._number_and_options(field)
        tokens.expect(";")

    def _number_and_options(self, field: Any) -> None:
        self._tokens.expect("=")
        number = self._tokens.integer()
        if not 1 <= number <= MAX_FIELD or 19_000 <= number <= 19_999:
            self._tokens.fail(
                f"{excerpt(field.name)}: a field's number must be from 1 to {MAX_FIELD:,}, excluding 19,000 to 19,999"
            )
        field.number = number
        self._options(field.options, field)

    def _group(self, field: Any, nested: Any) -> None:
        """Parse a proto2 group, which declares both a field and a nested message."""
        name = self._tokens.name()
        field.name = name.lower()
        field.type = Field.TYPE_GROUP
        field.type_name = name
        self._number_and_options(field)
        self._message(nested.add(name=name))

    def _map(self, message: Any) -> None:
        """Parse a `map<K, V>` field into a repeated field and its generated entry message."""
        tokens = self._tokens
        tokens.expect("<")
        entry = pb.DescriptorProto()
        entry.options.map_entry = True
        key = entry.field.add(name="key", number=1, label=Field.LABEL_OPTIONAL)
        self._type(key, tokens.take().text)
        if key.type in (0, Field.TYPE_FLOAT, Field.TYPE_DOUBLE, Field.TYPE_BYTES) or key.type_name:
            tokens.fail("the key of a map must be a string, a whole number or a bool")
        tokens.expect(",")
        self._type(entry.field.add(name="value", number=2, label=Field.LABEL_OPTIONAL), tokens.take().text)
        tokens.expect(">")
        field = message.field.add(name=tokens.name(), label=Field.LABEL_REPEATED, type=Field.TYPE_MESSAGE)
        entry.name = entry_name(field.name)
        field.type_name = entry.name
        message.nested_type.append(entry)
        self._number_and_options(field)
        tokens.expect(";")

    def _extend(self, extensions: Any, nested: Any) -> None:
        extendee = self._tokens.path()

        def member() -> None:
            first = self._tokens.take().text
            field = extensions.add(extendee=extendee, label=LABELS.get(first, Field.LABEL_OPTIONAL))
            self._field(field, nested, self._tokens.take().text if first in LABELS else first)

        self._body(member)

    def _enum(self, enum: Any) -> None:
        """Parse the body of an enum: its values, options and reservations."""
        tokens = self._tokens

        def member() -> None:
            name = tokens.name()
            if name == "option" and tokens.next.text != "=":
                self._option(enum.options)
            elif name == "reserved" and tokens.next.text != "=":
                self._reserved(enum, MAX_ENUM, 0)
                return
            else:
                value = enum.value.add(name=name)
                tokens.expect("=")
                number = tokens.integer()
                if not -MAX_ENUM - 1 <= number <= MAX_ENUM:
                    tokens.fail(f"{excerpt(name)}: an enum value must fit in 32 bits")
                value.number = number
                self._options(value.options)
            tokens.expect(";")

        self._body(member)

    def _reserved(self, holder: Any, most: int, beyond: int) -> None:
        """Parse the numbers or names of a `reserved` statement into a message or enum."""
        tokens = self._tokens
        if tokens.next.kind == "number" or tokens.next.text == "-":
            self._ranges(holder.reserved_range, most, beyond)
        else:
            for _ in tokens.separated(","):
                holder.reserved_name.append(tokens.string() if tokens.next.kind == "string" else tokens.name())
        tokens.expect(";")

    def _ranges(self, ranges: Any, most: int, beyond: int) -> None:
        """Parse a list of numbers and ranges, and add them to `ranges`. `most` is the highest valid number.

        `beyond` is added to the end of each range. It is 1 for a message, which stores exclusive ends, and 0 for an
        enum.
        """
        tokens = self._tokens
        for _ in tokens.separated(","):
            first = tokens.integer()
            last = first
            if tokens.maybe("to"):
                last = most if tokens.maybe("max") else tokens.integer()
            if not -MAX_ENUM - 1 <= first <= last <= most:
                tokens.fail("a range must go from a smaller to a larger number")
            ranges.add(start=first, end=last + beyond)

    def _method_option(self, method: Any) -> None:
        self._tokens.expect("option")
        self._option_statement(method.options)

    def _service(self, service: Any) -> None:
        """Parse the body of a service: its options and RPC methods."""
        tokens = self._tokens

        def member() -> None:
            if tokens.maybe("option"):
                self._option_statement(service.options)
                return
            tokens.expect("rpc")
            method = service.method.add(name=tokens.name())
            for direction in ("input", "output"):
                if direction == "output":
                    tokens.expect("returns")
                tokens.expect("(")
                if tokens.maybe("stream"):
                    setattr(method, "client_streaming" if direction == "input" else "server_streaming", True)
                setattr(method, f"{direction}_type", tokens.path())
                tokens.expect(")")
            if tokens.next.text == "{":
                self._body(partial(self._method_option, method))
            else:
                tokens.expect(";")

        self._body(member)

    def _option_statement(self, options: Any) -> None:
        self._option(options)
        self._tokens.expect(";")

    def _default(self, field: Any) -> str:
        """Parse a field's default. Return it in the text form used in Protobuf descriptors."""
        tokens = self._tokens
        if tokens.next.kind == "string":
            data = tokens.data()
            return data.decode("utf-8", "replace") if field.type == Field.TYPE_STRING else escaped(data)
        sign = "-" if tokens.maybe("-") else ""
        if field.type in (Field.TYPE_FLOAT, Field.TYPE_DOUBLE) or tokens.next.kind == "name":
            return sign + tokens.take().text
        return sign + str(tokens.integer())

    def _options(self, options: Any, field: Any = None) -> None:
        """Parse the options in brackets, if any follow."""
        if self._tokens.maybe("["):
            for _ in self._tokens.separated(","):
                self._option(options, field)
            self._tokens.expect("]")

    def _option(self, options: Any, field: Any = None) -> None:
        """Parse one `name = value` option, and store it in `options` or `field`."""
        tokens = self._tokens
        names: list[tuple[str, bool]] = []
        for _ in tokens.separated("."):
            is_extension = tokens.maybe("(")
            names.append((tokens.path() if is_extension else tokens.name(), is_extension))
            if is_extension:
                tokens.expect(")")
        tokens.expect("=")
        is_custom = any(is_extension for _, is_extension in names)
        # A descriptor stores `default` and `json_name` in the field itself, not among its options.
        if field is not None and names == [("default", False)]:
            field.default_value = self._default(field)
        elif field is not None and names == [("json_name", False)]:
            field.json_name = tokens.string()
        elif is_custom or not self._known_option(options, [name for name, _ in names]):
            option = options.uninterpreted_option.add()
            for name, is_extension in names:
                option.name.add(name_part=name, is_extension=is_extension)
            self._custom_value(option)

    def _known_option(self, options: Any, names: list[str]) -> bool:
        """Parse and set the value of a built-in option. Return False if `names` is not such an option."""
        *path, last = names
        for name in path:
            inner = options.DESCRIPTOR.fields_by_name.get(name)
            if inner is None or inner.message_type is None or is_repeated(inner):
                return False
            options = getattr(options, name)
        field = options.DESCRIPTOR.fields_by_name.get(last)
        if field is None or field.message_type is not None or last == "uninterpreted_option":
            return False
        value = self._option_value(field)
        if is_repeated(field):
            getattr(options, last).append(value)
        else:
            setattr(options, last, value)
        return True

    def _option_value(self, field: Any) -> Any:
        tokens = self._tokens
        if field.cpp_type == FieldDescriptor.CPPTYPE_STRING:
            return tokens.string()
        if field.cpp_type in _INTEGERS:
            return tokens.integer()
        word = tokens.name()
        if field.enum_type is not None:
            if word not in field.enum_type.values_by_name:
                tokens.fail(f"{field.name} must be {' or '.join(field.enum_type.values_by_name)}, not {excerpt(word)}")
            return field.enum_type.values_by_name[word].number
        if word not in ("true", "false"):
            tokens.fail(f"{field.name} must be true or false, not {excerpt(word)}")
        return word == "true"

    def _custom_value(self, option: Any) -> None:
        """Parse the value of a custom option into an UninterpretedOption."""
        tokens = self._tokens
        if tokens.next.text == "{":
            option.aggregate_value = tokens.block()
        elif tokens.next.kind == "string":
            option.string_value = tokens.data()
        elif tokens.next.kind == "name":
            option.identifier_value = tokens.name()
        else:
            negative = tokens.maybe("-")
            text = tokens.next.text
            if text == "inf" or (not text.lower().startswith("0x") and any(mark in text for mark in ".eE")):
                try:
                    option.double_value = float(tokens.take().text) * (-1 if negative else 1)
                except ValueError:
                    tokens.fail(f"expected a value, got {excerpt(text)}")
                return
            number = tokens.integer()
            if number >= 1 << 63:
                tokens.fail(f"{excerpt(text)} has more than 63 bits")
            if negative:
                option.negative_int_value = -number
            else:
                option.positive_int_value = number


def is_repeated(field: Any) -> bool:
    """Return whether a field is repeated. The attribute for this differs between protobuf 5 and 7."""
    return bool(field.is_repeated if hasattr(field, "is_repeated") else field.label == FieldDescriptor.LABEL_REPEATED)


def is_required(field: Any) -> bool:
    """Return whether a field is required, in any version of the protobuf package."""
    return bool(field.is_required if hasattr(field, "is_required") else field.label == FieldDescriptor.LABEL_REQUIRED)


def is_map(field: Any) -> bool:
    """Return whether a field was declared as `map<K, V>`."""
    return field.message_type is not None and bool(field.message_type.GetOptions().map_entry)


def item_field(field: Any) -> Any:
    """Return the field that describes a map's values. Return any other field unchanged."""
    return field.message_type.fields_by_name["value"] if is_map(field) else field


def entry_name(field: str) -> str:
    """Return the name of the entry message that protoc generates for a map field."""
    return "".join(part[:1].upper() + part[1:] for part in field.split("_")) + "Entry"


def escaped(data: bytes) -> str:
    """Escape bytes for a `.proto` string literal."""
    special = {ord('"'): '\\"', ord("\\"): "\\\\", ord("\n"): "\\n", ord("\r"): "\\r", ord("\t"): "\\t"}
    return "".join(special.get(byte) or (chr(byte) if 32 <= byte < 127 else f"\\{byte:03o}") for byte in data)
