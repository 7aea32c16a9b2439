"""Serializes JSON from a form with a registry schema, in Confluent's wire format, and makes examples for that form."""

from __future__ import annotations

import json

from moldau.console.errors import PageError
from moldau.serialization import wire_format
from moldau.serialization.registry_client import RegistryClient
from moldau.serialization.schema_decoder import fetch_references
from moldau.serialization.schemas import ParsedSchema, parse


def encode(client: RegistryClient, schema: str, text: str, topic: str = "") -> bytes:
    """Serialize JSON text with a registry schema, in Confluent's wire format.

    `schema` is an id or a subject. For a subject, the latest version is used. The registry uses `topic` to find the
    schema's tenant. Invalid input raises PageError, SchemaError or InvalidData.
    """
    return wire_format.from_text(*_fetched(client, schema, topic), text.replace("\r\n", "\n").encode())


def example(client: RegistryClient, schema: str, now_ms: int) -> str:
    """Return an example value for a schema id or subject. The result is indented JSON, and is valid input for `encode`.

    Invalid input raises PageError or SchemaError.
    """
    _, parsed = _fetched(client, schema, "")
    text = json.dumps(parsed.example(now_ms), indent=2, ensure_ascii=False)
    return text.encode(errors="backslashreplace").decode()  # escape lone surrogates from the schema's defaults


def _fetched(client: RegistryClient, schema: str, topic: str) -> tuple[int, ParsedSchema]:
    """Fetch a schema by id or subject, and return its id and parsed form."""
    if not schema:
        raise PageError("Enter a subject, such as orders-value, or a schema id.")
    is_id = schema.isascii() and schema.isdigit() and len(schema) < 20
    stored = client.schema(int(schema), topic=topic) if is_id else client.version(schema)
    return stored.id, parse(stored.kind, stored.text, fetch_references(client, stored), strict=False)
