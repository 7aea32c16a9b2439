"""Handles requests that change the config or mode of a subject, a context or the whole registry.

A `scope` is a subject, a context such as `:.name:`, or None for the global setting. `RegistryState.effective_setting`
defines what a subject inherits. Each handler returns a `RegistryDecision`: the records to append and the response to
send.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from moldau.core.protocol.stored import subjects
from moldau.core.protocol.stored.schemas import KeyType, SchemasKey, SchemasRecord, encode
from moldau.core.protocol.stored.subjects import DEFAULT_CONTEXT, QualifiedSubject
from moldau.registry import errors
from moldau.registry.changes import data_contracts, schema_changes
from moldau.registry.changes.schema_changes import RegistryDecision, check_writable, set_records, unset_records
from moldau.registry.errors import RegistryError
from moldau.registry.store.state import DEFAULT_LEVEL, RegistryState

LEVELS = frozenset(
    {"NONE", "BACKWARD", "FORWARD", "FULL", "BACKWARD_TRANSITIVE", "FORWARD_TRANSITIVE", "FULL_TRANSITIVE"}
)
MODES = ("READWRITE", "READONLY", "READONLY_OVERRIDE", "IMPORT")
_MODE_NAMES = f"{', '.join(MODES[:-1])} and {MODES[-1]}"
_TYPES = {str: "a string", bool: "true or false", dict: "an object"}
POLICIES = frozenset({"STRICT", "LENIENT"})

# The types of all config fields except the compatibility level.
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
    """Return the records that update a scope's config, with the resulting config as the response.

    `wanted` is the request body. Omitted settings stay unchanged, and null removes a setting.
    """
    if scope is not None and not (subjects.is_valid(scope) or _is_context(scope)):
        raise errors.invalid_subject(scope)
    changes = {name: value for name, value in wanted.items() if name != "compatibility"}
    if "compatibility" in wanted and changes.get("compatibilityLevel") is None:
        changes["compatibilityLevel"] = wanted["compatibility"]
    if not changes:
        raise errors.invalid_level(None)
    for name, value in changes.items():
        _check_setting(name, value)
    check_writable(state, scope)
    known = state.setting(KeyType.CONFIG, scope) or {}
    fields = {name: value for name, value in {**known, **changes}.items() if value is not None}
    response = config_of(fields)
    if "compatibilityLevel" in response:
        fields["compatibilityLevel"] = response["compatibilityLevel"] = str(response["compatibilityLevel"]).upper()
        response = {"compatibility": response.pop("compatibilityLevel"), **response}
    return RegistryDecision(set_records(state, KeyType.CONFIG, scope, fields), response)


def _check_setting(name: str, value: Any) -> None:
    """Raise RegistryError if a config setting is unknown or has an invalid value."""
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
    """Return the records that delete a scope's config, with the deleted config as the response."""
    check_writable(state, scope)
    stored = state.setting(KeyType.CONFIG, scope)
    if stored is None and scope is not None:
        raise errors.subject_not_found(scope)
    deleted = {"compatibilityLevel": DEFAULT_LEVEL, **config_of(stored or {})}
    return RegistryDecision(unset_records(state, KeyType.CONFIG, scope), deleted)


def config_of(fields: dict[str, Any]) -> dict[str, Any]:
    """Convert a stored config to the form that responses use."""
    return {name: value for name, value in fields.items() if name != "subject"}


def set_mode(state: RegistryState, scope: str | None, mode: Any, *, force: bool) -> RegistryDecision:
    """Decide how to set a scope's mode, and return the records and the response.

    If `mode` is None, the mode is removed.

    Unless `force` is set, switching to IMPORT requires that all versions in the scope are deleted. The switch then
    removes the soft-deleted versions permanently.
    """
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
    """Return the records that delete a scope's mode, with the deleted mode as the response.

    `recursive` also deletes the modes of a context's subjects.
    """
    stored = state.setting(KeyType.MODE, scope)
    records = unset_records(state, KeyType.MODE, scope)
    if recursive and (scope is None or _is_context(scope)):
        context = DEFAULT_CONTEXT if scope is None else subjects.context_of(scope)
        for name in state.subjects_with_setting(KeyType.MODE, context):
            records += unset_records(state, KeyType.MODE, name)
    elif stored is None and scope is not None:
        raise errors.subject_not_found(scope)
    unset = "READWRITE" if scope is None else None
    return RegistryDecision(records, {"mode": (stored or {}).get("mode", unset)})


def delete_context(state: RegistryState, context: str) -> RegistryDecision:
    """Return the records that delete an empty context, together with its config and mode."""
    if context == DEFAULT_CONTEXT or context not in state.contexts():
        raise RegistryError(404, f"There is no context '{context}' that could be deleted")
    if any(subjects.context_of(name) == context for name in state.subjects(deleted=True)):
        why = f"Context '{context}' has subjects; delete them first, with permanent=true"
        raise RegistryError(errors.CONTEXT_NOT_EMPTY, why)
    settings = schema_changes.setting_tombstones(state, str(QualifiedSubject(context, "")))
    return RegistryDecision([SchemasRecord(SchemasKey(KeyType.CONTEXT, context).encode(), None), *settings], None)


def _is_context(scope: str) -> bool:
    return scope.startswith(":.") and scope.endswith(":") and scope.isprintable()
