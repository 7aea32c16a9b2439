"""A tenant gets the schemas of its mirrored topics, and keeps those that its records use."""

from moldau.core.protocol.mirrors import MirrorConfig
from moldau.registry.store.records import KeyType, SchemasKey, encode
from moldau.registry.store.state import RegistryState
from moldau.registry.tenants.schema_selection import SchemaSelection, versions_of

MIRRORS = [MirrorConfig(tenant="red", topics="red.*", excluded_topics="red-secret")]
SELECTED = {("currency", 1), ("money", 1), ("red-value", 1)}


def source() -> RegistryState:
    state = RegistryState()
    rows = [
        ("currency", 1, []),
        ("money", 1, ["currency"]),
        ("money", 2, []),
        ("red-value", 1, ["money"]),
        ("red-secret-value", 1, []),
        ("blue-value", 1, []),
    ]
    for schema_id, (subject, version, targets) in enumerate(rows, 1):
        references = [{"name": target, "subject": target, "version": 1} for target in targets]
        fields = {"id": schema_id, "schema": str(schema_id), "references": references}
        state.replay(SchemasKey(KeyType.SCHEMA, subject, version).encode(), encode(fields))
    for scope in (None, "red-value", "blue-value", ":.blue:"):
        state.replay(SchemasKey(KeyType.CONFIG, scope).encode(), encode({"compatibilityLevel": "FULL"}))
    return state


def test_only_referenced_versions_and_own_settings_come_with_a_subject() -> None:
    wanted = SchemaSelection(MIRRORS).apply(source(), RegistryState())
    assert versions_of(wanted).keys() == SELECTED
    assert {key.name for key in wanted.contents() if key.kind is KeyType.CONFIG} == {None, "red-value"}


def test_an_id_in_a_record_keeps_a_schema_but_does_not_add_it() -> None:
    selection = SchemaSelection(MIRRORS, used_ids={6})
    assert versions_of(selection.apply(source(), RegistryState())).keys() == SELECTED
    assert versions_of(selection.apply(source(), source())).keys() == SELECTED | {("blue-value", 1)}


def test_nothing_is_removed_before_the_records_are_checked() -> None:
    assert versions_of(SchemaSelection(MIRRORS).apply(source(), source(), may_remove=False)) == versions_of(source())


def test_selected_schemas_stay_while_a_new_copy_is_empty() -> None:
    wanted = SchemaSelection(MIRRORS).apply(RegistryState(), source())
    assert versions_of(wanted).keys() == SELECTED
    assert wanted.level("red-value") == "FULL"
