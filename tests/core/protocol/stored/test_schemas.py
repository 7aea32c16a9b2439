"""The keys of `_schemas` are Confluent's, byte for byte."""

from __future__ import annotations

import pytest

from moldau.core.protocol.stored.schemas import KeyType, SchemasKey, parse_key, parse_value

KEYS = [
    (
        SchemasKey(KeyType.SCHEMA, "orders-value", 1),
        b'{"keytype":"SCHEMA","subject":"orders-value","version":1,"magic":1}',
    ),
    (
        SchemasKey(KeyType.SCHEMA, 'a"b\\ü', 12),
        '{"keytype":"SCHEMA","subject":"a\\"b\\\\ü","version":12,"magic":1}'.encode(),
    ),
    (SchemasKey(KeyType.CONFIG, "s"), b'{"keytype":"CONFIG","subject":"s","magic":0}'),
    (SchemasKey(KeyType.CONFIG), b'{"keytype":"CONFIG","magic":0}'),
    (SchemasKey(KeyType.MODE, "s"), b'{"keytype":"MODE","subject":"s","magic":0}'),
    (SchemasKey(KeyType.DELETE_SUBJECT, "s"), b'{"keytype":"DELETE_SUBJECT","subject":"s","magic":0}'),
    (SchemasKey(KeyType.CLEAR_SUBJECT, "s"), b'{"keytype":"CLEAR_SUBJECT","subject":"s","magic":0}'),
    (SchemasKey(KeyType.CONTEXT, ".lab"), b'{"keytype":"CONTEXT","tenant":"default","context":".lab","magic":0}'),
    (SchemasKey(KeyType.NOOP), b'{"keytype":"NOOP","magic":0}'),
]


@pytest.mark.parametrize(("key", "data"), KEYS)
def test_keys_round_trip_in_their_stored_form(key: SchemasKey, data: bytes) -> None:
    assert key.encode() == data
    assert parse_key(data) == key


def test_keys_of_older_registries_are_parsed() -> None:
    assert parse_key(b'{"keytype":"CONFIG","subject":null,"magic":0}') == SchemasKey(KeyType.CONFIG)
    assert parse_key(b'{"magic":1,"version":3,"keytype":"SCHEMA","subject":"s"}') == SchemasKey(KeyType.SCHEMA, "s", 3)


@pytest.mark.parametrize(
    "data",
    [
        None,
        b"",
        b"{",
        b"[]",
        b"1",
        b"\xff",
        b'{"keytype":"ASSOCIATION","magic":0}',
        b'{"keytype":["x"]}',
        b'{"keytype":"SCHEMA","subject":"s","version":0,"magic":1}',
        b'{"keytype":"SCHEMA","subject":7,"version":1,"magic":1}',
        b'{"keytype":"CONTEXT","tenant":"other","context":".x","magic":0}',
        b"[" * 100_000,
    ],
)
def test_foreign_and_malformed_keys_are_skipped(data: bytes | None) -> None:
    assert parse_key(data) is None


def test_values_that_are_no_objects_have_no_fields() -> None:
    assert parse_value(b'{"id":1}') == {"id": 1}
    for data in (None, b"", b"[1]", b'"x"', b"{"):
        assert parse_value(data) == {}
