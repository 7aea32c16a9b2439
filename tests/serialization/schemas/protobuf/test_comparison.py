"""Which Protobuf schemas can read messages of which others."""

import json
from random import Random

import pytest

from moldau.serialization.schemas import ReferencedText, limits, parse
from moldau.serialization.schemas.errors import SchemaError
from tests.support.registry import protobuf_schemas

PAIRS = 60
VALUES = 4


def differences(reader: str, writer: str, syntax: str = "proto3") -> list[str]:
    new, old = (
        parse("PROTOBUF", f'syntax = "{syntax}"; package p; enum E {{ Z = 0; }} {text}') for text in (reader, writer)
    )
    return new.incompatibilities(old)


@pytest.mark.parametrize(
    ("reader", "writer", "reason"),
    [
        ("message A { int32 a = 1; string b = 2; }", "message A { int32 a = 1; }", None),
        ("message A { }", "message A { int32 a = 1; }", None),
        ("message A { int32 renamed = 1; }", "message A { int32 a = 1; }", None),
        ("message A { int64 a = 1; }", "message A { int32 a = 1; }", None),
        ("message A { E a = 1; }", "message A { int32 a = 1; }", None),
        ("message A { bytes a = 1; }", "message A { string a = 1; }", None),
        ("message A { string a = 1; }", "message A { bytes a = 1; }", "FIELD_SCALAR_KIND_CHANGED at #/A/1"),
        ("message A { sint32 a = 1; }", "message A { int32 a = 1; }", "FIELD_SCALAR_KIND_CHANGED at #/A/1"),
        ("message A { repeated int32 a = 1; }", "message A { int32 a = 1; }", "FIELD_NUMERIC_LABEL_CHANGED"),
        ("message A { repeated string a = 1; }", "message A { string a = 1; }", None),
        ("message A { B a = 1; } message B { }", "message A { int32 a = 1; }", "FIELD_KIND_CHANGED at #/A/1"),
        ("message B { }", "message A { } message B { }", "MESSAGE_REMOVED at #/A"),
        (
            "message A { B b = 1; } message B { } message C { }",
            "message A { C b = 1; } message B { } message C { }",
            "B in",
        ),
        (
            "message A { B b = 1; message B { string x = 1; } }",
            "message A { B b = 1; message B { int32 x = 1; } }",
            "FIELD_SCALAR_KIND_CHANGED at #/A.B/1",
        ),
        ("message A { oneof o { int32 a = 1; int32 b = 2; } }", "message A { int32 a = 1; int32 b = 2; }", "MULTIPLE"),
        ("message A { oneof o { int32 a = 1; int32 b = 2; } }", "message A { int32 a = 1; }", None),
        (
            "message A { oneof o { int32 a = 1; } }",
            "message A { oneof o { int32 a = 1; int32 b = 2; } }",
            "ONEOF_FIELD_REMOVED",
        ),
        ("message A { map<string, int32> a = 1; }", "message A { map<string, string> a = 1; }", "at #/A.AEntry/2"),
    ],
)
def test_incompatible_changes_are_reported_with_their_reason(reader: str, writer: str, reason: str | None) -> None:
    found = differences(reader, writer)
    assert len(found) == (reason is not None), found
    assert reason is None or reason in found[0]


def test_required_fields_can_neither_be_added_nor_removed() -> None:
    (reason,) = differences("message A { required int32 a = 1; }", "message A { optional int32 a = 1; }", "proto2")
    assert reason.startswith("REQUIRED_FIELD_ADDED at #/A/1")
    (reason,) = differences("message A { }", "message A { required int32 a = 1; }", "proto2")
    assert reason.startswith("REQUIRED_FIELD_REMOVED at #/A/1")
    assert differences("message A { optional int32 a = 1; }", "message A { required int32 a = 1; }", "proto2") == []


def test_a_package_change_is_incompatible_and_imported_messages_count() -> None:
    def order(package: str, kind: str) -> object:
        other = ReferencedText(
            "other.proto", f'syntax = "proto3"; package {package}.o; message Line {{ {kind} n = 1; }}'
        )
        text = f'syntax = "proto3"; package {package}; import "other.proto"; message Order {{ o.Line line = 1; }}'
        return parse("PROTOBUF", text, [other])

    assert order("a", "int32").incompatibilities(order("a", "int64")) == []
    (reason,) = order("a", "int32").incompatibilities(order("b", "int64"))
    assert reason.startswith("PACKAGE_CHANGED")
    (reason,) = order("a", "int32").incompatibilities(order("a", "string"))
    assert "at #/Line/1" in reason


@pytest.mark.slow
def test_an_accepted_schema_reads_every_old_value() -> None:
    random = Random(5)
    accepted = 0
    for _ in range(PAIRS):
        old = protobuf_schemas.schema(random)
        new = protobuf_schemas.changed(old, random)
        writer, reader = (parse("PROTOBUF", protobuf_schemas.text(schema)) for schema in (old, new))
        assert writer.incompatibilities(writer) == []
        if reader.incompatibilities(writer):
            continue
        accepted += 1
        same = {
            field["number"] for field in new["A"] if field in old["A"] and field["type"] in protobuf_schemas.SCALARS
        }
        for _ in range(VALUES):
            data = writer.encode(protobuf_schemas.value(old, random))
            before, after = writer.decode(data), reader.decode(data)
            for name in (f"f{number}" for number in same):
                assert before.get(name) == after.get(name), json.dumps([old, new])
    assert PAIRS / 4 < accepted < PAIRS


def test_the_work_is_bounded(monkeypatch) -> None:
    monkeypatch.setattr(limits, "MAX_COMPARISONS", 10)
    many = " ".join(f"message M{index} {{ }}" for index in range(20))
    with pytest.raises(SchemaError, match="too large to compare"):
        differences(many, many)
