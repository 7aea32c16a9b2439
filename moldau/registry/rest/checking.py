"""Handlers of `/compatibility`: test a schema against existing versions."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from moldau.registry import comparing, deciding, errors
from moldau.registry.errors import Refusal
from moldau.registry.rest import versions
from moldau.registry.rest.asking import Asked, schema_in
from moldau.registry.state import Version
from moldau.security.acl import Operation


def against_all(asked: Asked) -> Any:
    return _checked(asked, asked.state.versions(asked.subject))


def against_one(asked: Asked) -> Any:
    subject, text = asked.subject, asked.request.path["version"]
    asked.caller.require(Operation.READ, subject)  # first, or the error would tell which versions exist
    if text.lower() in ("latest", "-1"):
        return _checked(asked, asked.state.versions(subject)[-1:])
    number = versions.number_of(asked.state, subject, text)
    version = asked.state.version(subject, number)
    if version is None or version.is_deleted:
        raise errors.version_not_found(number)
    return _checked(asked, [version])


def _checked(asked: Asked, others: Sequence[Version]) -> Any:
    subject, given, verbose = asked.subject, schema_in(asked), asked.flag("verbose")
    asked.caller.require(Operation.READ, subject)
    asked.require_references(subject, given.references)
    try:
        wanted = deciding.canonical(*asked.view, subject, given)
        reasons = comparing.incompatibilities(*asked.view, subject, wanted.schema, others, given.metadata)
        if reasons and not asked.may_read_references(others):
            reasons = [errors.HIDDEN_REASONS]
    except Refusal as refusal:
        if not verbose or refusal.code != errors.INVALID_SCHEMA:
            raise
        reasons = [str(refusal)]
    return {"is_compatible": not reasons, **({"messages": reasons} if verbose else {})}
