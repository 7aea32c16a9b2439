"""Parsing `.proto` texts. `test_text.py` has everything that is understood; here is what is refused."""

import importlib.util
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest
from google.protobuf import descriptor_pb2 as pb

from moldau.serialization.schemas.errors import SchemaError
from moldau.serialization.schemas.protobuf.linker import LinkedFile
from moldau.serialization.schemas.protobuf.parser import entry_name, escaped, read
from moldau.serialization.schemas.protobuf.printer import print_file

PROTO3 = 'syntax = "proto3"; '


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('syntax = "proto4";', 'syntax must be "proto2" or "proto3", not \'proto4\''),
        ('edition = "2099";', "edition '2099' is not known"),
        ('edition = "2024"; export message A {}', "'export' before a type (edition 2024) is not supported"),
        ('edition = "2024"; import option "a.proto";', "'import option' (edition 2024) is not supported"),
        ("message A {", "a brace is not closed"),
        ("message A { int32 a = 1; }", "int32: a proto2 field must start with optional, required or repeated"),
        (PROTO3 + "message A { string a = 0; }", "a: a field's number must be from 1 to 536,870,911"),
        (PROTO3 + "message A { string a = 19001; }", "a: a field's number"),
        (PROTO3 + "message A { map<bytes, int32> a = 1; }", "the key of a map must be a string"),
        (PROTO3 + "message A { string a 1; }", "expected '=', got 1"),
        (PROTO3 + "message A { string a = 1 [deprecated = 5]; }", "expected a name, got 5"),
        (PROTO3 + "message A { string a = 1 [deprecated = maybe]; }", "deprecated must be true or false, not maybe"),
        (PROTO3 + "option optimize_for = FAST;", "optimize_for must be SPEED or CODE_SIZE or LITE_RUNTIME, not FAST"),
        (PROTO3 + "message A { reserved 5 to 2; }", "a range must go from a smaller to a larger number"),
        (PROTO3 + "enum A { B = 99999999999; }", "B: an enum value must fit in 32 bits"),
        ("hello", "expected message, enum, import or option, got hello"),
        ("message A {" * 500, "nested deeper than 32 levels"),
        (PROTO3 + "message A { int32 a = " + "9" * 10_000 + "; }", "expected a whole number"),
    ],
)
def test_an_invalid_protobuf_schema_is_rejected_with_a_reason(text: str, message: str) -> None:
    with pytest.raises(SchemaError) as refused:
        read(text, "a.proto")
    assert message in str(refused.value)


def test_words_of_the_language_can_be_names() -> None:
    words = ("message", "enum", "option", "map", "reserved", "extend", "oneof", "optional", "syntax", "import")
    fields = " ".join(f"int32 {word} = {number};" for number, word in enumerate(words, 1))
    (message,) = read(f"{PROTO3} message A {{ {fields} }}", "a.proto").message_type
    assert tuple(field.name for field in message.field) == words


def plain(message: Any) -> Any:
    """Without custom options, which the compiler has as extensions, and in the order of the fields' numbers."""
    for field, value in message.ListFields():
        if field.name == "options":
            value.ClearField("uninterpreted_option")
            for option, _ in value.ListFields():
                if option.is_extension:
                    value.ClearExtension(option)
            value.DiscardUnknownFields()
            if not value.ListFields():
                message.ClearField("options")
        elif field.name == "json_name":
            message.ClearField("json_name")
        elif field.message_type is not None:
            for inner in value if field.is_repeated else [value]:
                plain(inner)
            if field.name == "field":
                value.sort(key=lambda each: each.number)
    return message


def google_files() -> list[Path]:
    """Google's common types: sources beside what the compiler made of them."""
    found = importlib.util.find_spec("google.type")
    assert found is not None
    assert found.submodule_search_locations is not None
    root = Path(next(iter(found.submodule_search_locations))).parent
    return sorted(
        path.relative_to(root.parent) for folder in ("rpc", "type") for path in (root / folder).glob("*.proto")
    )


def test_descriptors_are_those_of_the_compiler() -> None:
    paths = google_files()
    assert len(paths) > 15
    for path in paths:
        module = import_module(f"{str(path.with_suffix('')).replace('/', '.')}_pb2")
        theirs = pb.FileDescriptorProto()
        module.DESCRIPTOR.CopyToProto(theirs)
        theirs.name = "default"
        source = (Path(module.__file__ or "").parent / path.name).read_text(encoding="utf-8")
        for text in (source, print_file(read(source, "default"))):
            assert plain(LinkedFile(read(text, "default"), []).file) == plain(theirs), path


def test_generated_names_equal_those_of_the_compiler() -> None:
    assert entry_name("by_first_name") == "ByFirstNameEntry"
    (message,) = read(PROTO3 + "message A { optional int32 a = 1; oneof b { int32 c = 2; } }", "a.proto").message_type
    assert [(oneof.name) for oneof in message.oneof_decl] == ["b", "_a"]
    assert escaped(b'a"\n\xff') == 'a\\"\\n\\377'
