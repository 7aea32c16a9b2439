"""Implements an in-memory schema registry for testing programs. It does not check compatibility."""

from __future__ import annotations

import uuid
from collections.abc import Sequence
from typing import NoReturn

from moldau.serialization.registry_client import (
    NOT_FOUND,
    SUBJECT_NOT_FOUND,
    RegisteredSchema,
    RegistryClient,
    RegistryRejected,
    SchemaReference,
)
from moldau.serialization.schema_cache import SchemaCache
from moldau.serialization.settings import SerializerSettings

_URL = "http://memory.invalid"
_SCHEMA_NOT_FOUND = 40403


class MemoryRegistryClient(RegistryClient):
    """An in-memory replacement for RegistryClient that registers and fetches schemas. It opens no connection."""

    def __init__(self) -> None:
        super().__init__(_URL)
        self._schemas: list[RegisteredSchema] = []
        self._latest: dict[str, RegisteredSchema] = {}

    def register(
        self,
        subject: str,
        text: str,
        kind: str = "AVRO",
        references: Sequence[SchemaReference] = (),
        *,
        normalize: bool = False,  # noqa: ARG002
        migration: bool = False,  # noqa: ARG002
    ) -> int:
        schema = next((known for known in self._schemas if (known.kind, known.text) == (kind, text)), None)
        if schema is None:
            schema = RegisteredSchema(len(self._schemas) + 1, kind, text, tuple(references))
            self._schemas.append(schema)
        self._latest[subject] = schema
        return schema.id

    def schema(self, schema_id: int, *, subject: str = "", form: str = "", topic: str = "") -> RegisteredSchema:  # noqa: ARG002
        if not 0 < schema_id <= len(self._schemas):
            raise RegistryRejected(NOT_FOUND, _SCHEMA_NOT_FOUND, "the schema was not registered in this test")
        return self._schemas[schema_id - 1]

    def schema_by_guid(self, guid: str, *, topic: str = "") -> RegisteredSchema:
        """Return the schema whose id equals the GUID, read as a 128-bit number."""
        return self.schema(uuid.UUID(guid).int, topic=topic)

    def version(self, subject: str, version: int | str = "latest", *, deleted: bool = False) -> RegisteredSchema:  # noqa: ARG002
        if subject not in self._latest or version != "latest":
            raise RegistryRejected(NOT_FOUND, SUBJECT_NOT_FOUND, f"no version {version} of subject {subject}")
        return self._latest[subject]

    def exchange(self, method: str, target: str, *_: object) -> NoReturn:
        raise RegistryRejected(NOT_FOUND, NOT_FOUND, f"a registry in memory does not support {method} {target}")


def memory_cache(client: MemoryRegistryClient | None = None) -> SchemaCache:
    return SchemaCache(SerializerSettings((_URL,), recheck_ms=0), [client or MemoryRegistryClient()])
