"""The JSON form of schemas in responses."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from moldau.core.protocol.stored.subjects import qualify
from moldau.registry import errors
from moldau.registry.rest.media_types import content_type
from moldau.registry.rest.request_context import RegistryRequest
from moldau.registry.store.state import SchemaVersion
from moldau.serialization.registry_client import SchemaReference
from moldau.serialization.schemas.errors import SchemaError
from moldau.worker.rest import RestResponse


def raw_response(version: SchemaVersion, asked: RegistryRequest) -> RestResponse:
    """Return a response with only the schema's text, not wrapped in JSON."""
    return RestResponse(text_of(version, asked).encode(), content_type=content_type(asked.request))


def text_of(version: SchemaVersion, asked: RegistryRequest) -> str:
    """Return the schema's text in the form that the `format` query parameter asks for."""
    form = asked.request.query.get("format", "")
    if not form:
        return version.text
    # This format inlines the referenced schemas, so the caller must be allowed to read them.
    if form.lower() == "resolved":
        asked.require_references(version.subject, version.references)
    try:
        return asked.view.parser.of(version).formatted(form)
    except SchemaError as error:
        raise errors.invalid_schema(error) from None


def schema_fields(version: SchemaVersion, asked: RegistryRequest) -> dict[str, Any]:
    """Return the JSON fields that describe a version's schema in a response."""
    fields: dict[str, Any] = {}
    if version.kind != "AVRO":
        fields["schemaType"] = version.kind
    if version.references:
        fields["references"] = [reference.fields() for reference in _references(version, asked)]
    if version.metadata:
        fields["metadata"] = version.metadata
    if version.rule_set:
        fields["ruleSet"] = version.rule_set
    if asked.accepts_unknown_fields:
        fields |= {"guid": version.guid, "ts": version.stored_at_ms, "deleted": version.is_deleted}
    return {"schema": text_of(version, asked), **fields}


def _references(version: SchemaVersion, asked: RegistryRequest) -> Iterable[SchemaReference]:
    """Return a version's references, with context-qualified subjects if the query asks for that."""
    if (asked.text("referenceFormat") or "").lower() != "qualified":
        return version.references
    return [ref._replace(subject=qualify(ref.subject, version.subject)) for ref in version.references]


def version_json(version: SchemaVersion, asked: RegistryRequest) -> dict[str, Any]:
    place = {"subject": version.subject, "version": version.version, "id": version.id}
    return {**place, **schema_fields(version, asked)}
