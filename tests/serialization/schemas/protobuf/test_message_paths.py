"""Message indexes where a map field precedes nested messages."""

from __future__ import annotations

from typing import Any

import pytest
from confluent_kafka.schema_registry.common.protobuf import _create_index_array

from moldau.serialization.registry_client import RegistryClient
from moldau.serialization.schemas import parse
from moldau.serialization.schemas.errors import SchemaError
from moldau.serialization.schemas.protobuf.codec import write_indexes
from moldau.serialization.schemas.values import ReadOptions
from tests.support.registry.memory_registry import MemoryTopic
from tests.support.registry.registry_api import Api

SOURCE = """syntax = "proto3";
message Order { map<string, string> labels = 1; message Paid { int64 paid = 1; string card = 2; }
  message Refunded { int64 refunded = 1; string reason = 3; } }"""
# The text that earlier releases stored for SOURCE, and the records that they wrote with it.
STORED_EARLIER = """syntax = "proto3";

message Order {
  map<string, string> labels = 1;

  message Paid {
    int64 paid = 1;
    string card = 2;
  }
  message Refunded {
    int64 refunded = 1;
    string reason = 3;
  }
}
"""
PAID = {"Order.Paid": {"paid": 7, "card": ""}}
REFUNDED = {"Order.Refunded": {"refunded": 7, "reason": ""}}
FIRST = b"\4\0\0\x08\7"
SECOND = b"\4\0\2\x08\7"
THIRD = b"\4\0\4\x08\7"


def registered(text: str) -> Any:
    return parse("PROTOBUF", parse("PROTOBUF", text).text)


def test_a_schema_registered_as_source_has_javas_indexes() -> None:
    schema = registered(SOURCE)
    assert [schema.encode(PAID), schema.encode(REFUNDED)] == [FIRST, SECOND]
    assert schema.typed_writer("Order.Refunded")({"refunded": 7}) == SECOND
    assert [schema.decode(FIRST), schema.decode(SECOND)] == [PAID, REFUNDED]
    assert registered(schema.text).text == schema.text
    assert parse("PROTOBUF", schema.normalized()).decode(SECOND) == REFUNDED


def test_records_of_earlier_releases_keep_their_message_also_after_a_copy_of_the_schema() -> None:
    for schema in (parse("PROTOBUF", STORED_EARLIER), registered(STORED_EARLIER)):
        assert schema.text == STORED_EARLIER
        assert [schema.decode(SECOND), schema.decode(THIRD)] == [PAID, REFUNDED]
        assert [schema.encode(PAID), schema.encode(REFUNDED)] == [SECOND, THIRD]


def test_a_descriptor_is_stored_with_its_entries_so_that_java_counts_like_python(
    caplog: pytest.LogCaptureFixture,
) -> None:
    schema = registered(parse("PROTOBUF", SOURCE).formatted("serialized"))
    assert "map<" not in schema.text
    assert schema.text.index("message LabelsEntry {\n    option map_entry = true;") < schema.text.index("message Paid")
    pythons = write_indexes(_create_index_array(schema.linked.pool.FindMessageTypeByName("Order.Paid")))
    assert schema.decode(pythons + b"\x08\7") == PAID
    assert schema.decode(schema.encode({"labels": {"a": "b"}})) == {"labels": {"a": "b"}}
    assert not caplog.records


@pytest.mark.parametrize("text", [SOURCE, STORED_EARLIER])
def test_the_fields_of_a_record_decide_between_two_messages(text: str, caplog: pytest.LogCaptureFixture) -> None:
    schema = registered(text)
    read = schema.typed_reader(ReadOptions())
    with_card = SECOND + b"\x12\1x"
    with_reason = SECOND + b"\x1a\1x"
    assert [schema.name_in(with_card), schema.name_in(with_reason)] == ["Order.Paid", "Order.Refunded"]
    assert [read(with_card, 0), read(with_reason, 0)] == [{"paid": 7, "card": "x"}, {"refunded": 7, "reason": "x"}]
    assert not caplog.records


def test_a_record_that_fits_both_messages_is_reported_once(caplog: pytest.LogCaptureFixture) -> None:
    schema = parse("PROTOBUF", STORED_EARLIER)
    assert schema.decode(SECOND) == schema.decode(SECOND) == PAID
    (warning,) = caplog.messages
    assert "read as Order.Paid, but may be Order.Refunded" in warning


def test_the_environment_decides_how_maps_count(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv("MOLDAU_PROTOBUF_INDEXES", "text")
    schema = parse("PROTOBUF", STORED_EARLIER)
    assert (schema.decode(SECOND), schema.encode(PAID)) == (REFUNDED, FIRST)
    assert not caplog.records
    monkeypatch.setenv("MOLDAU_PROTOBUF_INDEXES", "java")
    with pytest.raises(SchemaError, match="set it to descriptor or text"):
        parse("PROTOBUF", STORED_EARLIER)


@pytest.mark.parametrize("first", [SOURCE, STORED_EARLIER])
def test_the_registry_finds_a_schema_however_it_is_sent(first: str) -> None:
    api = Api(MemoryTopic())
    try:
        with RegistryClient(f"http://{api.listener.address}") as client:
            schema_id = client.register("orders-value", first, "PROTOBUF")
            for text in (SOURCE, STORED_EARLIER, parse("PROTOBUF", SOURCE).formatted("serialized")):
                assert client.find("orders-value", text, "PROTOBUF").id == schema_id
                assert client.register("orders-value", text, "PROTOBUF") == schema_id
    finally:
        api.close()
