"""Imports and names of Protobuf schemas."""

import pytest

from moldau.serialization.schemas import ReferencedText, parse
from moldau.serialization.schemas.errors import SchemaError

HEAD = 'syntax = "proto3"; '


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("message A { Nope a = 1; }", "couldn't resolve name 'Nope'"),
        ("message A { int32 a = 1; int32 b = 1; }", "duplicate field number"),
        ('import "none.proto";', 'import "none.proto": no such file; add an entry with this name to the references'),
        ('import "google/protobuf/../x.proto";', "no such file"),
        ('import "a.proto";', "a.proto imports itself"),
        ('import "broken.proto";', "in the reference broken.proto: couldn't resolve name 'X'"),
    ],
)
def test_an_unresolvable_name_or_import_is_reported(text: str, message: str) -> None:
    files = [
        ReferencedText("a.proto", HEAD + 'import "b.proto";'),
        ReferencedText("b.proto", HEAD + 'import "a.proto";'),
        ReferencedText("broken.proto", HEAD + "message B { X x = 1; }"),
    ]
    with pytest.raises(SchemaError) as refused:
        parse("PROTOBUF", HEAD + text, files)
    assert message in str(refused.value)


@pytest.mark.parametrize(
    ("file", "name"),
    [
        ("google/protobuf/any.proto", "google.protobuf.Any"),
        ("google/protobuf/struct.proto", "google.protobuf.Struct"),
        ("google/type/money.proto", "google.type.Money"),
        ("confluent/meta.proto", "confluent.Meta"),
        ("confluent/types/decimal.proto", "confluent.type.Decimal"),
    ],
)
def test_well_known_imports_need_no_reference(file: str, name: str) -> None:
    assert parse("PROTOBUF", f'{HEAD} import "{file}"; message A {{ {name} a = 1; }}').text


def test_a_broken_reference_is_named() -> None:
    with pytest.raises(SchemaError, match=r"in the reference a.proto: invalid Protobuf schema: line 1"):
        parse("PROTOBUF", HEAD, [ReferencedText("a.proto", "message {")])


@pytest.mark.parametrize("text", ["", " \n", "hello", "AAAA"])
def test_text_that_is_neither_source_nor_descriptor_is_rejected(text: str) -> None:
    with pytest.raises(SchemaError, match=r"the schema is empty|neither a .proto text nor a serialized descriptor"):
        parse("PROTOBUF", text)
