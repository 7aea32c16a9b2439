"""Mirrors one test cluster into another, and promotes the copy.

Each function takes the cluster that has the mirror, as an address or as a `Connection` with a login.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing

from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition

from moldau.client.config import Connection
from moldau.client.mirrors.cluster_control import ClusterMirrorControl
from moldau.client.mirrors.mirror_admin import create_mirror
from moldau.client.mirrors.promotion import promote
from moldau.client.mirrors.status import MirrorStatus
from moldau.core.protocol.stored.schemas import KeyType, SchemasKey, SchemasRecord, encode
from tests.support.waiting import TIMEOUT_S, wait_until

NAME = "old"


def mirror_control(target: str | Connection, name: str = NAME) -> ClusterMirrorControl:
    """Return a context manager that reads a mirror's status and changes its settings."""
    return ClusterMirrorControl(Connection(target, {}) if isinstance(target, str) else target, name, TIMEOUT_S)


def start_mirror(
    target: str | Connection, source: str, settings: Mapping[str, str] | None = None, *, name: str = NAME
) -> None:
    """Create a mirror of the cluster at the address `source`, with a short interval."""
    with mirror_control(target, name) as control:
        create_mirror(
            control.brokers, name, {"bootstrap.servers": source, "sync.interval.ms": "200", **(settings or {})}
        )


def wait_until_caught_up(target: str | Connection, *, name: str = NAME) -> MirrorStatus:
    """Wait until the mirror has everything that the source has now. Transactions may still be open."""
    with mirror_control(target, name) as control:
        check = control.unique_text()
        control.alter({"check": check})

        def missing() -> list[str]:
            return [reason for reason in control.status().missing(check) if "a transaction is open" not in reason]

        wait_until(lambda: not missing(), f"mirror {name} has caught up", state=missing)
        return control.status()


def promote_mirror(target: str | Connection, *, force: bool = False, name: str = NAME) -> MirrorStatus:
    """Promote a mirror without a quiet time, and return its last status before the topics became writable."""
    with mirror_control(target, name) as control:
        return promote(control, force=force, quiet_s=0)


def schema_record(subject: str, schema_id: int, version: int = 1, **fields: object) -> SchemasRecord:
    """Return the record of `_schemas` that registers a schema."""
    text = f'{{"type":"fixed","name":"F","size":{schema_id}}}'
    value = {"subject": subject, "version": version, "id": schema_id, "schema": text, "deleted": False}
    return SchemasRecord(SchemasKey(KeyType.SCHEMA, subject, version).encode(), encode(value | fields))


def stored_schemas(bootstrap: str, tenant: str) -> str:
    """Return all keys and values that a consumer of the tenant's `_schemas` can read, including uncommitted ones."""
    consumer = Consumer(
        {
            "bootstrap.servers": bootstrap,
            "group.id": "test",
            "enable.partition.eof": True,
            "isolation.level": "read_uncommitted",
        }
    )
    with closing(consumer):
        consumer.assign([TopicPartition(f"{tenant}._schemas", 0, OFFSET_BEGINNING)])
        data = b""
        while not (message := consumer.poll(60)).error():
            data += message.key() + (message.value() or b"")
        return data.decode()
