"""Handlers that read `/config`, `/mode` and `/contexts`."""

from __future__ import annotations

from typing import Any

from moldau.core.protocol.stored import subjects
from moldau.core.protocol.stored.schemas import KeyType
from moldau.registry.changes import config_changes
from moldau.registry.errors import LEVEL_NOT_SET, MODE_NOT_SET, RegistryError
from moldau.registry.rest.request_context import RegistryRequest
from moldau.security.acl import AclOperation


def level(asked: RegistryRequest) -> Any:
    """Handle `GET /config`: return the config of a subject, a context or the whole registry."""
    scope = asked.scope
    _require_read(asked, scope)
    config = asked.state.setting(KeyType.CONFIG, scope)
    if asked.flag("defaultToGlobal"):
        config = asked.state.effective_setting(KeyType.CONFIG, scope)
    elif config is None and scope is not None:
        raise RegistryError(LEVEL_NOT_SET, f"Subject '{scope}' does not have subject-level compatibility configured")
    return {"compatibilityLevel": asked.state.level(scope), **config_changes.config_of(config or {})}


def mode(asked: RegistryRequest) -> Any:
    """Handle `GET /mode`: return the mode of a subject, a context or the whole registry."""
    scope = asked.scope
    _require_read(asked, scope)
    effective = asked.state.mode(scope)
    is_set = scope is None or asked.state.setting(KeyType.MODE, scope) is not None or effective == "READONLY_OVERRIDE"
    if not is_set and not asked.flag("defaultToGlobal"):
        raise RegistryError(MODE_NOT_SET, f"Subject '{scope}' does not have subject-level mode configured")
    return {"mode": effective}


def contexts(asked: RegistryRequest) -> Any:
    prefix = asked.text("contextPrefix") or ""
    return asked.page([name for name in _visible_contexts(asked) if name.startswith(prefix)])


def _visible_contexts(asked: RegistryRequest) -> list[str]:
    """Return the contexts that the caller may list.

    Administrators see all of them. Other callers see the default context and each context with a readable subject.
    """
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
    """Require the ALTER right on the subject `scope`.

    If `scope` is a context or the whole registry, require that right on the cluster instead.
    """
    if scope is None or not subjects.parse(scope).name:
        asked.caller.require_cluster(AclOperation.ALTER)
    else:
        asked.caller.require(AclOperation.ALTER, scope)
