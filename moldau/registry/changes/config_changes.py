"""`PUT /config` and `PUT /config/SUBJECT` set the compatibility level and the following settings.

A subject inherits each setting from its context, and then from the global configuration. `null` removes a setting.

- `normalize` treats schemas as equal if they differ only in form, such as the order of Protobuf fields.
- `compatibilityGroup` names a metadata property. Only versions with the same value of it are compared.
- `compatibilityPolicy` with the value `LENIENT` allows adding and removing optional JSON Schema properties.
- `validateNewSchemas` rejects new Avro schemas with invalid namespaces or defaults. It is `true` by default. The
  namespaces of the subject's latest version are always accepted.
- `validateFields` rejects fields that the metadata property `confluent:reserved` names. The names must stay reserved.
- `defaultMetadata`, `overrideMetadata`, `defaultRuleSet` and `overrideRuleSet` are merged into the metadata and the
  rule set of each new version.
- `alias` makes the subject an alias of another subject. It is not inherited.

The modes are `READWRITE`, `READONLY`, `READONLY_OVERRIDE` and `IMPORT`. `READONLY_OVERRIDE` overrides the modes of
subjects. `IMPORT` lets you register schemas with the ids and versions that they have in another registry.

Implementation:
Decides requests that change the compatibility level or mode of a subject, a context or the whole registry.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from moldau.registry import errors, subjects
from moldau.registry.changes import data_contracts, schema_changes
from moldau.registry.changes.schema_changes import RegistryDecision, check_writable, set_records, unset_records
from moldau.registry.errors import RegistryError
from moldau.registry.store.records import KeyType, SchemasKey, SchemasRecord, encode
from moldau.registry.store.state import DEFAULT_LEVEL, RegistryState
from moldau.registry.subjects import DEFAULT_CONTEXT, QualifiedSubject

LEVELS = frozenset(
    {"NONE", "BACKWARD", "FORWARD", "FULL", "BACKWARD_TRANSITIVE", "FORWARD_TRANSITIVE", "FULL_TRANSITIVE"}
)
MODES = ("READWRITE", "READONLY", "READONLY_OVERRIDE", "IMPORT")
_MODE_NAMES = f"{', '.join(MODES[:-1])} and {MODES[-1]}"
_TYPES = {str: "a string", bool: "true or false", dict: "an object"}
POLICIES = frozenset({"STRICT", "LENIENT"})

# The config fields other than the level, and their types.
CONFIG_FIELDS: Mapping[str, type] = {
    "alias": str,
    "normalize": bool,
    "validateFields": bool,
    "validateNewSchemas": bool,
    "compatibilityGroup": str,
    "compatibilityPolicy": str,
    "defaultMetadata": dict,
    "overrideMetadata": dict,
    "defaultRuleSet": dict,
    "overrideRuleSet": dict,
}


def set_level(state: RegistryState, scope: str | None, wanted: dict[str, Any]) -> RegistryDecision:
    """`wanted` is the request body: omitted fields stay, null removes one. Responds with the resulting config."""
    if scope is not None and not (subjects.is_valid(scope) or _is_context(scope)):
        raise errors.invalid_subject(scope)
    asked = {name: value for name, value in wanted.items() if name != "compatibility"}
    if "compatibility" in wanted and asked.get("compatibilityLevel") is None:
        asked["compatibilityLevel"] = wanted["compatibility"]
    if not asked:
        raise errors.invalid_level(None)
    for name, value in asked.items():
        _check_setting(name, value)
    check_writable(state, scope)
    known = state.setting(KeyType.CONFIG, scope) or {}
    fields = {name: value for name, value in {**known, **asked}.items() if value is not None}
    answer = config_of(fields)
    if "compatibilityLevel" in answer:
        fields["compatibilityLevel"] = answer["compatibilityLevel"] = str(answer["compatibilityLevel"]).upper()
        answer = {"compatibility": answer.pop("compatibilityLevel"), **answer}
    return RegistryDecision(set_records(state, KeyType.CONFIG, scope, fields), answer)


def _check_setting(name: str, value: Any) -> None:
    if name == "compatibilityLevel":
        if value is not None and (not isinstance(value, str) or value.upper() not in LEVELS):
            raise errors.invalid_level(value)
    elif name not in CONFIG_FIELDS:
        raise RegistryError(422, f"Unrecognized field: {name}")
    elif value is not None and not isinstance(value, CONFIG_FIELDS[name]):
        raise RegistryError(422, f"`{name}` must be {_TYPES[CONFIG_FIELDS[name]]}")
    elif name == "compatibilityPolicy" and value is not None and value not in POLICIES:
        raise RegistryError(422, f"Invalid compatibilityPolicy {value!r}. Valid values are STRICT and LENIENT")
    elif name.endswith("RuleSet"):
        data_contracts.check_rules(value)


def delete_level(state: RegistryState, scope: str | None) -> RegistryDecision:
    """Responds with the deleted config."""
    check_writable(state, scope)
    found = state.setting(KeyType.CONFIG, scope)
    if found is None and scope is not None:
        raise errors.subject_not_found(scope)
    deleted = {"compatibilityLevel": DEFAULT_LEVEL, **config_of(found or {})}
    return RegistryDecision(unset_records(state, KeyType.CONFIG, scope), deleted)


def config_of(fields: dict[str, Any]) -> dict[str, Any]:
    """A stored config in the form of a response."""
    return {name: value for name, value in fields.items() if name != "subject"}


def set_mode(state: RegistryState, scope: str | None, mode: Any, *, force: bool) -> RegistryDecision:
    """None removes the mode. IMPORT requires a scope without schemas, unless `force` is set."""
    if scope is not None and not (subjects.is_valid(scope) or _is_context(scope)):
        raise errors.invalid_subject(scope)
    if mode is None:
        return RegistryDecision(unset_records(state, KeyType.MODE, scope), {"mode": None})
    if not isinstance(mode, str) or mode.upper() not in MODES:
        raise RegistryError(errors.INVALID_MODE, f"Invalid mode {mode!r}. Valid values are {_MODE_NAMES}")
    mode = mode.upper()
    records = []
    if mode == "IMPORT" and state.mode(scope) != "IMPORT" and not force:
        if state.has_subjects(scope):
            raise errors.not_permitted("Cannot import since found existing subjects")
        value = encode({} if scope is None else {"subject": scope})
        records.append(SchemasRecord(SchemasKey(KeyType.CLEAR_SUBJECT, scope).encode(), value))
    fields = {**(state.setting(KeyType.MODE, scope) or {}), "mode": mode}
    return RegistryDecision([*records, *set_records(state, KeyType.MODE, scope, fields)], {"mode": mode})


def delete_mode(state: RegistryState, scope: str | None, *, recursive: bool = False) -> RegistryDecision:
    """Responds with the deleted mode. `recursive` also deletes the modes of a context's subjects."""
    found = state.setting(KeyType.MODE, scope)
    records = unset_records(state, KeyType.MODE, scope)
    if recursive and (scope is None or _is_context(scope)):
        context = DEFAULT_CONTEXT if scope is None else subjects.context_of(scope)
        for name in state.subjects_with_setting(KeyType.MODE, context):
            records += unset_records(state, KeyType.MODE, name)
    elif found is None and scope is not None:
        raise errors.subject_not_found(scope)
    unset = "READWRITE" if scope is None else None
    return RegistryDecision(records, {"mode": (found or {}).get("mode", unset)})


def delete_context(state: RegistryState, context: str) -> RegistryDecision:
    """Delete an empty context with its level and mode."""
    if context == DEFAULT_CONTEXT or context not in state.contexts():
        raise RegistryError(404, f"There is no context '{context}' that could be deleted")
    if any(subjects.context_of(name) == context for name in state.subjects(deleted=True)):
        why = f"Context '{context}' has subjects; delete them first, with permanent=true"
        raise RegistryError(errors.CONTEXT_NOT_EMPTY, why)
    settings = schema_changes.setting_tombstones(state, str(QualifiedSubject(context, "")))
    return RegistryDecision([SchemasRecord(SchemasKey(KeyType.CONTEXT, context).encode(), None), *settings], None)


def _is_context(scope: str) -> bool:
    return scope.startswith(":.") and scope.endswith(":") and scope.isprintable()
