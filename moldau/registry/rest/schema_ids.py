"""Handlers of `/schemas/ids` and `/schemas/guids`."""

from __future__ import annotations

from typing import Any

from moldau.registry import errors
from moldau.registry.changes import schema_changes
from moldau.registry.errors import RegistryError
from moldau.registry.rest.request_context import RegistryRequest
from moldau.registry.rest.schema_json import raw_response, schema_fields
from moldau.registry.store.state import SchemaVersion
from moldau.registry.subjects import QualifiedSubject, context_of, parse
from moldau.security.acl import AclOperation


def schema(asked: RegistryRequest) -> Any:
    version = _with_id(asked)[0]
    found = schema_fields(version, asked)
    if asked.accepts_unknown_fields:
        found |= {"subject": version.subject, "version": version.version}
    if asked.flag("fetchMaxId"):
        found["maxId"] = asked.state.largest_id(context_of(version.subject))
    if asked.warning:
        found["warning"] = asked.warning
    return found


def text(asked: RegistryRequest) -> Any:
    return raw_response(_with_id(asked)[0], asked)


def subjects(asked: RegistryRequest) -> Any:
    return asked.page(list(dict.fromkeys(each.subject for each in _matching_versions(asked))))


def versions(asked: RegistryRequest) -> Any:
    return asked.page([{"subject": each.subject, "version": each.version} for each in _matching_versions(asked)])


def versions_in_path(asked: RegistryRequest) -> list[SchemaVersion]:
    """The readable versions with the id or GUID in the path. Raises RegistryError."""
    return _with_guid(asked) if "guid" in asked.request.path else _with_id(asked)


def _matching_versions(asked: RegistryRequest) -> list[SchemaVersion]:
    wanted = _subject_parameter(asked).name
    return [
        each
        for each in _with_id(asked)
        if (asked.flag("deleted") or not each.is_deleted) and wanted in ("", parse(each.subject).name)
    ]


def _subject_parameter(asked: RegistryRequest) -> QualifiedSubject:
    """The `subject` parameter, whose context determines what an id means."""
    given = asked.text("subject")
    return parse(asked.state.resolve_alias(asked.qualified(given))) if given else QualifiedSubject(asked.context, "")


def _with_id(asked: RegistryRequest) -> list[SchemaVersion]:
    """The versions with an id that the caller may read. Raises RegistryError."""
    text = asked.request.path["id"]
    if not text.isdecimal() or not text.isascii() or int(text[:11]) > schema_changes.INT32_MAX:
        raise RegistryError(404, f"{text!r} is not the id of a schema")
    wanted = _subject_parameter(asked)
    found = asked.state.with_id(int(text), wanted.context)
    if wanted.name:
        same = [each for each in found if parse(each.subject).name == wanted.name]
        if not same:
            # A client of the default context may have read a record of another one.
            others = (each for name in asked.state.contexts() for each in asked.state.with_id(int(text), name))
            same = [each for each in others if parse(each.subject).name == wanted.name]
        found = same or found
    return _readable(asked, found, text)


def schema_by_guid(asked: RegistryRequest) -> Any:
    version = _with_guid(asked)[0]
    return {**schema_fields(version, asked), "guid": version.guid}


def ids_of_guid(asked: RegistryRequest) -> Any:
    places = dict.fromkeys((context_of(each.subject), each.id) for each in _with_guid(asked))
    return [{"context": context, "id": schema_id} for context, schema_id in places]


def parse_guid(text: str) -> bytes:
    """Empty if it is not one."""
    try:
        return bytes.fromhex(text.replace("-", ""))
    except ValueError:
        return b""


def _with_guid(asked: RegistryRequest) -> list[SchemaVersion]:
    text = asked.request.path["guid"]
    return _readable(asked, asked.state.with_guid(parse_guid(text)), text)


def _readable(asked: RegistryRequest, matches: list[SchemaVersion], schema_id: str) -> list[SchemaVersion]:
    """Raises RegistryError if the caller may read none. It names no subject, because anybody can guess ids."""
    if not matches:
        raise errors.schema_not_found(schema_id)
    allowed = asked.caller.allowed(AclOperation.READ, {version.subject for version in matches})
    if not allowed:
        raise RegistryError(40301, f"You may not read schema {schema_id}: that needs READ on the topic of its subject")
    return [version for version in matches if version.subject in allowed]
