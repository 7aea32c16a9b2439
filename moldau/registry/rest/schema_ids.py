"""Handlers of `/schemas/ids` and `/schemas/guids`."""

from __future__ import annotations

from typing import Any

from moldau.core.protocol.stored.subjects import QualifiedSubject, context_of, parse
from moldau.registry import errors
from moldau.registry.changes import schema_changes
from moldau.registry.errors import RegistryError
from moldau.registry.rest.request_context import RegistryRequest
from moldau.registry.rest.schema_json import raw_response, schema_fields
from moldau.registry.store.state import SchemaVersion
from moldau.security.acl import AclOperation


def schema(asked: RegistryRequest) -> Any:
    """Handle `GET /schemas/ids/ID`: return the schema with this id."""
    version = _with_id(asked)[0]
    body = schema_fields(version, asked)
    if asked.accepts_unknown_fields:
        body |= {"subject": version.subject, "version": version.version}
    if asked.flag("fetchMaxId"):
        body["maxId"] = asked.state.largest_id(context_of(version.subject))
    if asked.warning:
        body["warning"] = asked.warning
    return body


def text(asked: RegistryRequest) -> Any:
    """Handle `GET /schemas/ids/ID/schema`: return only the schema's text."""
    return raw_response(_with_id(asked)[0], asked)


def subjects(asked: RegistryRequest) -> Any:
    """Handle `GET /schemas/ids/ID/subjects`: list the subjects that use the schema."""
    return asked.page(list(dict.fromkeys(version.subject for version in _matching_versions(asked))))


def versions(asked: RegistryRequest) -> Any:
    """Handle `GET /schemas/ids/ID/versions`: list the versions that use the schema."""
    return asked.page([{"subject": match.subject, "version": match.version} for match in _matching_versions(asked)])


def versions_in_path(asked: RegistryRequest) -> list[SchemaVersion]:
    """Return the readable versions with the id or GUID in the path. Raise RegistryError if there are none."""
    return _with_guid(asked) if "guid" in asked.request.path else _with_id(asked)


def _matching_versions(asked: RegistryRequest) -> list[SchemaVersion]:
    """Return the versions with the id in the path, filtered by the `subject` and `deleted` parameters."""
    wanted = _subject_parameter(asked).name
    listed = (version for version in _with_id(asked) if asked.flag("deleted") or not version.is_deleted)
    return [version for version in listed if wanted in ("", parse(version.subject).name)]


def _subject_parameter(asked: RegistryRequest) -> QualifiedSubject:
    """Parse the query parameter `subject`. It selects the context for looking up a schema id."""
    name = asked.text("subject")
    return parse(asked.state.resolve_alias(asked.qualified(name))) if name else QualifiedSubject(asked.context, "")


def _with_id(asked: RegistryRequest) -> list[SchemaVersion]:
    """Return the versions that have the requested schema id.

    If the query has a subject, versions of that subject are preferred. The result includes only versions that the
    caller may read. Raise RegistryError if there are none.
    """
    text = asked.request.path["id"]
    if not text.isdecimal() or not text.isascii() or int(text[:11]) > schema_changes.INT32_MAX:
        raise RegistryError(404, f"{text!r} is not the id of a schema")
    wanted = _subject_parameter(asked)
    matches = asked.state.with_id(int(text), wanted.context)
    if wanted.name:
        same = [match for match in matches if parse(match.subject).name == wanted.name]
        if not same:
            # Search the other contexts too. A client of the default context may have read a record whose schema is in
            # another context.
            others = (match for name in asked.state.contexts() for match in asked.state.with_id(int(text), name))
            same = [match for match in others if parse(match.subject).name == wanted.name]
        matches = same or matches
    return _readable(asked, matches, text)


def schema_by_guid(asked: RegistryRequest) -> Any:
    version = _with_guid(asked)[0]
    return {**schema_fields(version, asked), "guid": version.guid}


def ids_of_guid(asked: RegistryRequest) -> Any:
    """Handle `GET /schemas/guids/GUID/ids`: list the schema's id in each context."""
    places = dict.fromkeys((context_of(version.subject), version.id) for version in _with_guid(asked))
    return [{"context": context, "id": schema_id} for context, schema_id in places]


def parse_guid(text: str) -> bytes:
    """Return the bytes of a GUID, or empty bytes if `text` is not hexadecimal."""
    try:
        return bytes.fromhex(text.replace("-", ""))
    except ValueError:
        return b""


def _with_guid(asked: RegistryRequest) -> list[SchemaVersion]:
    """Return the readable versions with the GUID in the path. Raise RegistryError if there are none."""
    text = asked.request.path["guid"]
    return _readable(asked, asked.state.with_guid(parse_guid(text)), text)


def _readable(asked: RegistryRequest, matches: list[SchemaVersion], schema_id: str) -> list[SchemaVersion]:
    """Return the versions that the caller may read, or raise RegistryError if there are none.

    The error names no subject, because anybody can guess ids.
    """
    if not matches:
        raise errors.schema_not_found(schema_id)
    allowed = asked.caller.allowed(AclOperation.READ, {version.subject for version in matches})
    if not allowed:
        raise RegistryError(40301, f"You may not read schema {schema_id}: that needs READ on the topic of its subject")
    return [version for version in matches if version.subject in allowed]
