"""Protobuf messages in records."""

import pytest

from moldau.serialization.schemas import parse
from moldau.serialization.schemas.errors import SchemaError
from moldau.serialization.schemas.protobuf.codec import read_indexes, write_indexes

TEXT = """syntax = "proto3"; package shop; import "google/protobuf/timestamp.proto";
import "google/protobuf/wrappers.proto";
message Order {
  int64 id = 1; optional string note = 2; repeated uint64 many = 3; map<string, int64> by_name = 4; bytes raw = 5;
  google.protobuf.Timestamp at = 6; Line line = 7; State state = 8; google.protobuf.Int64Value boxed = 9;
  message Line { sint64 n = 1; }
}
message Other { Order order = 1; }
enum State { NEW = 0; DONE = 1; }
"""


def test_messages_round_trip() -> None:
    schema = parse("PROTOBUF", TEXT)
    value = {
        "id": 2**60,
        "note": "ü",
        "many": [1, 2**63],
        "by_name": {"a": -1},
        "raw": "AP8=",
        "line": {"n": -3},
        "at": "2024-01-31T00:00:00Z",
        "state": "DONE",
        "boxed": "5",
    }
    assert schema.decode(schema.encode(value)) == value
    assert schema.decode(schema.encode({})) == {
        "id": 0,
        "many": [],
        "by_name": {},
        "raw": "",
        "state": "NEW",
    }


def test_other_messages_are_named() -> None:
    schema = parse("PROTOBUF", TEXT)
    line = schema.encode({"shop.Order.Line": {"n": 4}})
    assert line == b"\x04\x00\x02\x08\x08"
    java = b"\x04\x00\x00\x08\x08"  # It does not count the map before.
    assert schema.decode(line) == schema.decode(java) == {"shop.Order.Line": {"n": 4}}
    other = schema.encode({"shop.Other": {"order": {"id": 7}}})
    assert other[:2] == b"\x02\x02"
    assert schema.decode(other)["shop.Other"]["order"]["id"] == 7


def test_message_indexes_round_trip() -> None:
    for indexes in ([0], [1], [0, 0], [300, 2, 0]):
        data = write_indexes(indexes)
        assert read_indexes(data + b"rest") == (indexes, len(data))


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ({"id": "x"}, "not a valid shop.Order: "),
        ({"colour": 1}, 'has no field named "colour"'),
        ([], "a message must be an object, not []"),
        ({"at": "yesterday"}, "not a valid shop.Order"),
    ],
)
def test_values_that_do_not_fit_are_refused(value: object, message: str) -> None:
    with pytest.raises(SchemaError) as refused:
        parse("PROTOBUF", TEXT).encode(value)
    assert message in str(refused.value)


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\x80",
        b"\x02",
        b"\x01",
        b"\x02\x7e",
        b"\xff\xff\xff\xff\xff\xff",
        b"\x00\x08",
        b"\x00" + b"\x0b" * 100_000,
    ],
)
def test_malformed_data_is_rejected(data: bytes) -> None:
    with pytest.raises(SchemaError, match="the data"):
        parse("PROTOBUF", TEXT).decode(data)


def test_a_missing_required_field_is_refused() -> None:
    schema = parse("PROTOBUF", "message A { required int32 a = 1; }")
    with pytest.raises(SchemaError, match="not a valid A: "):
        schema.encode({})
