"""Which versions a new schema is compared with, and how the reasons are told."""

from __future__ import annotations

from moldau.registry.changes import config_changes
from tests.support.registry.memory_registry import MemoryTopic, done, record, refused, register


def test_the_level_decides_which_versions_count(topic: MemoryTopic) -> None:
    register(topic, "s", record("x"))
    with refused(40901) as error:
        register(topic, "s", record("x", "y"))
    assert "and the new schema has no default for it" in str(error.value)
    done(topic, config_changes.set_level(topic.state, "s", {"compatibility": "forward"}))
    register(topic, "s", record("x", "y"))
    with refused(40901) as error:
        register(topic, "s", record("z"))
    assert "and the old schema has no default for it" in str(error.value)
    assert "{oldSchemaVersion: 2}" in str(error.value)
    done(topic, config_changes.set_level(topic.state, None, {"compatibility": "FULL"}))
    done(topic, config_changes.delete_level(topic.state, "s"))
    with refused(40901):
        register(topic, "s", record("x", "y", "z"))
    done(topic, config_changes.set_level(topic.state, "s", {"compatibility": "NONE"}))
    register(topic, "s", '"string"')
    done(topic, config_changes.set_level(topic.state, "s", {"compatibility": "BACKWARD"}))
    register(topic, "s", '["string","int"]')
    done(topic, config_changes.set_level(topic.state, "s", {"compatibility": "BACKWARD_TRANSITIVE"}))
    with refused(40901) as error:
        register(topic, "s", '["string","long"]')
    assert "{oldSchemaVersion: 2}" in str(error.value)


def test_compatibility_is_checked_only_within_a_group(topic: MemoryTopic) -> None:
    done(topic, config_changes.set_level(topic.state, "s", {"compatibilityGroup": "major"}))
    register(topic, "s", '"int"', metadata={"properties": {"major": "1"}})
    with refused(40901):
        register(topic, "s", '"string"', metadata={"properties": {"major": "1"}})
    assert register(topic, "s", '"string"', metadata={"properties": {"major": "2"}}).version == 2


def test_the_reasons_have_the_form_that_scripts_look_for(topic: MemoryTopic) -> None:
    register(topic, "s", record("x"))
    with refused(40901) as error:
        register(topic, "s", record("x", "y"))
    text = str(error.value)
    assert text.startswith('Schema being registered is incompatible with an earlier schema for subject "s", details: [')
    assert "{errorType:'READER_FIELD_MISSING_DEFAULT_VALUE', description:'" in text
    assert f"{{oldSchemaVersion: 1}}, {{oldSchema: '{record('x')}'}}" in text
    assert text.endswith("{validateFields: 'false', compatibility: 'BACKWARD'}]")


def test_another_type_of_schema_is_incompatible(topic: MemoryTopic) -> None:
    register(topic, "s", '"int"')
    with refused(40901) as error:
        register(topic, "s", '{"type":"integer"}', kind="JSON")
    assert "the schema type changed from AVRO to JSON" in str(error.value)
    done(topic, config_changes.set_level(topic.state, "s", {"compatibility": "NONE"}))
    assert register(topic, "s", '{"type":"integer"}', kind="JSON").version == 2


def test_optional_properties_may_come_and_go_by_policy(topic: MemoryTopic) -> None:
    register(topic, "s", '{"type":"object","properties":{"a":{}}}', kind="JSON")
    more = '{"type":"object","properties":{"a":{},"b":{"type":"string"}}}'
    with refused(40901):
        register(topic, "s", more, kind="JSON")
    done(topic, config_changes.set_level(topic.state, "s", {"compatibilityPolicy": "LENIENT"}))
    assert register(topic, "s", more, kind="JSON").version == 2


def test_reserved_field_names_cannot_be_used_or_dropped(topic: MemoryTopic) -> None:
    reserved = {"properties": {"confluent:reserved": "y, z"}}
    done(topic, config_changes.set_level(topic.state, "s", {"validateFields": True}))
    with refused(40901) as error:
        register(topic, "s", record("y"), metadata=reserved)
    assert "FIELD_CONFLICTS_WITH_RESERVED_FIELD" in str(error.value)
    register(topic, "s", record("x"), metadata=reserved)
    with refused(40901) as error:
        register(topic, "s", record("x"), metadata={"properties": {}})
    assert "RESERVED_FIELD_REMOVED" in str(error.value)
