"""Records written with a schema of the registry, as serializers do."""

from __future__ import annotations

from typing import cast

import pytest

from moldau.console.errors import PageError
from moldau.console.forms.schema_encoding import encode
from moldau.serialization.errors import InvalidData
from moldau.serialization.registry_client import RegisteredSchema, RegistryClient
from moldau.serialization.schemas import parse
from tests.support.console.full_stack import ORDER


class Registry:
    """One schema, under the id 7 and as the latest of orders-value."""

    def schema(self, schema_id: int, topic: str = "") -> RegisteredSchema:
        assert schema_id == 7
        return RegisteredSchema(7, "AVRO", ORDER)

    def version(self, subject: str) -> RegisteredSchema:
        assert subject == "orders-value"
        return self.schema(7)


@pytest.fixture
def registry() -> RegistryClient:
    return cast(RegistryClient, Registry())


@pytest.mark.parametrize("schema", ["7", "orders-value"])
def test_the_id_stands_before_the_data(registry: RegistryClient, schema: str) -> None:
    data = encode(registry, schema, '{"id": "a"}')
    assert data[:5] == b"\x00\x00\x00\x00\x07"
    assert parse("AVRO", ORDER).decode(data[5:]) == {"id": "a"}


def test_a_missing_subject_or_an_unfitting_value_is_rejected(registry: RegistryClient) -> None:
    with pytest.raises(PageError, match="Enter a subject"):
        encode(registry, "", "{}")
    with pytest.raises(InvalidData, match="truncated"):
        encode(registry, "7", "{")
    with pytest.raises(InvalidData, match="id: expected a string"):
        encode(registry, "7", '{"id": 1}')
