"""Records of Confluent's serializers shown as values; what happens without a registry, or with a wrong one."""

from __future__ import annotations

from typing import Any, cast

import pytest

from moldau.serialization.registry_client import (
    RegisteredSchema,
    RegistryClient,
    RegistryRejected,
    RegistryUnreachable,
    SchemaReference,
)
from moldau.serialization.schema_decoder import SchemaDecoder, fetch_references
from moldau.serialization.wire_format import SchemaFrame, frame

GUID = "89791762-2336-4186-9674-299b90a802e2"


class FakeClient:
    """Knows two schemas by id, and counts what it is asked."""

    def __init__(self) -> None:
        self.asked = 0
        self.is_away = False
        used = SchemaReference("ns.Inner", "inner", 1)
        outer = '{"type":"record","name":"Outer","fields":[{"name":"i","type":"ns.Inner"}]}'
        self.schemas = {1: RegisteredSchema(1, "AVRO", '"string"'), 2: RegisteredSchema(2, "AVRO", outer, (used,))}

    def schema(self, schema_id: int, topic: str = "") -> RegisteredSchema:
        self.asked += 1
        if self.is_away:
            raise RegistryUnreachable("no schema registry answers")
        if schema_id not in self.schemas:
            raise RegistryRejected(404, 40403, f"Schema {schema_id} not found")
        return self.schemas[schema_id]

    def schema_by_guid(self, guid: str, topic: str = "") -> RegisteredSchema:
        assert guid == GUID
        return self.schema(1)

    def version(self, subject: str, version: int, *, deleted: bool) -> RegisteredSchema:
        assert (subject, version, deleted) == ("inner", 1, True)
        return RegisteredSchema(3, "AVRO", '{"type":"record","name":"Inner","namespace":"ns","fields":[]}')


class Clock:
    now_s = 100.0

    def __call__(self) -> float:
        return self.now_s


@pytest.fixture
def client() -> FakeClient:
    return FakeClient()


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def decoder(client: FakeClient, clock: Clock) -> SchemaDecoder:
    return SchemaDecoder(cast(RegistryClient, client), clock)


def framed(schema_id: int, payload: bytes = b"\x04hi") -> bytes:
    return b"\0" + schema_id.to_bytes(4, "big") + payload


def test_schema_ids_are_read_from_the_prefix_or_a_header() -> None:
    guid = b"\x01" + bytes.fromhex(GUID.replace("-", ""))
    assert frame(framed(7)) == SchemaFrame(7, b"\x04hi")
    assert frame(guid + b"x") == SchemaFrame(GUID, b"x")
    assert frame(b"x", [("__value_schema_id", guid)]) == SchemaFrame(GUID, b"x")
    assert frame(b"x", {"__value_schema_id": guid}, is_key=True) is None
    assert frame(b"x", {"__key_schema_id": guid}, is_key=True) == SchemaFrame(GUID, b"x")
    assert frame(b"x", {"__value_schema_id": None}) is None
    for other in (b"", b"\0", b"\0\0\0\0", b"{}", b"\x01abc"):
        assert frame(other) is None


def test_values_are_decoded_with_a_cached_schema(decoder: SchemaDecoder, client: FakeClient) -> None:
    for _ in range(3):
        found = decoder.decode(framed(1))
        assert found is not None
        assert (found.value, found.schema_id, found.kind, found.problem) == ("hi", 1, "AVRO", "")
    assert client.asked == 1
    assert decoder.decode(None) is None
    assert decoder.decode(b"plain text") is None


def test_referenced_schemas_are_fetched(decoder: SchemaDecoder, client: FakeClient) -> None:
    found: Any = decoder.decode(framed(2, b""))
    assert found.value == {"i": {}}
    (inner,) = fetch_references(cast(RegistryClient, client), client.schemas[2])
    assert inner.name == "ns.Inner"


def test_data_that_does_not_fit_its_schema_is_reported(decoder: SchemaDecoder) -> None:
    found: Any = decoder.decode(framed(1, b"\x7f"))
    assert found.value is None
    assert "the data does not fit schema 1" in found.problem


def test_unknown_ids_are_asked_for_again_later(decoder: SchemaDecoder, client: FakeClient, clock: Clock) -> None:
    for _ in range(2):
        found: Any = decoder.decode(framed(9))
        assert found.problem == "schema 9: Schema 9 not found"
    assert client.asked == 1
    client.schemas[9] = client.schemas[1]
    clock.now_s += 61
    assert cast(Any, decoder.decode(framed(9))).value == "hi"


def test_an_unreachable_registry_is_logged_once_and_retried_later(
    decoder: SchemaDecoder, client: FakeClient, clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    client.is_away = True
    for _ in range(3):
        found: Any = decoder.decode(framed(1))
        assert found.problem == "no schema registry answers"
    assert client.asked == 1
    clock.now_s += 6
    decoder.decode(framed(1))
    assert client.asked == 2
    assert len(caplog.records) == 1
    client.is_away = False
    clock.now_s += 6
    assert cast(Any, decoder.decode(framed(1))).value == "hi"
