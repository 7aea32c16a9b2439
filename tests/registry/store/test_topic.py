"""The topic made, checked, and read on as records come."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.core.base.errors import ConfigError
from moldau.core.protocol.stored.schemas import KeyType, SchemasKey, SchemasRecord, encode
from moldau.registry.store.topic import SchemasTopic, ensure_topic
from moldau.registry.store.writer import SchemasWriter


def version(number: int) -> SchemasRecord:
    fields = {"subject": "s", "version": number, "id": number, "schema": '"int"', "deleted": False}
    return SchemasRecord(SchemasKey(KeyType.SCHEMA, "s", number).encode(), encode(fields))


@pytest.fixture
def topic(connection: Connection) -> Iterator[SchemasTopic]:
    ensure_topic(connection, "read")
    ensure_topic(connection, "read")
    found = SchemasTopic(connection, "read")
    yield found
    found.close()


def test_existing_and_new_records_are_read(connection: Connection, topic: SchemasTopic) -> None:
    writer = SchemasWriter(connection, "read", "reads")
    writer.write([version(1), version(2)])
    topic.start()
    topic.read_to_end(30.0)
    assert len(topic.view.state.versions("s")) == 2
    last = writer.write([version(3)])
    assert topic.wait_until(last + 1, 30.0)
    assert topic.view.state.latest("s") == topic.view.state.version("s", 3)
    assert not topic.wait_until(last + 100, 0.01)


def test_an_unsuitable_schemas_topic_is_rejected(connection: Connection) -> None:
    cluster = Admin(connection)
    cluster.create_topic("two-partitions", 2, 1, {"cleanup.policy": "compact"})
    with pytest.raises(ConfigError, match="has 2 partitions"):
        ensure_topic(connection, "two-partitions")
    cluster.create_topic("deletes", 1, 1, {"cleanup.policy": "delete"})
    with pytest.raises(ConfigError, match=r"`moldau topic alter deletes --set cleanup\.policy=compact`"):
        ensure_topic(connection, "deletes")
