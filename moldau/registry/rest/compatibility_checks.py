"""Handlers of `/compatibility`: test a schema against existing versions."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from moldau.registry import errors
from moldau.registry.changes import compatibility, schema_changes
from moldau.registry.errors import RegistryError
from moldau.registry.rest import versions
from moldau.registry.rest.request_context import RegistryRequest, submitted_schema
from moldau.registry.store.state import SchemaVersion
from moldau.security.acl import AclOperation


def against_all(asked: RegistryRequest) -> Any:
    """Handle a request to check a schema's compatibility with the versions of a subject."""
    return _checked(asked, asked.state.versions(asked.subject))


def against_one(asked: RegistryRequest) -> Any:
    """Handle a request to check a schema's compatibility with one version of a subject."""
    subject = asked.subject
    text = asked.request.path["version"]
    # Check the permission first, or a "not found" error would reveal which versions exist.
    asked.caller.require(AclOperation.READ, subject)
    if text.lower() in ("latest", "-1"):
        return _checked(asked, asked.state.versions(subject)[-1:])
    number = versions.parse_version(asked.state, subject, text)
    version = asked.state.version(subject, number)
    if version is None or version.is_deleted:
        raise errors.version_not_found(number)
    return _checked(asked, [version])


def _checked(asked: RegistryRequest, others: Sequence[SchemaVersion]) -> Any:
    """Check the submitted schema against the versions `others`, and return the response body."""
    subject = asked.subject
    submitted = submitted_schema(asked)
    verbose = asked.flag("verbose")
    asked.caller.require(AclOperation.READ, subject)
    asked.require_references(subject, submitted.references)
    try:
        wanted = schema_changes.canonical(*asked.view, subject, submitted)
        reasons = compatibility.incompatibilities(*asked.view, subject, wanted.schema, others, submitted.metadata)
        if reasons and not asked.may_read_references(others):
            reasons = [errors.HIDDEN_REASONS]
    except RegistryError as refusal:
        if not verbose or refusal.code != errors.INVALID_SCHEMA:
            raise
        reasons = [str(refusal)]
    return {"is_compatible": not reasons, **({"messages": reasons} if verbose else {})}
