"""The names by which a masking rule may mean a field."""

from __future__ import annotations

from contextlib import closing

from moldau.serialization.masks.paths import FieldPaths
from moldau.serialization.registry_client import RegistryClient
from moldau.serialization.schemas import parse
from tests.support.registry.memory_registry import MemoryTopic
from tests.support.registry.registry_api import Api


def test_a_field_keeps_the_name_that_it_has_in_a_soft_deleted_version() -> None:
    old, new = (f'syntax = "proto3"; message Row {{ string {name} = 1; }}' for name in ("email", "mail"))
    paths = FieldPaths("users-value")
    with closing(Api(MemoryTopic())) as api, RegistryClient(f"http://{api.listener.address}") as registry:
        api.register("users-value", old, schemaType="PROTOBUF")
        schema_id = api.register("users-value", new, schemaType="PROTOBUF")
        registry.delete("users-value", 1)
        paths.add_versions(registry, parse("PROTOBUF", new), schema_id, "users")
    assert paths.synonyms.get("mail") == {"email", "mail"}
