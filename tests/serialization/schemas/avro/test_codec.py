"""Avro's binary encoding, with fastavro as the other side."""

import io
import json

import fastavro
import pytest

from moldau.serialization.schemas import parse
from moldau.serialization.schemas.avro import AvroSchema
from moldau.serialization.schemas.errors import SchemaError

ORDER = {
    "type": "record",
    "name": "shop.Order",
    "fields": [
        {"name": "id", "type": "long"},
        {"name": "note", "type": ["null", "string"], "default": None},
        {"name": "raw", "type": "bytes", "default": "\u00ff"},
        {"name": "state", "type": {"type": "enum", "name": "State", "symbols": ["NEW", "DONE"]}, "default": "NEW"},
        {"name": "tags", "type": {"type": "map", "values": {"type": "array", "items": "double"}}, "default": {}},
        {"name": "parent", "type": ["null", "Order"], "default": None},
        {"name": "size", "type": ["int", "long", "float"], "default": 3},
    ],
}


def test_values_round_trip() -> None:
    order = parse("AVRO", json.dumps(ORDER))
    value = {
        "id": -5,
        "note": "ü",
        "raw": "\u0000\u00fe",
        "state": "DONE",
        "tags": {"a": [1.5, "NaN"], "b": []},
        "parent": {"id": 1, "note": None, "raw": "", "state": "NEW", "tags": {}, "parent": None, "size": {"int": 1}},
        "size": {"long": 2**40},
    }
    assert order.decode(order.encode(value)) == value


def test_fastavro_reads_what_is_written_and_the_other_way() -> None:
    order = parse("AVRO", json.dumps(ORDER))
    theirs = fastavro.parse_schema(ORDER)
    data = order.encode({"id": 7, "note": "x"})
    read = fastavro.schemaless_reader(io.BytesIO(data), theirs, None)
    assert read == {
        "id": 7,
        "note": "x",
        "raw": b"\xff",
        "state": "NEW",
        "tags": {},
        "parent": None,
        "size": 3,
    }
    out = io.BytesIO()
    fastavro.schemaless_writer(out, theirs, read)
    assert out.getvalue() == data


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ({}, "id: expected a value (the field has no default), got null"),
        ({"id": "x"}, 'id: expected a whole number of 64 bits, got "x"'),
        ({"id": 2**63}, "id: expected a whole number of 64 bits"),
        ({"id": 1, "tags": {"a": [1, None]}}, "tags.a[1]: expected a number, got null"),
        ({"id": 1, "raw": "€"}, "raw: expected bytes as text"),
        ({"id": 1, "size": 5}, 'size: expected {"int": ...} or {"long": ...} or {"float": ...}, got 5'),
        ({"id": 1, "note": 5}, "note: expected a string, got 5"),
        ({"id": 1, "state": "OLD"}, 'state: expected one of NEW, DONE, got "OLD"'),
        ({"id": 1, "colour": 5}, 'the value: expected only fields of shop.Order, got "colour"'),
        ([], "the value: expected an object with the fields of shop.Order, got []"),
    ],
)
def test_values_that_do_not_fit_are_named_with_their_place(value: object, message: str) -> None:
    with pytest.raises(SchemaError) as refused:
        parse("AVRO", json.dumps(ORDER)).encode(value)
    assert message in str(refused.value)


def test_a_union_names_its_branch_only_where_json_does_not_tell() -> None:
    def shown(union: str, value: object) -> object:
        schema = parse("AVRO", union)
        return schema.decode(schema.encode(value))

    assert shown('["null","string","long"]', 5) == 5
    assert shown('["null","string"]', {"string": "x"}) == "x"
    assert shown('["null",{"type":"long","logicalType":"timestamp-millis"},"long"]'.replace(',"long"]', "]"), 0) == (
        "1970-01-01T00:00:00.000Z"
    )
    a, b = ('{"type":"record","name":"%s","fields":[{"name":"x","type":"int"}]}' % name for name in "AB")  # noqa: UP031
    assert shown(f"[{a},{b}]", {"B": {"x": 1}}) == {"B": {"x": 1}}
    assert shown(f'["null",{a}]', {"x": 1}) == {"x": 1}
    assert shown(f'["null",{a}]', {"A": {"x": 1}}) == {"x": 1}


@pytest.mark.parametrize(
    ("text", "data"),
    [
        ('"long"', b"\xff" * 11),
        ('"long"', b""),
        ('"string"', b"\xfe\xff\xff\xff\x0f"),
        ('"string"', b"\x01"),
        ('{"type":"array","items":"null"}', b"\xfe\xff\xff\xff\xff\x0f"),
        ('{"type":"array","items":"int"}', b"\x7f"),
        ('["null"]', b"\x04"),
        ('{"type":"enum","name":"E","symbols":["A"]}', b"\x02"),
        ('{"type":"record","name":"L","fields":[{"name":"next","type":["null","L"]}]}', b"\x02" * 1_000_000),
    ],
)
def test_malformed_data_is_rejected_quickly(text: str, data: bytes) -> None:
    schema = AvroSchema(text)
    with pytest.raises(SchemaError):
        schema.decode(data)
