"""Explains why a registry rejected a schema as incompatible.

Registries describe incompatibilities in different ways, and some give no reason. This module therefore fetches the old
version and compares the schemas itself. The registry's messages are used instead if the comparison finds no difference,
or if the client is not allowed to read the compatibility level.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress

from moldau.serialization.registry_client import (
    RegisteredSchema,
    RegistryClient,
    RegistryRejected,
    RegistryUnreachable,
    SchemaReference,
)
from moldau.serialization.schema_decoder import parse_registered
from moldau.serialization.schemas import ParsedSchema
from moldau.serialization.schemas.errors import SchemaError
from moldau.serialization.schemas.explanations import explain

INCOMPATIBLE = 409  # the HTTP status of such a rejection

_DIFFERENCE = re.compile(
    r"\{errorType:['\"](?P<kind>\w+)['\"],\s*description:['\"](?P<why>.*?)['\"](?:,\s*additionalInfo:|\})", re.DOTALL
)
_VERSION = re.compile(r"\{oldSchemaVersion: (\d+)\}")


def explain_rejection(
    client: RegistryClient,
    messages: Sequence[str],
    subject: str,
    text: str,
    kind: str = "AVRO",
    references: Sequence[SchemaReference] = (),
    *,
    version: int | str | None = None,
) -> list[str]:
    """Return sentences that explain why the registry found a schema incompatible. Never raise.

    `messages` come from `client.check` or from the error of `client.register`. Pass `version` if the schema was
    compared with only that version.
    """
    lines = plain_lines(messages)
    if not lines:
        return []
    named = _VERSION.search("\n".join(messages))
    with suppress(RegistryRejected, RegistryUnreachable, SchemaError):
        new = parse_registered(client, RegisteredSchema(0, kind, text, tuple(references)))
        if sentences := _compared(client, subject, new, named[1] if named else version):
            return [*sentences, *(line for line in lines if "RESERVED_FIELD" in line.partition(":")[0])]
    return lines


def _compared(client: RegistryClient, subject: str, new: ParsedSchema, version: int | str | None) -> list[str]:
    """Compare `new` with the subject's versions, newest first, and explain the first incompatible version."""
    level, policy = client.compatibility(subject)
    versions = [version or "latest"] if version or not level.endswith("_TRANSITIVE") else client.versions(subject)
    for candidate in reversed(versions):
        old = client.version(subject, candidate)
        if sentences := explain(new, parse_registered(client, old), level, old.version, lenient=policy == "LENIENT"):
            return sentences
    return []


def plain_lines(messages: Sequence[str]) -> list[str]:
    """Return one line per difference in Confluent's messages. Return other messages unchanged."""
    text = "\n".join(messages)
    lines = [f"{match['kind']}: {match['why']}" for match in _DIFFERENCE.finditer(text)]
    if not lines:
        return list(messages)
    version = _VERSION.search(text)
    return [*lines, f"compared with version {version[1]}"] if version else lines
