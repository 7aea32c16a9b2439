"""A request's records are written together, and only by the one who took the right to write last."""

from __future__ import annotations

import pytest

from moldau.client.config import Connection
from moldau.core.protocol.stored.schemas import SchemasRecord
from moldau.registry.errors import RegistryError
from moldau.registry.store.topic import ensure_topic
from moldau.registry.store.writer import SchemasWriter, WriteOutcomeUnknown


def test_a_later_writer_fences_the_earlier_one(connection: Connection) -> None:
    ensure_topic(connection, "fenced")
    first = SchemasWriter(connection, "fenced", "writes")
    assert first.write([SchemasRecord(b"a", b"1"), SchemasRecord(b"b", None)]) == 1
    second = SchemasWriter(connection, "fenced", "writes")
    with pytest.raises(WriteOutcomeUnknown):
        first.write([SchemasRecord(b"a", b"2")])
    assert second.write([SchemasRecord(b"a", b"3")]) > 1


def test_an_oversized_record_is_rejected_and_the_writer_goes_on(connection: Connection) -> None:
    ensure_topic(connection, "small")
    writer = SchemasWriter(connection, "small", "large")
    with pytest.raises(RegistryError, match="exceeds the maximum record size of topic small") as refused:
        writer.write([SchemasRecord(b"a", b"x" * 2_000_000)])
    assert refused.value.code == 42209
    assert writer.write([SchemasRecord(b"a", b"1")]) >= 0
