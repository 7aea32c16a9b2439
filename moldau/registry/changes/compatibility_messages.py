"""Incompatibility messages in the format of Confluent's registry.

    {errorType:'TYPE_MISMATCH', description:'...', additionalInfo:'...'}, {oldSchemaVersion: 1}, {oldSchema: '...'},
    {validateFields: 'false', compatibility: 'BACKWARD'}

The format resembles JSON but is not. Scripts and consoles look for `errorType` and `description`.
"""

from __future__ import annotations

import re

from moldau.serialization.schemas.errors import excerpt

_REASON = re.compile(r"(?P<kind>[A-Z_]+) at (?P<path>\S+): (?P<why>.*)", re.DOTALL)
OLD_SCHEMA_MAX = 10_000  # a message quotes at most this many characters of the old schema


def format_reason(kind: str, reason: str, *, reader: str, writer: str) -> str:
    """Convert a reason of the form `KIND at PATH: why` to Confluent's format.

    `reader` and `writer` are each "old" or "new".
    """
    match = _REASON.fullmatch(reason)
    error_type, path, why = match.group("kind", "path", "why") if match else ("INCOMPATIBLE", "", reason)
    why = why.replace("this schema", f"the {reader} schema").replace("the other schema", f"the {writer} schema")
    return difference(kind, error_type, f"at path '{path}': {why}" if path else why, path)


def difference(kind: str, error_type: str, why: str, place: str = "") -> str:
    """Format one incompatibility as Confluent does, with single quotes for Avro and double quotes otherwise."""
    why = why.replace('"', "'")
    if kind == "AVRO":
        return f"{{errorType:'{error_type}', description:'{why}', additionalInfo:'{place}'}}"
    return f'{{errorType:"{error_type}", description:"{why}"}}'


def old_schema(version: int, text: str) -> list[str]:
    """Return the parts of an incompatibility message that identify the old schema."""
    return [f"{{oldSchemaVersion: {version}}}", f"{{oldSchema: '{excerpt(text, OLD_SCHEMA_MAX)}'}}"]


def settings(level: str, *, validates_fields: bool) -> str:
    """Return the part of an incompatibility message that shows the subject's settings."""
    return f"{{validateFields: '{str(validates_fields).lower()}', compatibility: '{level}'}}"
