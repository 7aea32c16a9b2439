"""What a write becomes: records, or a refusal. Everything here is decided against a topic in memory."""

from __future__ import annotations

import json
from typing import Any

import pytest

from moldau.core.protocol.stored.schemas import KeyType, SchemasKey, SchemasRecord
from moldau.registry.changes import config_changes, schema_changes
from moldau.registry.changes.schema_changes import SubmittedSchema
from moldau.registry.errors import RegistryError
from moldau.serialization.registry_client import SchemaReference
from tests.support.registry.memory_registry import MemoryTopic, done, record, refused, register


def test_equal_schemas_share_an_id_and_versions_count_per_subject(topic: MemoryTopic) -> None:
    first = register(topic, "a-value", record("x"))
    assert (first.id, first.version) == (1, 1)
    assert topic.records[0].key == SchemasKey(KeyType.SCHEMA, "a-value", 1).encode()
    assert json.loads(topic.records[0].value or b"") == {
        "subject": "a-value",
        "version": 1,
        "id": 1,
        "schema": record("x"),
        "deleted": False,
    }
    assert register(topic, "a-value", record("x")).version == 1
    assert len(topic.records) == 1, "what is there is not written again"
    assert register(topic, "b-value", record("x")).id == 1
    second = register(topic, "a-value", record("x", y=0))
    assert (second.id, second.version) == (2, 2)


def test_ids_are_never_used_again(topic: MemoryTopic) -> None:
    register(topic, "a", record("x"))
    register(topic, "b", '"int"')
    done(topic, schema_changes.delete_subject(topic.state, "b", permanent=False))
    done(topic, schema_changes.delete_subject(topic.state, "b", permanent=True))
    term = schema_changes.leader_record(topic.state, "http://here")
    compacted = MemoryTopic()
    compacted.append(topic.records[0], term)
    assert compacted.state.subjects(deleted=True) == ["a"]
    assert register(compacted, "c", '"long"').id == 3


def test_metadata_is_inherited_until_it_is_replaced(topic: MemoryTopic) -> None:
    register(topic, "s", '"int"', metadata={"properties": {"owner": "ann"}}, rule_set={"domainRules": []})
    assert register(topic, "s", '"int"').version == 1
    assert register(topic, "s", '"long"').metadata == {"properties": {"owner": "ann"}}
    third = register(topic, "s", "", metadata={"properties": {"owner": "bob"}})
    assert (third.version, third.text, third.metadata) == (3, '"long"', {"properties": {"owner": "bob"}})


def test_normalized_texts_are_the_same_schema(topic: MemoryTopic) -> None:
    register(topic, "s", '{"type":"record","name":"R","namespace":"n","fields":[]}')
    other = '{"fields":[],"name":"n.R","type":"record"}'
    assert register(topic, "s", other, normalize=True).version == 1
    found = schema_changes.find(*topic.view, "s", SubmittedSchema(other, normalize=True))
    assert found is not None
    done(topic, config_changes.set_level(topic.state, "t", {"normalize": True}))
    assert register(topic, "t", other).id == 1


def test_references_are_resolved_when_a_schema_is_registered(topic: MemoryTopic) -> None:
    register(topic, "inner", '{"type":"record","name":"Inner","fields":[]}')
    outer = '{"type":"record","name":"Outer","fields":[{"name":"i","type":"Inner"}]}'
    made = register(topic, "outer", outer, references=(SchemaReference("Inner", "inner", -1),))
    assert made.references == (SchemaReference("Inner", "inner", 1),)
    with refused(42201):
        register(topic, "other", outer, references=(SchemaReference("Inner", "inner", 7),))
    with refused(42206) as error:
        schema_changes.delete_subject(topic.state, "inner", permanent=False)
    assert "schemas 2" in str(error.value)
    done(topic, schema_changes.delete_subject(topic.state, "outer", permanent=False))
    done(topic, schema_changes.delete_version(topic.state, "inner", 1, permanent=False))
    with refused(42206):
        schema_changes.delete_version(topic.state, "inner", 1, permanent=True)
    with refused(42201):
        register(topic, "outer", outer, references=(SchemaReference("Inner", "inner", 1),))
    found = schema_changes.find(*topic.view, "outer", SubmittedSchema(outer, references=made.references), deleted=True)
    assert found is not None, "what was there before is still read"


def test_a_permanent_deletion_needs_a_soft_one_first(topic: MemoryTopic) -> None:
    register(topic, "s", '"int"')
    register(topic, "s", '"long"')
    with refused(40405):
        schema_changes.delete_subject(topic.state, "s", permanent=True)
    with refused(40407):
        schema_changes.delete_version(topic.state, "s", 1, permanent=True)
    with refused(40402):
        schema_changes.delete_version(topic.state, "s", 9, permanent=False)
    with refused(40401):
        schema_changes.delete_version(topic.state, "t", 1, permanent=False)
    done(topic, config_changes.set_level(topic.state, "s", {"compatibility": "NONE"}))
    assert done(topic, schema_changes.delete_version(topic.state, "s", 1, permanent=False)) == 1
    with refused(40406):
        schema_changes.delete_version(topic.state, "s", 1, permanent=False)
    assert topic.state.level("s") == "NONE"
    assert done(topic, schema_changes.delete_subject(topic.state, "s", permanent=False)) == [2]
    assert topic.state.level("s") == "BACKWARD", "it ends with the subject"
    with refused(40404):
        schema_changes.delete_subject(topic.state, "s", permanent=False)
    assert topic.state.with_id(1)
    assert done(topic, schema_changes.delete_subject(topic.state, "s", permanent=True)) == [1, 2]
    assert topic.state.with_id(1) == []


def test_a_soft_deleted_version_keeps_its_number(topic: MemoryTopic) -> None:
    register(topic, "s", '"int"')
    done(topic, schema_changes.delete_version(topic.state, "s", 1, permanent=False))
    register(topic, "s", '"long"')
    assert [stored.version for stored in topic.state.versions("s", deleted=True)] == [1, 2]


def test_a_schema_stored_in_another_formatting_is_recognized(topic: MemoryTopic) -> None:
    key = {"keytype": "SCHEMA", "subject": "s", "version": 1, "magic": 1}
    text = '{ "type" : "record", "name" : "R", "fields" : [ ] }'
    topic.put(key, {"subject": "s", "version": 1, "id": 1, "schema": text, "deleted": False})
    plain = '{"type":"record","name":"R","fields":[]}'
    assert register(topic, "s", plain).version == 1
    found = schema_changes.find(*topic.view, "s", SubmittedSchema(plain))
    assert found is not None
    assert found.text == text


def test_an_invalid_schema_that_is_already_stored_is_still_found(topic: MemoryTopic) -> None:
    """Producers of a registry that was taken over go on."""
    text = '{"type":"record","name":"R","fields":[{"name":"a","type":"int","default":"none"}]}'
    with refused(42201):
        register(topic, "s", text)
    key = {"keytype": "SCHEMA", "subject": "s", "version": 1, "magic": 1}
    topic.put(key, {"subject": "s", "version": 1, "id": 1, "schema": text, "deleted": False})
    assert register(topic, "s", text).version == 1
    assert schema_changes.find(*topic.view, "s", SubmittedSchema(text)) is not None
    with refused(42201):
        register(topic, "other", text)
    unreadable = '{"type":"record","name":"my-record","fields":[]}'
    topic.put({**key, "version": 2}, {"subject": "s", "version": 2, "id": 2, "schema": unreadable, "deleted": False})
    assert register(topic, "s", unreadable).id == 2


def test_versions_under_other_keys_are_deleted_for_good(topic: MemoryTopic) -> None:
    """Karapace and old registries write the same key with other bytes."""
    key = b'{"subject": "s", "version": 1, "magic": 0, "keytype": "SCHEMA"}'
    topic.append(SchemasRecord(key, b'{"subject":"s","version":1,"id":1,"schema":"\\"int\\"","deleted":false}'))
    done(topic, schema_changes.delete_version(topic.state, "s", 1, permanent=False))
    assert topic.records[-1].key == key
    decision = schema_changes.delete_subject(topic.state, "s", permanent=True)
    assert decision.records == [SchemasRecord(key, None)]


def test_fields_we_do_not_know_are_kept(topic: MemoryTopic) -> None:
    key = {"keytype": "SCHEMA", "subject": "s", "version": 1, "magic": 1}
    topic.put(key, {"subject": "s", "version": 1, "id": 1, "schema": '"int"', "deleted": False, "later": [1]})
    topic.put({"keytype": "CONFIG", "subject": "s", "magic": 0}, {"compatibilityLevel": "NONE", "alias": "t"})
    done(topic, config_changes.set_level(topic.state, "s", {"compatibility": "FULL"}))
    assert json.loads(topic.records[-1].value or b"")["alias"] == "t"
    decision = schema_changes.delete_version(topic.state, "s", 1, permanent=False)
    assert json.loads(decision.records[0].value or b"") == {
        "subject": "s",
        "version": 1,
        "id": 1,
        "schema": '"int"',
        "deleted": True,
        "later": [1],
    }


def test_a_new_context_is_recorded_before_its_first_schema(topic: MemoryTopic) -> None:
    register(topic, ":.lab:s", '"int"')
    assert [each.key for each in topic.records] == [
        SchemasKey(KeyType.CONTEXT, ".lab").encode(),
        SchemasKey(KeyType.SCHEMA, ":.lab:s", 1).encode(),
    ]
    register(topic, ":.lab:t", '"int"')
    assert len(topic.records) == 3


@pytest.mark.parametrize(
    ("attempt", "code"),
    [
        (lambda topic: register(topic, "a\nb", '"int"'), 42208),
        (lambda topic: register(topic, "s", ""), 42201),
        (lambda topic: register(topic, "s", "{"), 42201),
        (lambda topic: register(topic, "s", "{}", kind="XML"), 42201),
        (lambda topic: register(topic, "s", '"int"', version=5), 42201),
        (lambda topic: config_changes.set_level(topic.state, "s", {"compatibility": "SOME"}), 42203),
        (lambda topic: config_changes.set_level(topic.state, "s", {}), 42203),
        (lambda topic: config_changes.set_mode(topic.state, "s", "FORWARD", force=False), 42204),
        (lambda topic: config_changes.set_mode(topic.state, "s", "", force=False), 42204),
        (lambda topic: config_changes.delete_level(topic.state, "s"), 40401),
        (lambda topic: config_changes.delete_mode(topic.state, "s"), 40401),
    ],
)
def test_invalid_changes_get_their_error_codes_and_write_nothing(topic: MemoryTopic, attempt: Any, code: int) -> None:
    with refused(code):
        attempt(topic)
    assert topic.records == []


def test_a_subject_keeps_the_invalid_namespace_that_it_already_has(topic: MemoryTopic) -> None:
    def order(*fields: dict[str, Any]) -> str:
        return json.dumps({"type": "record", "name": "Order", "namespace": "my-shop", "fields": fields})

    done(topic, config_changes.set_level(topic.state, "a", {"validateNewSchemas": False}))
    register(topic, "a", order())
    done(topic, config_changes.delete_level(topic.state, "a"))
    assert register(topic, "a", order({"name": "n", "type": "int", "default": 0})).version == 2
    with pytest.raises(RegistryError, match="default"):
        register(topic, "a", order({"name": "m", "type": "int", "default": "none"}))
    state = {"type": "enum", "name": "State", "namespace": "your-shop", "symbols": ["A"]}
    with pytest.raises(RegistryError, match="namespace"):
        register(topic, "a", order({"name": "state", "type": state, "default": "A"}))


def test_validation_of_new_schemas_can_be_turned_off_for_a_subject(topic: MemoryTopic) -> None:
    text = json.dumps({"type": "enum", "name": "E", "namespace": "my-shop", "symbols": ["A"]})
    with pytest.raises(RegistryError, match="namespace"):
        register(topic, "a", text)
    done(topic, config_changes.set_level(topic.state, "a", {"validateNewSchemas": False}))
    assert register(topic, "a", text).version == 1
    done(topic, config_changes.delete_level(topic.state, "a"))
    assert register(topic, "a", text).version == 1, "producers of a stored schema keep working"
