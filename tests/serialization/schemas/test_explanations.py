"""An incompatibility is a sentence with the field, the change, who could not read what, and the fix."""

from __future__ import annotations

import json
from random import Random
from typing import Any, cast

import pytest

from moldau.serialization.compatibility import explain_rejection
from moldau.serialization.registry_client import RegisteredSchema, RegistryClient, RegistryUnreachable
from moldau.serialization.schemas import ParsedSchema, parse
from moldau.serialization.schemas.errors import SchemaError
from moldau.serialization.schemas.explanations import explain
from tests.support.registry import avro_schemas, json_schemas, protobuf_schemas

BACKWARD = "so consumers with the new schema could not read records written with version 3"
FORWARD = "so consumers with version 3 could not read records written with the new schema"


def record(name: str = "Order", **fields: Any) -> dict[str, Any]:
    return {"type": "record", "name": name, "fields": [{"name": key, "type": each} for key, each in fields.items()]}


def avro(name: str = "Order", **fields: Any) -> ParsedSchema:
    return parse("AVRO", json.dumps(record(name, **fields)))


def proto(fields: str) -> ParsedSchema:
    return parse("PROTOBUF", f'syntax = "proto3"; message Order {{ {fields} }}')


def closed(**properties: Any) -> ParsedSchema:
    return parse("JSON", json.dumps({"type": "object", "properties": properties, "additionalProperties": False}))


def lines(price: str) -> list[Any]:
    return ["null", {"type": "array", "items": record("Line", price=price)}]


def enum(*symbols: str) -> dict[str, Any]:
    return {"type": "enum", "name": "State", "symbols": symbols}


def nullable(**constraints: Any) -> dict[str, Any]:
    return {"oneOf": [{"type": "null"}, {"type": "array", "items": {"type": "string", **constraints}}]}


def test_both_directions_are_explained_in_whole_sentences() -> None:
    assert explain(avro(total="int"), avro(sum="int"), "FULL", 3) == [
        f'Field "total" was added without a default, {BACKWARD}: give it a default, or an alias if it was renamed.',
        f'Field "sum" was removed and had no default, {FORWARD}: keep it, or first register a version with a default.',
    ]
    assert explain(avro(total="int"), avro(sum="int"), "NONE", 3) == []


@pytest.mark.parametrize(
    ("old", "new", "level", "change"),
    [
        (
            avro(lines=lines("int")),
            avro(lines=lines("string")),
            "BACKWARD",
            'Field "lines[].price" changed from int to string',
        ),
        (avro(n="int"), avro(n="long"), "FORWARD", 'Field "n" changed from int to long'),
        (avro(n=["null", "int"]), avro(n="int"), "BACKWARD", 'Field "n" changed from null or int to int'),
        (avro(n=["null", "int"]), avro(n=["null", "int", "string"]), "FORWARD", 'Field "n" can now be string'),
        (avro(s=enum("A", "B")), avro(s=enum("A")), "BACKWARD", 'Field "s" can no longer be B'),
        (avro(), avro("Sale"), "BACKWARD", "The type of the top-level value was renamed from Order to Sale"),
        (proto("int32 n = 1;"), proto("string n = 1;"), "FORWARD", 'Field "Order.n" changed from int32 to string'),
        (
            proto("int32 n = 1;"),
            proto("repeated int32 n = 1;"),
            "BACKWARD",
            'Field "Order.n" changed from int32 to repeated int32',
        ),
        (
            proto("oneof pay { int32 a = 1; int32 b = 2; }"),
            proto("oneof pay { int32 a = 1; }"),
            "BACKWARD",
            'Field "Order.b" was removed from the oneof pay',
        ),
        (
            closed(n={"type": "number"}),
            closed(n={"type": "integer"}),
            "BACKWARD",
            'Field "n" changed from number to integer',
        ),
        (
            closed(tags=nullable()),
            closed(tags=nullable(maxLength=5)),
            "BACKWARD",
            'Field "tags[]" must now have a length of at most 5',
        ),
        (closed(), closed(n={}), "FORWARD", 'Field "n" was added to an object that allowed no other properties'),
    ],
)
def test_an_explanation_names_the_field_and_its_change(
    old: ParsedSchema, new: ParsedSchema, level: str, change: str
) -> None:
    (sentence,) = explain(new, old, level, 3)
    assert sentence.startswith(f"{change}, {BACKWARD if level == 'BACKWARD' else FORWARD}: ")


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["AVRO", "JSON", "PROTOBUF"])
def test_every_random_incompatibility_has_a_complete_sentence(kind: str) -> None:
    explained = 0
    for random in map(Random, range(100)):
        if kind == "PROTOBUF":
            first = protobuf_schemas.schema(random)
            texts = [protobuf_schemas.text(each) for each in (first, protobuf_schemas.changed(first, random))]
        else:
            module: Any = avro_schemas if kind == "AVRO" else json_schemas
            maker = module.SchemaMaker(random)
            other = maker.record() if kind == "AVRO" else maker.document()
            texts = [json.dumps(each) for each in (other, module.changed(other, random))]
        try:
            old, new = (parse(kind, text) for text in texts)
        except SchemaError:
            continue
        sentences = explain(new, old, "FULL", 3)
        assert bool(sentences) == bool(new.incompatibilities(old) or old.incompatibilities(new))
        assert not [each for each in sentences if any(gap in each for gap in ("  ", " ,", '""', "()"))]
        explained += bool(sentences)
    assert explained > 10


class TwoVersions:
    """A registry whose version 1 lacks the field that version 2 has."""

    def __init__(self, *, is_up: bool = True) -> None:
        self._is_up = is_up

    def compatibility(self, _subject: str) -> tuple[str, str]:
        if not self._is_up:
            raise RegistryUnreachable("down")
        return "BACKWARD_TRANSITIVE", ""

    def versions(self, _subject: str) -> list[int]:
        return [1, 2]

    def version(self, _subject: str, version: int | str) -> RegisteredSchema:
        return RegisteredSchema(1, "AVRO", (avro(n="int") if version == 2 else avro()).text, version=int(version))


def test_a_rejection_without_reasons_is_explained_and_messages_are_the_fallback() -> None:
    registry = cast(RegistryClient, TwoVersions())
    (sentence,) = explain_rejection(registry, ["Schema is incompatible"], "s", avro(n="int").text)
    assert 'Field "n" was added' in sentence
    assert "version 1" in sentence
    said = ["{errorType:'TYPE_MISMATCH', description:'The types differ', additionalInfo:''}"]
    assert explain_rejection(registry, said, "s", avro().text) == ["TYPE_MISMATCH: The types differ"]
    down = cast(RegistryClient, TwoVersions(is_up=False))
    assert explain_rejection(down, said, "s", avro(n="int").text) == ["TYPE_MISMATCH: The types differ"]
