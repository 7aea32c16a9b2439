"""Handlers that read `/config`, `/mode` and `/contexts`."""

from __future__ import annotations

from typing import Any

from moldau.registry import configuring, errors, subjects
from moldau.registry.records import Kind
from moldau.registry.rest.asking import Asked
from moldau.security.acl import Operation


def level(asked: Asked) -> Any:
    scope = asked.scope
    _require_reading(asked, scope)
    found = asked.state.setting(Kind.CONFIG, scope)
    if asked.flag("defaultToGlobal"):
        found = asked.state.effective_setting(Kind.CONFIG, scope)
    elif found is None and scope is not None:
        raise errors.level_not_set(scope)
    return {"compatibilityLevel": asked.state.level(scope), **configuring.config_of(found or {})}


def mode(asked: Asked) -> Any:
    scope = asked.scope
    _require_reading(asked, scope)
    found = asked.state.mode(scope)
    is_set = scope is None or asked.state.setting(Kind.MODE, scope) is not None or found == "READONLY_OVERRIDE"
    if not is_set and not asked.flag("defaultToGlobal"):
        raise errors.mode_not_set(scope or "")
    return {"mode": found}


def contexts(asked: Asked) -> Any:
    prefix = asked.text("contextPrefix") or ""
    return asked.page([name for name in _visible_contexts(asked) if name.startswith(prefix)])


def _visible_contexts(asked: Asked) -> list[str]:
    """All for an administrator; for others the default context and those with a subject that they may read."""
    try:
        asked.caller.require_cluster(Operation.ALTER)
    except errors.Refusal:
        readable = asked.caller.allowed(Operation.READ, asked.state.subjects(deleted=True))
        return sorted({subjects.DEFAULT, *map(subjects.context_of, readable)})
    return asked.state.contexts()


def _require_reading(asked: Asked, scope: str | None) -> None:
    if scope is not None and subjects.parse(scope).name:
        asked.caller.require(Operation.READ, scope)


def require_altering(asked: Asked, scope: str | None) -> None:
    if scope is None or not subjects.parse(scope).name:
        asked.caller.require_cluster(Operation.ALTER)
    else:
        asked.caller.require(Operation.ALTER, scope)
