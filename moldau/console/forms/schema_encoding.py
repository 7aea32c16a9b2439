"""Serializes JSON from a form with a registry schema, in Confluent's wire format, and makes examples for that form."""

from __future__ import annotations

import json

from moldau.console.errors import PageError
from moldau.serialization import wire_format
from moldau.serialization.registry_client import RegistryClient
from moldau.serialization.schema_decoder import fetch_references
from moldau.serialization.schemas import ParsedSchema, parse


def encode(client: RegistryClient, schema: str, text: str, topic: str = "") -> bytes:
    """`schema`: an id, or a subject whose latest version is used. `topic` tells whose id it is.

    Raises PageError, SchemaError, InvalidData and what the client raises.
    """
    return wire_format.from_text(*_fetched(client, schema, topic), text.replace("\r\n", "\n").encode())


def example(client: RegistryClient, schema: str, now_ms: int) -> str:
    """Indented JSON that `encode` accepts. Raises PageError, SchemaError and what the client raises."""
    _, parsed = _fetched(client, schema, "")
    text = json.dumps(parsed.example(now_ms), indent=2, ensure_ascii=False)
    return text.encode(errors="backslashreplace").decode()  # a default may have half of a surrogate pair


def _fetched(client: RegistryClient, schema: str, topic: str) -> tuple[int, ParsedSchema]:
    if not schema:
        raise PageError("Enter a subject, such as orders-value, or a schema id.")
    is_id = schema.isascii() and schema.isdigit() and len(schema) < 20
    found = client.schema(int(schema), topic=topic) if is_id else client.version(schema)
    return found.id, parse(found.kind, found.text, fetch_references(client, found), strict=False)
