"""What is refused in an Avro schema, with which words."""

import json

import pytest

from moldau.serialization.schemas import ReferencedText, parse
from moldau.serialization.schemas.errors import SchemaError


def record(*fields: object, **more: object) -> str:
    return json.dumps({"type": "record", "name": "R", "fields": list(fields), **more})


def field(type_: object, **more: object) -> dict:
    return {"name": "f", "type": type_, **more}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("{}", 'the schema has no "type"'),
        ("7", "7 is not a type"),
        ('{"type":"record","name":"R"}', 'record R has no "fields"'),
        (record({"type": "int"}), 'record R: a field has no "name"'),
        (record(field("Other")), "field f of record R: unknown type 'Other'; define it before its first use"),
        (record(field("int"), field("int")), "record R has the field f twice"),
        (record(field("int"), name="1st"), "'1st' is not a valid name"),
        (record(field("int", name="a-b")), "'a-b' is not a valid name"),
        (record(field("int", default="1")), "field f of record R: the default 1 is not of type int"),
        (record(field(["null", "int"], default="null")), 'null without quotes is the value null, "null" is a string'),
        (record(field("int", order="up")), '"order" must be one of ascending, descending, ignore, not up'),
        (record(field("double", default="x")), "the default 'x' is not a number"),
        ('["int","int"]', "the union has int twice"),
        ('["int",["string"]]', "a union is directly inside a union"),
        ('{"type":"enum","name":"E","symbols":["A","A"]}', "enum E has the symbol A twice"),
        ('{"type":"enum","name":"E","symbols":["A"],"default":"B"}', "the default B is not one of its symbols"),
        ('{"type":"fixed","name":"F","size":-1}', '"size" must be a number of bytes, not -1'),
        ('{"type":["null","int"]}', 'replace this object with the value of its "type"'),
        (
            '[{"type":"fixed","name":"F","size":1},{"type":"array","items":{"type":"fixed","name":"F","size":2}}]',
            "twice",
        ),
        ('{"type":"fixed","name":"int","size":1}', "int is the name of a primitive type"),
        (record(field("int"), aliases="x"), '"aliases" is not a list of names'),
    ],
)
def test_an_invalid_avro_schema_is_rejected_with_a_reason(text: str, message: str) -> None:
    with pytest.raises(SchemaError) as refused:
        parse("AVRO", text)
    assert message in str(refused.value)


def test_stored_schemas_may_have_wrong_defaults() -> None:
    text = record(field("int", default="1"))
    assert json.loads(parse("AVRO", text, strict=False).text) == json.loads(text)


def test_types_come_from_references() -> None:
    street = ReferencedText("Street", '{"type":"record","name":"Street","namespace":"geo","fields":[]}')
    city = ReferencedText("City", '{"type":"record","name":"geo.City","fields":[{"name":"main","type":"Street"}]}')
    person = parse("AVRO", record(field("geo.City")), [street, city])
    assert person.text == '{"type":"record","name":"R","fields":[{"name":"f","type":"geo.City"}]}'
    assert person.formatted("resolved") == (
        '{"type":"record","name":"R","fields":[{"name":"f","type":{"type":"record","name":"City","namespace":"geo",'
        '"fields":[{"name":"main","type":{"type":"record","name":"Street","fields":[]}}]}}]}'
    )


def test_a_broken_reference_is_named() -> None:
    with pytest.raises(SchemaError, match='in the reference City: the schema has no "type"'):
        parse("AVRO", '"int"', [ReferencedText("City", "{}")])


def test_an_identical_definition_may_be_repeated() -> None:
    fixed = {"type": "fixed", "name": "F", "size": 2}
    text = record(field(fixed), field({"type": "array", "items": fixed}, name="g"))
    assert '{"name":"g","type":{"type":"array","items":"F"}}' in parse("AVRO", text).text


def test_names_may_have_letters_of_any_language() -> None:
    assert parse("AVRO", record(field("int", name="Größe"))).encode({"Größe": 1}) == b"\x02"
