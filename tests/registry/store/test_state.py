"""A topic of Confluent's registry, replayed: also what we never write, and what nobody should have written."""

from __future__ import annotations

import hashlib
import uuid
from typing import Any

from moldau.core.protocol.stored.schemas import KeyType, SchemasKey
from moldau.registry.store.state import RegistryState
from tests.support.registry.memory_registry import MemoryTopic


def schema_key(subject: str, version: int) -> dict[str, Any]:
    return {"keytype": "SCHEMA", "subject": subject, "version": version, "magic": 1}


def put(topic: MemoryTopic, subject: str, version: int, schema_id: int, text: str = '"int"', **more: Any) -> None:
    fields = {"subject": subject, "version": version, "id": schema_id, "schema": text, "deleted": False, **more}
    topic.put(schema_key(subject, version), fields)


def test_records_build_the_versions_ids_and_references() -> None:
    topic = MemoryTopic()
    state = topic.state
    put(topic, "a", 1, 1)
    put(topic, "a", 2, 2, '"long"')
    put(topic, "b", 1, 2, '"long"', references=[{"name": "x", "subject": "a", "version": 1}], schemaType="JSON")
    assert state.subjects() == ["a", "b"]
    assert [each.version for each in state.versions("a")] == [1, 2]
    assert [each.place for each in state.with_id(2)] == [("a", 2), ("b", 1)]
    assert [each.place for each in state.referring("a", 1)] == [("b", 1)]
    assert state.largest_id(".") == 2
    topic.put(schema_key("a", 2), None)
    assert [each.place for each in state.with_id(2)] == [("b", 1)]
    assert state.latest("a") == state.version("a", 1)


def test_a_deleted_subject_can_be_registered_again() -> None:
    topic = MemoryTopic()
    state = topic.state
    put(topic, "a", 1, 1)
    put(topic, "a", 2, 2, '"long"')
    topic.put({"keytype": "DELETE_SUBJECT", "subject": "a", "magic": 0}, {"subject": "a", "version": 2})
    assert state.subjects() == []
    assert state.subjects(deleted=True) == ["a"]
    assert state.with_id(1)[0].is_deleted
    put(topic, "a", 3, 1)
    assert [each.version for each in state.versions("a")] == [3]
    assert [each.version for each in state.versions("a", deleted=True)] == [1, 2, 3]
    topic.put({"keytype": "CLEAR_SUBJECT", "subject": "a", "magic": 0}, {"subject": "a"})
    assert [each.version for each in state.versions("a", deleted=True)] == [3]


def test_ids_count_for_each_context() -> None:
    topic = MemoryTopic()
    put(topic, "a", 1, 5)
    put(topic, ":.lab:a", 1, 1, '"long"')
    assert (topic.state.largest_id("."), topic.state.largest_id(".lab")) == (5, 1)
    assert topic.state.with_id(1) == []
    assert topic.state.with_id(1, ".lab")[0].text == '"long"'
    assert topic.state.contexts() == [".", ".lab"]


def test_the_largest_id_outlives_its_record() -> None:
    state = RegistryState()
    state.replay(b'{"keytype":"NOOP","magic":0}', b'{"leader":"http://a","largestIds":{".":9}}')
    state.replay(b'{"keytype":"NOOP","magic":0}', None)  # as Confluent's registry writes it
    assert state.largest_id(".") == 9
    assert state.leader == "http://a"


def test_levels_and_modes_are_inherited_and_overridden() -> None:
    topic = MemoryTopic()
    state = topic.state
    assert (state.level("a"), state.mode("a")) == ("BACKWARD", "READWRITE")
    topic.put({"keytype": "CONFIG", "subject": None, "magic": 0}, {"compatibilityLevel": "FULL"})
    topic.put({"keytype": "CONFIG", "subject": ":.lab:", "magic": 0}, {"compatibilityLevel": "NONE"})
    topic.put({"keytype": "CONFIG", "subject": "a", "magic": 0}, {"compatibilityLevel": "FORWARD", "alias": "b"})
    assert [state.level(each) for each in ("a", "b", ":.lab:a", ":.x:a")] == ["FORWARD", "FULL", "NONE", "BACKWARD"]
    assert state.keys(SchemasKey(KeyType.CONFIG)) == (b'{"keytype":"CONFIG","subject":null,"magic":0}',)
    topic.put({"keytype": "CONFIG", "magic": 0}, {"compatibilityLevel": "NONE"})
    assert len(state.keys(SchemasKey(KeyType.CONFIG))) == 2
    topic.put({"keytype": "CONFIG", "subject": "a", "magic": 0}, None)
    assert state.level("a") == "NONE"
    topic.put({"keytype": "MODE", "subject": "a", "magic": 0}, {"mode": "IMPORT"})
    topic.put({"keytype": "MODE", "magic": 0}, {"mode": "READONLY"})
    assert (state.mode("a"), state.mode("b")) == ("IMPORT", "READONLY")
    topic.put({"keytype": "MODE", "magic": 0}, {"mode": "READONLY_OVERRIDE"})
    assert state.mode("a") == "READONLY_OVERRIDE"


def test_malformed_records_are_skipped() -> None:
    topic = MemoryTopic()
    put(topic, "a", 1, 1)
    for value in ({}, {"id": "x", "schema": ""}, {"id": 1, "schema": "", "references": [1]}, [], 7):
        topic.put(schema_key("b", 1), value)
    topic.put({"keytype": "DELETE_SUBJECT", "subject": "a", "magic": 0}, {"subject": "a", "version": "x"})
    topic.put({"keytype": "NOOP", "magic": 0}, {"leader": 1, "largestIds": [1]})
    topic.put({"keytype": "ASSOCIATION"}, {})
    topic.state.replay(None, None)
    topic.state.replay(b"\xff", b"\xff")
    assert topic.state.subjects() == ["a"]


def test_a_guid_is_confluents() -> None:
    topic = MemoryTopic()
    put(topic, "a", 1, 1, "x")
    put(topic, "b", 1, 2, "x", references=[{"name": "n", "subject": "s", "version": 1}])
    put(topic, "c", 1, 3, "x", md5="AAAAAAAAAAAAAAAAAAAAAA==")
    guids = [topic.state.with_id(number)[0].guid for number in (1, 2, 3)]
    # md5 of the text, and of the text, "n", "s" and a four-byte 1
    assert guids == [
        "9dd4e461-268c-8034-f5c8-564e155c67a6",
        str(uuid.UUID(bytes=hashlib.md5(b"xns\0\0\0\x01").digest())),
        "00000000-0000-0000-0000-000000000000",
    ]
    assert [each.subject for each in topic.state.with_guid(bytes(16))] == ["c"]


def test_the_subjects_of_a_shared_schema_are_updated_in_place() -> None:
    """A registry has thousands of keys with the schema "string": replaying them took time for their number squared."""
    topic = MemoryTopic()
    put(topic, "a", 1, 1)
    sharing = topic.state._by_id[".", 1]
    put(topic, "b", 1, 1)
    topic.put(schema_key("a", 1), None)
    assert topic.state._by_id[".", 1] is sharing
    assert [each.subject for each in topic.state.with_id(1)] == ["b"]
