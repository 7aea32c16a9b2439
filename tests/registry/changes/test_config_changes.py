"""Levels and modes: the records of a change, and what it refuses."""

from __future__ import annotations

import pytest

from moldau.core.protocol.stored.schemas import KeyType, SchemasKey
from moldau.registry.changes import config_changes, schema_changes
from tests.support.registry.memory_registry import MemoryTopic, done, refused, register


def test_only_import_mode_accepts_given_ids(topic: MemoryTopic) -> None:
    with refused(42205):
        register(topic, "s", '"int"', id=7)
    done(topic, config_changes.set_mode(topic.state, "s", "import", force=False))
    with refused(42205):
        register(topic, "s", '"int"')
    made = register(topic, "s", '"int"', id=7, version=3)
    assert (made.id, made.version) == (7, 3)
    assert register(topic, "s", '"string"', id=9, version=1).version == 1  # of whatever level
    with refused(42205):
        register(topic, "s", '"long"', id=7)
    with refused(42205):
        register(topic, "s", '"long"', id=10, version=3)
    assert register(topic, "s", '"int"', id=7, version=4).version == 4, "a schema that came back later"
    assert register(topic, "s", '"int"').version == 4
    assert register(topic, "other", '"bytes"').id == 10
    done(topic, config_changes.set_mode(topic.state, None, "READONLY_OVERRIDE", force=False))
    for attempt in (
        lambda: register(topic, "s", '"float"', id=11),
        lambda: schema_changes.delete_subject(topic.state, "s", permanent=False),
        lambda: config_changes.set_level(topic.state, "s", {"compatibility": "NONE"}),
    ):
        with refused(42205):
            attempt()
    with refused(42205):
        config_changes.set_mode(topic.state, None, "IMPORT", force=False)
    done(topic, config_changes.set_mode(topic.state, None, "IMPORT", force=True))
    assert topic.state.mode("new") == "IMPORT"


def test_a_setting_is_rewritten_under_its_existing_key(topic: MemoryTopic) -> None:
    old = b'{"keytype":"CONFIG","subject":null,"magic":0}'
    topic.put({"keytype": "CONFIG", "subject": None, "magic": 0}, {"compatibilityLevel": "FULL"})
    decision = config_changes.set_level(topic.state, None, {"compatibility": "NONE"})
    assert [each.key for each in decision.records] == [old]
    topic.put({"keytype": "CONFIG", "magic": 0}, {"compatibilityLevel": "FULL"})
    decision = config_changes.delete_level(topic.state, None)
    assert [each.key for each in decision.records] == [old, SchemasKey(KeyType.CONFIG).encode()]


def test_a_subject_inherits_the_settings_that_it_does_not_set(topic: MemoryTopic) -> None:
    done(topic, config_changes.set_level(topic.state, None, {"compatibility": "FULL", "normalize": True}))
    answer = done(topic, config_changes.set_level(topic.state, "s", {"normalize": False}))
    assert answer == {"normalize": False}
    assert topic.state.level("s") == "FULL"
    assert topic.state.effective_setting(KeyType.CONFIG, "s")["normalize"] is False


def test_null_takes_a_setting_away(topic: MemoryTopic) -> None:
    config = {"compatibility": "full", "compatibilityGroup": "major"}
    assert done(topic, config_changes.set_level(topic.state, "s", config)) == {**config, "compatibility": "FULL"}
    answer = done(topic, config_changes.set_level(topic.state, "s", {"compatibilityGroup": None}))
    assert answer == {"compatibility": "FULL"}
    done(topic, config_changes.set_mode(topic.state, "s", "READONLY", force=False))
    assert done(topic, config_changes.set_mode(topic.state, "s", None, force=False)) == {"mode": None}
    assert topic.state.mode("s") == "READWRITE"


def test_a_recursive_delete_removes_the_modes_of_a_contexts_subjects(topic: MemoryTopic) -> None:
    for scope in (":.lab:a", ":.lab:b", ":.other:a", "a"):
        done(topic, config_changes.set_mode(topic.state, scope, "READONLY", force=False))
    with refused(40401):
        config_changes.delete_mode(topic.state, ":.lab:")
    assert done(topic, config_changes.delete_mode(topic.state, ":.lab:", recursive=True)) == {"mode": None}
    assert [topic.state.mode(name) for name in (":.lab:a", ":.lab:b", ":.other:a", "a")] == [
        "READWRITE",
        "READWRITE",
        "READONLY",
        "READONLY",
    ]


def test_only_empty_contexts_can_be_deleted(topic: MemoryTopic) -> None:
    register(topic, ":.lab:s", '"int"')
    done(topic, config_changes.set_level(topic.state, ":.lab:", {"compatibility": "FULL"}))
    done(topic, schema_changes.delete_subject(topic.state, ":.lab:s", permanent=False))
    with refused(42211):
        config_changes.delete_context(topic.state, ".lab")
    done(topic, schema_changes.delete_subject(topic.state, ":.lab:s", permanent=True))
    done(topic, config_changes.delete_context(topic.state, ".lab"))
    assert topic.state.contexts() == ["."]
    assert topic.state.level(":.lab:s") == "BACKWARD"
    for name in (".", ".lab"):
        with refused(404):
            config_changes.delete_context(topic.state, name)


@pytest.mark.parametrize(
    ("config", "code"),
    [
        ({"compatability": "FULL"}, 422),
        ({"normalize": "yes"}, 422),
        ({"compatibilityPolicy": "LOOSE"}, 422),
        ({"defaultRuleSet": {"domainRules": [{"name": "a"}]}}, 42210),
    ],
)
def test_invalid_config_changes_get_their_error_codes(topic: MemoryTopic, config: dict[str, object], code: int) -> None:
    with refused(code):
        config_changes.set_level(topic.state, "s", config)
