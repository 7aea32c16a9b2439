"""Serializes JSON from a form with a registry schema, in Confluent's wire format."""

from __future__ import annotations

import msgspec

from moldau.console.errors import PageError
from moldau.serialization.registry_client import RegistryClient
from moldau.serialization.schema_decoder import fetch_references
from moldau.serialization.schemas import exact_json, parse
from moldau.serialization.wire_format import BY_ID


def encode(client: RegistryClient, schema: str, text: str) -> bytes:
    """`schema`: an id, or a subject whose latest version is used.

    Raises PageError, SchemaError and what the client raises.
    """
    if not schema:
        raise PageError("Enter a subject, such as orders-value, or a schema id.")
    found = client.schema(int(schema)) if schema.isascii() and schema.isdigit() else client.version(schema)
    try:
        value = exact_json.loads(text)
    except (msgspec.DecodeError, RecursionError) as error:
        raise PageError(f"A schema needs JSON: {error}.") from None
    parsed = parse(found.kind, found.text, fetch_references(client, found), strict=False)
    return bytes([BY_ID]) + found.id.to_bytes(4, "big") + parsed.encode(value)
