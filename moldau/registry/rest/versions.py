"""Handlers that read subjects and their versions."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from moldau.registry import errors
from moldau.registry.changes import data_contracts, schema_changes
from moldau.registry.rest.request_context import RegistryRequest, submitted_schema
from moldau.registry.rest.schema_json import raw_response, version_json
from moldau.registry.store.state import RegistryState, SchemaVersion
from moldau.registry.subjects import ANY_CONTEXT, matches
from moldau.security.acl import AclOperation


def subjects(asked: RegistryRequest) -> Any:
    only_deleted = asked.flag("deletedOnly")
    prefix = _prefix(asked, ANY_CONTEXT)
    found = asked.state.subjects(prefix, deleted=asked.flag("deleted") or only_deleted)
    if only_deleted:
        found = [each for each in found if asked.state.latest(each) is None]
    elif shared := _shared_subjects(asked, prefix):
        found = sorted({*found, *shared})
    return asked.page(_readable(asked, found))


def _shared_subjects(asked: RegistryRequest, prefix: str) -> dict[str, RegistryRequest]:
    """The subjects of shared topics, each with its view. The caller's own subject of the same name hides one."""
    return {
        name: view
        for view in asked.shared_views()
        for name in view.state.subjects("")
        if matches(name, prefix) and not asked.state.versions(name, deleted=True)
    }


def _prefix(asked: RegistryRequest, default: str) -> str:
    """The `subjectPrefix` parameter; without a context it refers to the default one."""
    given = asked.text("subjectPrefix")
    if "context" in asked.request.path:
        return asked.qualified(given or "")
    return default if given is None else given


def _readable(asked: RegistryRequest, names: Iterable[str]) -> list[str]:
    names = list(names)
    allowed = asked.caller.allowed(AclOperation.READ, names)
    return [name for name in names if name in allowed]


def schemas(asked: RegistryRequest) -> Any:
    deleted, only_latest, rule_type = asked.flag("deleted"), asked.flag("latestOnly"), asked.text("ruleType")
    prefix = _prefix(asked, "")
    aliases = asked.state.aliases() if asked.flag("aliases") else {}
    aliases = {name: visible for name, others in aliases.items() if (visible := _readable(asked, others))}
    meant = [name for name, others in aliases.items() if any(matches(each, prefix) for each in others)]
    shared = _shared_subjects(asked, prefix)
    names = sorted({*asked.state.subjects(prefix, deleted=deleted), *meant, *shared})
    found: list[SchemaVersion] = []
    for name in _readable(asked, names):
        versions = shared.get(name, asked).state.versions(name, deleted=deleted)
        found += versions[-1:] if only_latest else versions
    if rule_type:
        found = [each for each in found if data_contracts.has_rule(each.rule_set, rule_type)]
    return [
        version_json(each, shared.get(each.subject, asked))
        | ({"aliases": aliases[each.subject]} if each.subject in aliases else {})
        for each in asked.page(found)
    ]


def parse_version(state: RegistryState, subject: str, text: str) -> int:
    """Parse `latest` or a version number, which need not exist. Raises RegistryError."""
    if text.lower() in ("latest", "-1"):
        latest = state.latest(subject)
        if latest is None:
            raise errors.subject_not_found(subject)
        return latest.version
    if not text.isdecimal() or not text.isascii() or not 0 < int(text[:11]) <= schema_changes.INT32_MAX:
        raise errors.invalid_version(text)
    return int(text)


def requested_version(asked: RegistryRequest, *, deleted: bool = False) -> SchemaVersion:
    """The version that the path names. `deleted` includes soft-deleted ones, whatever the query says."""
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
    given = asked.request.query_pairs
    names = [value for name, value in given if name == "key"]
    wanted = dict(zip(names, [value for name, value in given if name == "value"], strict=False))
    for version in reversed(_subject_versions(asked, deleted=asked.flag("deleted"))):
        if all(data_contracts.property_of(version.metadata, name) == value for name, value in wanted.items()):
            return version_json(version, asked)
    raise errors.schema_not_found()


def referenced_by(asked: RegistryRequest) -> Any:
    version = requested_version(asked, deleted=True)
    return asked.page(asked.readable_ids(list(asked.state.referring(*version.place))))


def find(asked: RegistryRequest) -> Any:
    asked.caller.require(AclOperation.READ, asked.subject)
    deleted = asked.flag("deleted")
    wanted, is_there = submitted_schema(asked), False
    asked.require_references(asked.subject, wanted.references)
    for subject in asked.subjects:
        if asked.state.versions(subject, deleted=deleted):
            is_there = True
            version = schema_changes.find(*asked.view, subject, wanted, deleted=deleted)
            if version is not None:
                return version_json(version, asked)
    raise errors.schema_not_found() if is_there else errors.subject_not_found(asked.subject)
