"""Protobuf messages as Python values: presence, nanoseconds, and values that must not be changed silently."""

from __future__ import annotations

from datetime import datetime, time
from typing import Any

import pytest

from moldau.serialization.schemas import parse
from moldau.serialization.schemas.errors import SchemaError
from moldau.serialization.schemas.values import ReadOptions

SCHEMA = parse(
    "PROTOBUF",
    """
    syntax = "proto3";
    import "google/protobuf/timestamp.proto"; import "google/protobuf/duration.proto";
    import "google/protobuf/struct.proto"; import "google/type/timeofday.proto";
    enum State { NEW = 0; }
    message Event {
      google.protobuf.Timestamp at = 1; google.protobuf.Duration took = 2; google.protobuf.Struct extra = 3;
      google.type.TimeOfDay opens = 4; State state = 5; Event parent = 6; float ratio = 7; int32 count = 8;
      oneof choice { string name = 9; double weight = 10; }
      repeated string tags = 11;
    }
    """,
)
read = SCHEMA.typed_reader(ReadOptions())
write = SCHEMA.typed_writer()


def test_values_are_written_back_exactly() -> None:
    given = {"extra": {"a": [1.5, None]}, "opens": time(0), "state": 7, "weight": 0.0}
    data = write(given | {"at": {"seconds": -1, "nanos": 1}, "took": {"nanos": -1}, "parent": {}})
    value = read(data, 0)
    assert {key: value[key] for key in given} == given
    assert (value["at"].nanosecond, value["name"], value["parent"]["parent"]) == (1, None, None)
    assert (value["parent"]["state"], value["count"], value["tags"]) == ("NEW", 0, [])
    assert write(value) == data


@pytest.mark.parametrize(
    ("value", "problem"),
    [
        ({"parent": {"nothing": 1}}, "parent.nothing: Event has no such field"),
        ({"at": datetime(2024, 1, 1)}, "at: expected a datetime with a time zone"),
        ({"name": "a", "weight": 1.0}, "name is set too"),
        ({"ratio": 1e39}, "32 bits"),
        ({"weight": 2**53 + 1}, "64 bits"),
        ({"count": 2**31}, "count"),
        ({"count": 1.5}, "count"),
        ({"count": True}, "count"),
        ({"tags": "abc"}, "expected a list"),
        ({"state": "OLD"}, "no value OLD"),
        ({"extra": {"id": 2**53 + 1}}, "64 bits"),
        ([], "a dict with the fields of Event"),
    ],
)
def test_a_value_is_not_changed_to_fit(value: Any, problem: str) -> None:
    with pytest.raises(SchemaError, match=problem):
        write(value)


def test_proto2_has_defaults_and_required_fields() -> None:
    schema = parse("PROTOBUF", "message A { required int32 id = 1; optional string unit = 2 [default = 'kg']; }")
    assert schema.typed_reader(ReadOptions())(b"\0\x08\1", 0) == {"id": 1, "unit": "kg"}
    with pytest.raises(SchemaError, match="required fields are missing: id"):
        schema.typed_reader(ReadOptions())(b"\0", 0)
    with pytest.raises(SchemaError, match="id"):
        schema.typed_writer()({})
