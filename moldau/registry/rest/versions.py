"""Handlers that read subjects and their versions."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from moldau.registry import contracts, deciding, errors
from moldau.registry.rest.asking import Asked, schema_in
from moldau.registry.rest.showing import shown
from moldau.registry.state import State, Version
from moldau.registry.subjects import ANY_CONTEXT, matches
from moldau.security.acl import Operation


def subjects(asked: Asked) -> Any:
    only_deleted = asked.flag("deletedOnly")
    found = asked.state.subjects(_prefix(asked, ANY_CONTEXT), deleted=asked.flag("deleted") or only_deleted)
    if only_deleted:
        found = [each for each in found if asked.state.latest(each) is None]
    return asked.page(_readable(asked, found))


def _prefix(asked: Asked, default: str) -> str:
    """The `subjectPrefix` parameter; without a context it refers to the default one."""
    given = asked.text("subjectPrefix")
    if "context" in asked.request.path:
        return asked.qualified(given or "")
    return default if given is None else given


def _readable(asked: Asked, names: Iterable[str]) -> list[str]:
    names = list(names)
    allowed = asked.caller.allowed(Operation.READ, names)
    return [name for name in names if name in allowed]


def schemas(asked: Asked) -> Any:
    deleted, only_latest, rule_type = asked.flag("deleted"), asked.flag("latestOnly"), asked.text("ruleType")
    prefix = _prefix(asked, "")
    aliases = asked.state.aliases() if asked.flag("aliases") else {}
    aliases = {name: visible for name, others in aliases.items() if (visible := _readable(asked, others))}
    meant = [name for name, others in aliases.items() if any(matches(each, prefix) for each in others)]
    names = sorted({*asked.state.subjects(prefix, deleted=deleted), *meant})
    found: list[Version] = []
    for name in _readable(asked, names):
        versions = asked.state.versions(name, deleted=deleted)
        found += versions[-1:] if only_latest else versions
    if rule_type:
        found = [each for each in found if contracts.has_rule(each.rule_set, rule_type)]
    return [
        {**shown(each, asked), **({"aliases": aliases[each.subject]} if each.subject in aliases else {})}
        for each in asked.page(found)
    ]


def number_of(state: State, subject: str, text: str) -> int:
    """Parse `latest` or a version number, which need not exist. Raises Refusal."""
    if text.lower() in ("latest", "-1"):
        latest = state.latest(subject)
        if latest is None:
            raise errors.subject_not_found(subject)
        return latest.version
    if not text.isdecimal() or not text.isascii() or not 0 < int(text[:11]) <= deciding.LARGEST:
        raise errors.invalid_version(text)
    return int(text)


def one(asked: Asked, *, deleted: bool = False) -> Version:
    """The version that the path names. `deleted` includes soft-deleted ones, whatever the query says."""
    asked.caller.require(Operation.READ, asked.subject)
    deleted = deleted or asked.flag("deleted")
    subject = next((name for name in asked.subjects if asked.state.versions(name, deleted=deleted)), asked.subject)
    number = number_of(asked.state, subject, asked.request.path["version"])
    version = asked.state.version(subject, number)
    if version is None or (version.is_deleted and not deleted):
        if not asked.state.versions(subject, deleted=deleted):
            raise errors.subject_not_found(subject)
        raise errors.version_not_found(number)
    return version


def version(asked: Asked) -> Any:
    return shown(one(asked), asked)


def numbers(asked: Asked) -> Any:
    subject = asked.subject
    asked.caller.require(Operation.READ, subject)
    only_deleted = asked.flag("deletedOnly")
    found = asked.state.versions(subject, deleted=asked.flag("deleted") or only_deleted)
    if not found:
        raise errors.subject_not_found(subject)
    return asked.page([each.version for each in found if each.is_deleted or not only_deleted])


def by_metadata(asked: Asked) -> Any:
    subject = asked.subject
    asked.caller.require(Operation.READ, subject)
    given = asked.request.query_pairs
    names = [value for name, value in given if name == "key"]
    wanted = dict(zip(names, [value for name, value in given if name == "value"], strict=False))
    found = asked.state.versions(subject, deleted=asked.flag("deleted"))
    if not found:
        raise errors.subject_not_found(subject)
    for version in reversed(found):
        if all(contracts.property_of(version.metadata, name) == value for name, value in wanted.items()):
            return shown(version, asked)
    raise errors.schema_not_found()


def referenced_by(asked: Asked) -> Any:
    version = one(asked, deleted=True)
    return asked.page(asked.readable_ids(list(asked.state.referring(*version.place))))


def find(asked: Asked) -> Any:
    asked.caller.require(Operation.READ, asked.subject)
    deleted = asked.flag("deleted")
    wanted, is_there = schema_in(asked), False
    asked.require_references(asked.subject, wanted.references)
    for subject in asked.subjects:
        if asked.state.versions(subject, deleted=deleted):
            is_there = True
            version = deciding.find(*asked.view, subject, wanted, deleted=deleted)
            if version is not None:
                return shown(version, asked)
    raise errors.schema_not_found() if is_there else errors.subject_not_found(asked.subject)
