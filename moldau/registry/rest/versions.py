"""Handlers that read subjects and their versions."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from moldau.core.protocol.stored.subjects import ANY_CONTEXT, matches
from moldau.registry import errors
from moldau.registry.changes import data_contracts, schema_changes
from moldau.registry.rest.request_context import RegistryRequest, submitted_schema
from moldau.registry.rest.schema_json import raw_response, version_json
from moldau.registry.store.state import RegistryState, SchemaVersion
from moldau.security.acl import AclOperation


def subjects(asked: RegistryRequest) -> Any:
    """Handle `GET /subjects`: list the subjects that the caller may read."""
    only_deleted = asked.flag("deletedOnly")
    prefix = _prefix(asked, ANY_CONTEXT)
    names = asked.state.subjects(prefix, deleted=asked.flag("deleted") or only_deleted)
    if only_deleted:
        names = [name for name in names if asked.state.latest(name) is None]
    elif shared := _shared_subjects(asked, prefix):
        names = sorted({*names, *shared})
    return asked.page(_readable(asked, names))


def _shared_subjects(asked: RegistryRequest, prefix: str) -> dict[str, RegistryRequest]:
    """Return the subjects that other tenants share with the caller, each with a request for reading it.

    A shared subject is left out if the caller has its own subject with that name.
    """
    return {
        name: view
        for view in asked.shared_views()
        for name in view.state.subjects("")
        if matches(name, prefix) and not asked.state.versions(name, deleted=True)
    }


def _prefix(asked: RegistryRequest, default: str) -> str:
    """Return the `subjectPrefix` query parameter, qualified with the path's context if there is one."""
    prefix = asked.text("subjectPrefix")
    if "context" in asked.request.path:
        return asked.qualified(prefix or "")
    return default if prefix is None else prefix


def _readable(asked: RegistryRequest, names: Iterable[str]) -> list[str]:
    names = list(names)
    allowed = asked.caller.allowed(AclOperation.READ, names)
    return [name for name in names if name in allowed]


def schemas(asked: RegistryRequest) -> Any:
    """Handle `GET /schemas`: list the readable versions that match the query's filters."""
    deleted = asked.flag("deleted")
    only_latest = asked.flag("latestOnly")
    rule_type = asked.text("ruleType")
    prefix = _prefix(asked, "")
    aliases = asked.state.aliases() if asked.flag("aliases") else {}
    aliases = {name: visible for name, others in aliases.items() if (visible := _readable(asked, others))}
    aliased = [name for name, others in aliases.items() if any(matches(alias, prefix) for alias in others)]
    shared = _shared_subjects(asked, prefix)
    names = sorted({*asked.state.subjects(prefix, deleted=deleted), *aliased, *shared})
    selected: list[SchemaVersion] = []
    for name in _readable(asked, names):
        versions = shared.get(name, asked).state.versions(name, deleted=deleted)
        selected += versions[-1:] if only_latest else versions
    if rule_type:
        selected = [version for version in selected if data_contracts.has_rule(version.rule_set, rule_type)]
    return [
        version_json(version, shared.get(version.subject, asked))
        | ({"aliases": aliases[version.subject]} if version.subject in aliases else {})
        for version in asked.page(selected)
    ]


def parse_version(state: RegistryState, subject: str, text: str) -> int:
    """Parse a version, which is a number or the word "latest". A number is not checked for existence.

    Raise RegistryError for invalid text, or if there is no latest version.
    """
    if text.lower() in ("latest", "-1"):
        latest = state.latest(subject)
        if latest is None:
            raise errors.subject_not_found(subject)
        return latest.version
    if not text.isdecimal() or not text.isascii() or not 0 < int(text[:11]) <= schema_changes.INT32_MAX:
        raise errors.invalid_version(text)
    return int(text)


def requested_version(asked: RegistryRequest, *, deleted: bool = False) -> SchemaVersion:
    """Return the version that the path names, or raise RegistryError.

    `deleted` includes soft-deleted versions even if the query does not ask for them.
    """
    asked.caller.require(AclOperation.READ, asked.subject)
    deleted = deleted or asked.flag("deleted")
    subject = next((name for name in asked.subjects if asked.state.versions(name, deleted=deleted)), asked.subject)
    number = parse_version(asked.state, subject, asked.request.path["version"])
    version = asked.state.version(subject, number)
    if version is None or (version.is_deleted and not deleted):
        if not asked.state.versions(subject, deleted=deleted):
            raise errors.subject_not_found(subject)
        raise errors.version_not_found(number)
    return version


def version(asked: RegistryRequest) -> Any:
    """Handle `GET /subjects/SUBJECT/versions/VERSION`: return one version of a subject."""
    return version_json(requested_version(asked), asked)


def version_text(asked: RegistryRequest) -> Any:
    return raw_response(requested_version(asked), asked)


def _subject_versions(asked: RegistryRequest, *, deleted: bool) -> list[SchemaVersion]:
    """Return the versions of the subject in the path. It must exist, and the caller must be allowed to read it."""
    subject = asked.subject
    asked.caller.require(AclOperation.READ, subject)
    if versions := asked.state.versions(subject, deleted=deleted):
        return versions
    raise errors.subject_not_found(subject)


def version_numbers(asked: RegistryRequest) -> Any:
    only_deleted = asked.flag("deletedOnly")
    versions = _subject_versions(asked, deleted=asked.flag("deleted") or only_deleted)
    return asked.page([version.version for version in versions if version.is_deleted or not only_deleted])


def by_metadata(asked: RegistryRequest) -> Any:
    """Return the subject's latest version with the requested metadata properties."""
    pairs = asked.request.query_pairs
    names = [value for name, value in pairs if name == "key"]
    wanted = dict(zip(names, [value for name, value in pairs if name == "value"], strict=False))
    for version in reversed(_subject_versions(asked, deleted=asked.flag("deleted"))):
        if all(data_contracts.property_of(version.metadata, name) == value for name, value in wanted.items()):
            return version_json(version, asked)
    raise errors.schema_not_found()


def referenced_by(asked: RegistryRequest) -> Any:
    """List the ids of the readable schemas that refer to the version in the path."""
    version = requested_version(asked, deleted=True)
    return asked.page(asked.readable_ids(list(asked.state.referring(*version.place))))


def find(asked: RegistryRequest) -> Any:
    """Handle `POST /subjects/SUBJECT`: look up the version that has the submitted schema."""
    asked.caller.require(AclOperation.READ, asked.subject)
    deleted = asked.flag("deleted")
    wanted = submitted_schema(asked)
    subject_exists = False
    asked.require_references(asked.subject, wanted.references)
    for subject in asked.subjects:
        if asked.state.versions(subject, deleted=deleted):
            subject_exists = True
            version = schema_changes.find(*asked.view, subject, wanted, deleted=deleted)
            if version is not None:
                return version_json(version, asked)
    raise errors.schema_not_found() if subject_exists else errors.subject_not_found(asked.subject)
