"""Handlers that read `/config`, `/mode` and `/contexts`."""

from __future__ import annotations

from typing import Any

from moldau.registry import subjects
from moldau.registry.changes import config_changes
from moldau.registry.errors import LEVEL_NOT_SET, MODE_NOT_SET, RegistryError
from moldau.registry.rest.request_context import RegistryRequest
from moldau.registry.store.records import KeyType
from moldau.security.acl import AclOperation


def level(asked: RegistryRequest) -> Any:
    scope = asked.scope
    _require_read(asked, scope)
    found = asked.state.setting(KeyType.CONFIG, scope)
    if asked.flag("defaultToGlobal"):
        found = asked.state.effective_setting(KeyType.CONFIG, scope)
    elif found is None and scope is not None:
        raise RegistryError(LEVEL_NOT_SET, f"Subject '{scope}' does not have subject-level compatibility configured")
    return {"compatibilityLevel": asked.state.level(scope), **config_changes.config_of(found or {})}


def mode(asked: RegistryRequest) -> Any:
    scope = asked.scope
    _require_read(asked, scope)
    found = asked.state.mode(scope)
    is_set = scope is None or asked.state.setting(KeyType.MODE, scope) is not None or found == "READONLY_OVERRIDE"
    if not is_set and not asked.flag("defaultToGlobal"):
        raise RegistryError(MODE_NOT_SET, f"Subject '{scope}' does not have subject-level mode configured")
    return {"mode": found}


def contexts(asked: RegistryRequest) -> Any:
    prefix = asked.text("contextPrefix") or ""
    return asked.page([name for name in _visible_contexts(asked) if name.startswith(prefix)])


def _visible_contexts(asked: RegistryRequest) -> list[str]:
    """All for an administrator; for others the default context and those with a subject that they may read."""
    try:
        asked.caller.require_cluster(AclOperation.ALTER)
    except RegistryError:
        readable = asked.caller.allowed(AclOperation.READ, asked.state.subjects(deleted=True))
        return sorted({subjects.DEFAULT_CONTEXT, *map(subjects.context_of, readable)})
    return asked.state.contexts()


def _require_read(asked: RegistryRequest, scope: str | None) -> None:
    if scope is not None and subjects.parse(scope).name:
        asked.caller.require(AclOperation.READ, scope)


def require_alter(asked: RegistryRequest, scope: str | None) -> None:
    if scope is None or not subjects.parse(scope).name:
        asked.caller.require_cluster(AclOperation.ALTER)
    else:
        asked.caller.require(AclOperation.ALTER, scope)
