"""Decoding neither changes nor hides what a record holds."""

from __future__ import annotations

import pytest

from moldau.serialization.schemas import exact_json, parse
from moldau.serialization.schemas.errors import SchemaError

LONG = b"12345678901234567.891"
BOX = """syntax = "proto3"; import "google/protobuf/any.proto"; import "google/protobuf/timestamp.proto";
message Box { int64 id = 1; repeated google.protobuf.Any items = 2; google.protobuf.Timestamp at = 3; }"""


def test_numbers_keep_their_digits() -> None:
    text = b"[" + LONG + b",0.5,1e-999,123456789012345678901234567890]"
    assert exact_json.dumps(exact_json.loads(text)) == text
    schema = parse("JSON", "{}")
    assert exact_json.dumps(schema.decode(text)) == text
    assert schema.encode(schema.decode(text)).replace(b" ", b"") == text
    assert exact_json.dumps(schema.decode(rb'["\ud800"]')) == rb'["\ud800"]'


def test_avro_takes_long_numbers() -> None:
    money = parse("AVRO", '{"type": "bytes", "logicalType": "decimal", "precision": 30, "scale": 3}')
    assert money.decode(money.encode(exact_json.loads(LONG))) == LONG.decode()
    double = parse("AVRO", '"double"')
    assert double.decode(double.encode(exact_json.loads(LONG))) == float(LONG)


@pytest.mark.parametrize(
    ("kind", "schema", "data", "reason"),
    [
        ("AVRO", '"int"', b"\x02rest", "4 bytes follow"),
        ("AVRO", '"string"', b"\x02\xff", "not valid UTF-8"),
        ("JSON", "{}", b'{"a": 1, "a": 2}', "same key twice"),
    ],
)
def test_decoding_that_would_lose_data_fails(kind: str, schema: str, data: bytes, reason: str) -> None:
    with pytest.raises(SchemaError, match=reason):
        parse(kind, schema).decode(data)


@pytest.mark.parametrize(
    ("data", "shown"),
    [
        (b"\x12\x09\x0a\x03x/Y\x12\x02\x08\x01", {"items": [{"@type": "x/Y", "@bytes": "CAE="}]}),
        (b"\x38\x2a\x42\x01a", {"@unknown_fields": {"7": [42], "8": ["YQ=="]}}),
        (b"\x1a\x07\x08\x80\x80\x80\x80\x80\x20", {"at": {"seconds": 1 << 40}}),
    ],
)
def test_protobuf_shows_what_its_json_mapping_cannot(data: bytes, shown: dict[str, object]) -> None:
    assert parse("PROTOBUF", BOX).decode(b"\0\x08\x05" + data) == {"id": 5, "items": []} | shown
