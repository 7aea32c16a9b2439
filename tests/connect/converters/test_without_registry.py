"""Converters write what Kafka Connect's write, and read it back."""

from __future__ import annotations

import json
from collections.abc import Sequence
from datetime import UTC, date, datetime, time
from decimal import Decimal
from itertools import islice
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from moldau.connect import BadSettings, Schema
from moldau.connect.converters import ConversionFailed, Converted, create_converter
from moldau.connect.converters.inference import infer_schema
from moldau.connect.converters.json_converter import JsonConverter
from moldau.connect.records import Texts

ROW = {
    "id": 7,
    "name": "Žofín",
    "price": Decimal("-12.50"),
    "day": date(2024, 2, 29),
    "hour": time(1, 2, 3, 4000),
    "at": datetime(2024, 2, 29, 1, 2, 3, 4000, tzinfo=UTC),
    "raw": b"\x00\xff",
    "open": True,
    "rate": 0.5,
    "none": None,
}


def test_json_with_schema_is_what_kafka_connect_writes() -> None:
    schema = Schema("struct", name="row", fields={"id": Schema("int32"), "price": Schema("decimal", True, scale=2)})
    written = JsonConverter({}).encode({"id": 7, "price": Decimal("-12.50")}, schema)
    assert json.loads(written or b"") == {
        "schema": {
            "type": "struct",
            "optional": False,
            "name": "row",
            "fields": [
                {"type": "int32", "optional": False, "field": "id"},
                {
                    "type": "bytes",
                    "optional": True,
                    "name": "org.apache.kafka.connect.data.Decimal",
                    "version": 1,
                    "parameters": {"scale": "2"},
                    "field": "price",
                },
            ],
        },
        "payload": {"id": 7, "price": "+x4="},
    }


@pytest.mark.parametrize("decimals", ["BASE64", "NUMERIC"])
def test_every_type_comes_back(decimals: str) -> None:
    converter = JsonConverter({"decimal.format": decimals})
    for _ in range(2):  # the second time from what is remembered
        found = converter.decode(converter.encode(ROW, None))
        assert found.value == ROW
        assert found.schema == infer_schema(ROW)


def test_json_without_a_schema_writes_decimals_and_times_as_numbers() -> None:
    converter = JsonConverter({"schemas.enable": "false", "decimal.format": "NUMERIC"})
    written = converter.encode(ROW, None)
    assert written is not None
    assert b'"price":-12.50' in written
    plain = converter.decode(written)
    assert plain.schema is None
    assert (plain.value["at"], plain.value["day"], plain.value["hour"]) == (1709168523004, 19782, 3723004)


@pytest.mark.parametrize("settings", [{}, {"schemas.enable": "false"}])
def test_plain_values_come_back(settings: dict[str, str]) -> None:
    scalars = [None, False, 0, -(2**63), 2**63 - 1, 0.1, 1.7e308, "", '\0"\\\U0001f40d']
    converter = JsonConverter(settings)
    for value in (*scalars, scalars, [], {}, {"": [{"schema": 1, "payload": scalars}]}, {"schema": None, "payload": 1}):
        assert repr(converter.decode(converter.encode(value, None)).value) == repr(value)


@pytest.mark.slow
@given(st.decimals(allow_nan=False, allow_infinity=False, places=3))
def test_decimals_round_trip_through_json(value: Decimal) -> None:
    converter = JsonConverter({})
    assert converter.decode(converter.encode(value, None)).value == value


def test_lists_and_maps_round_trip_with_their_schemas() -> None:
    schema = Schema(
        "struct",
        fields={
            "days": Schema("array", items=Schema("date")),
            "at": Schema("map", items=Schema("time"), keys=Schema("string")),
        },
    )
    value = {"days": [date(2024, 1, 1)], "at": {"noon": time(12)}}
    converter = JsonConverter({})
    found = converter.decode(converter.encode(value, schema))
    assert found.value == value
    assert found.schema == schema


def test_raw_json_is_written_unchanged() -> None:
    ready = msgspec.Raw(b'{"a":1}')
    assert JsonConverter({"schemas.enable": "false"}).encode(ready, None) == b'{"a":1}'
    assert create_converter("StringConverter", {}).encode(ready, None) == b'{"a":1}'
    assert create_converter("ByteArrayConverter", {}).encode(ready, None) == b'{"a":1}'


def test_decimals_as_numbers_keep_all_digits() -> None:
    converter = JsonConverter({"decimal.format": "NUMERIC"})
    row = {"price": Decimal("12345678901234567890.123456789"), "rate": 0.1, "rates": [0.5], "whole": Decimal(7)}
    found = converter.decode(converter.encode(row, None)).value
    assert found == row
    assert [type(found[name]) for name in ("price", "rate", "whole")] == [Decimal, float, Decimal]
    assert type(found["rates"][0]) is float


def test_the_string_converter_uses_its_encoding() -> None:
    text = create_converter("org.apache.kafka.connect.storage.StringConverter", {})
    assert text.encode("Žofín", None) == "Žofín".encode()
    assert text.encode({"a": 1}, None) == b'{"a":1}'
    assert text.decode("Žofín".encode()).value == "Žofín"
    latin = create_converter("StringConverter", {"converter.encoding": "latin-1"})
    assert latin.decode(b"\xe9").value == "é"


@pytest.mark.parametrize("values", [["ä", None, {"a": 1}], Texts(["ä".encode(), b'"']), Texts([])])
@pytest.mark.parametrize(
    ("name", "settings"),
    [
        ("JsonConverter", {}),
        ("JsonConverter", {"schemas.enable": "false"}),
        ("StringConverter", {}),
        ("StringConverter", {"converter.encoding": "latin-1"}),
    ],
)
def test_encode_all_equals_encode_of_each_value(name: str, settings: dict[str, str], values: Sequence[Any]) -> None:
    converter = create_converter(name, settings)
    assert list(converter.encode_all(values)) == [converter.encode(value, None) for value in values]


@pytest.mark.parametrize("contents", [[b'{"a":1}', None, b"7"], [b'"x"', b"[]"], [None, None], []])
@pytest.mark.parametrize("name", ["JsonConverter", "StringConverter", "ByteArrayConverter"])
def test_decode_all_equals_decode_of_each_value(name: str, contents: list[bytes | None]) -> None:
    converter = create_converter(name, {"schemas.enable": "false"} if name == "JsonConverter" else {})
    values, schemas = converter.decode_all(contents)
    found = list(zip(values, islice(schemas, len(contents)), strict=True))
    assert found == [tuple(converter.decode(content)) for content in contents]


JSON = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-(2**63), 2**64)
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.text(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(), inner, max_size=3),
    max_leaves=5,
)


@pytest.mark.slow
@given(st.data())
def test_rows_have_the_values_of_the_objects(data: st.DataObject) -> None:
    fields = data.draw(st.lists(st.text(), min_size=1, max_size=4, unique=True))
    objects = st.permutations(fields).flatmap(lambda names: st.fixed_dictionaries(dict.fromkeys(names, JSON)))
    values = data.draw(st.lists(objects, min_size=1, max_size=4))
    contents = [json.dumps(value).encode() for value in values]
    converter = JsonConverter({"schemas.enable": "false"})
    rows = converter.decode_rows(contents)
    if rows is None:  # msgspec has no fields of such names
        assert any(sign in name for name in fields for sign in '"\\') or not "".join(fields).isprintable()
    else:
        assert [dict(zip(rows.fields, row, strict=True)) for row in rows.values] == converter.decode_all(contents)[0]


@pytest.mark.parametrize(
    "contents",
    [
        [b'{"a":1}', b"{}"],
        [b'{"a":1}', b'{"a":1,"b":2}'],
        [b'{"a":1}', None],
        [None, b'{"a":1}'],
        [b'{"a":1}', b"[1]"],
        [b"{}", b"{}"],
        [b"1"],
        [b'{"a":1}', b"{"],
    ],
)
def test_values_with_different_fields_are_not_decoded_as_rows(contents: list[bytes | None]) -> None:
    converter = JsonConverter({"schemas.enable": "false"})
    assert converter.decode_rows(contents) is None
    for _ in range(50):  # it is not tried again at once
        assert converter.decode_rows([b'{"a":1}']) is None
    assert converter.decode_rows([b'{"a":1}']) == (("a",), [(1,)])


def test_the_number_of_learned_row_shapes_is_bounded() -> None:
    converter = JsonConverter({"schemas.enable": "false"})
    learned = [converter.decode_rows([b'{"%d":1}' % number]) is not None for number in range(120)]
    assert learned == [True] * 100 + [False] * 20
    for _ in range(50):
        converter.decode_rows([b'{"1":1}'])
    assert converter.decode_rows([b'{"1":1}']) == (("1",), [(1,)])


def test_values_with_schemas_are_no_rows() -> None:
    assert JsonConverter({}).decode_rows([b'{"schema":null,"payload":{"a":1}}']) is None
    assert create_converter("StringConverter", {}).decode_rows([b"a"]) is None


def test_one_unreadable_value_fails_decode_all() -> None:
    with pytest.raises(ConversionFailed, match="it is not valid JSON"):
        JsonConverter({"schemas.enable": "false"}).decode_all([b"1", b"{"])


@pytest.mark.parametrize("name", ["JsonConverter", "StringConverter", "ByteArrayConverter"])
def test_a_tombstone_stays_one(name: str) -> None:
    converter = create_converter(name, {})
    assert converter.encode(None, None) is None
    assert converter.decode(None).value is None


@pytest.mark.parametrize(
    ("name", "content", "why"),
    [
        ("JsonConverter", b'{"a":1}', "schemas.enable=true needs"),
        ("JsonConverter", b"{", "it is not valid JSON|but got other JSON"),
        ("JsonConverter", b'{"schema":{"type":"odd"},"payload":1}', "invalid schema"),
        ("JsonConverter", b'{"schema":{"type":"bytes"},"payload":"?"}', "does not match its schema"),
        ("StringConverter", b"\xff", "byte 0xFF at 0 is not UTF-8 text"),
    ],
)
def test_unreadable_bytes_raise_conversion_failed(name: str, content: bytes, why: str) -> None:
    with pytest.raises(ConversionFailed, match=why):
        create_converter(name, {}).decode(content)


@pytest.mark.parametrize("value", [object(), datetime(2024, 1, 1), Decimal("nan"), "\ud800"])
def test_unwritable_values_raise_conversion_failed(value: object) -> None:
    with pytest.raises(ConversionFailed):
        JsonConverter({"schemas.enable": "false"}).encode(value, None)


def test_settings_of_converters_are_checked() -> None:
    with pytest.raises(BadSettings, match=r"schemas\.enabled"):
        create_converter("JsonConverter", {"schemas.enabled": "true"})
    with pytest.raises(BadSettings, match="available: JsonConverter"):
        create_converter("io.confluent.connect.avro.ThriftConverter", {})
    with pytest.raises(BadSettings, match="unknown encoding"):
        create_converter("StringConverter", {"converter.encoding": "odd"})


def test_the_envelope_carries_defaults_and_parameters() -> None:
    price = Schema("decimal", scale=2, default=Decimal("0.50"), parameters={"connect.decimal.precision": "5"})
    note = Schema("string", True, default="none", doc="A note.", version=2)
    schema = Schema("struct", fields={"price": price, "note": note})
    converter = JsonConverter({})
    written = converter.encode({"note": None}, schema)
    assert written is not None
    assert [
        {name: each.get(name) for name in ("default", "parameters")} for each in json.loads(written)["schema"]["fields"]
    ] == [
        {"default": "Mg==", "parameters": {"scale": "2", "connect.decimal.precision": "5"}},
        {"default": "none", "parameters": None},
    ]
    assert converter.decode(written) == ({"price": Decimal("0.50"), "note": None}, schema)
    assert JsonConverter({"replace.null.with.default": "true"}).decode(written).value["note"] == "none"


@pytest.mark.parametrize("decimals", ["BASE64", "NUMERIC"])
def test_types_that_kafka_connect_lacks_keep_their_digits(decimals: str) -> None:
    fields = {
        "free": Schema("decimal", scale=None),
        "at": Schema("timestamp", micros=True),
        "names": Schema("map", keys=Schema("int32"), items=Schema("string")),
    }
    value = {"free": Decimal("1.230"), "at": datetime(2026, 3, 1, 0, 0, 0, 1, UTC), "names": {1: "a"}}
    converter = JsonConverter({"decimal.format": decimals})
    schema = Schema("struct", fields=fields)
    written = converter.encode(value, schema)
    assert b'{"free":"1.230","at":"2026-03-01T00:00:00.000001Z","names":[[1,"a"]]}' in (written or b"")
    assert repr(converter.decode(written)) == repr(Converted(value, schema))


@pytest.mark.parametrize(
    ("name", "value", "written", "bad"),
    [
        ("Boolean", True, "01", 1),
        ("Short", -2, "fffe", 2**15),
        ("Integer", 1, "00000001", 1.5),
        ("Long", 2**40, "0000010000000000", "1"),
        ("Float", 0.1, "3dcccccd", 1e39),
        ("Double", 1.5, "3ff8000000000000", True),
        ("MessagePack", {"a": [1]}, "81a1619101", 2**64),
    ],
)
def test_number_and_message_pack_converters_round_trip_and_reject_misfits(
    name: str, value: object, written: str, bad: object
) -> None:
    converter = create_converter(f"{name}Converter", {})
    assert converter.encode(value, None) == bytes.fromhex(written)
    assert converter.decode(bytes.fromhex(written)).value == value
    assert converter.encode(None, None) is converter.decode(None).value is None
    with pytest.raises(ConversionFailed):
        converter.encode(bad, None)
    with pytest.raises(ConversionFailed):
        converter.decode(bytes.fromhex(written + "00"))


def test_a_converter_without_schemas_accepts_only_that_they_are_off() -> None:
    assert create_converter("StringConverter", {"schemas.enable": "false"}).encode("a", None) == b"a"
    with pytest.raises(BadSettings, match=r"schemas\.enable"):
        create_converter("StringConverter", {"schemas.enable": "true"})
