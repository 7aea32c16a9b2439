"""Implements JSON Schema, in the drafts 4, 6, 7, 2019-09 and 2020-12.

A schema without `$schema` is read as draft 7. A schema is stored as its text without whitespace.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from moldau.serialization.schemas import exact_json, json_text
from moldau.serialization.schemas.differences import SchemaDifference, as_messages
from moldau.serialization.schemas.errors import SchemaError, excerpt, limit_recursion
from moldau.serialization.schemas.json_schema import typed
from moldau.serialization.schemas.json_schema.comparison import differences
from moldau.serialization.schemas.json_schema.documents import SchemaDocument
from moldau.serialization.schemas.json_schema.examples import example
from moldau.serialization.schemas.json_schema.validation import validation_error
from moldau.serialization.schemas.values import ReadOptions, TypedReader


class JsonSchema:
    """A parsed JSON Schema with its references. The default is draft 7, as in Confluent's registry."""

    kind = "JSON"

    @limit_recursion
    def __init__(self, text: str, references: Sequence[tuple[str, str]] = ()) -> None:
        self.document = SchemaDocument(json_text.read(text), references)
        self.text = json_text.write(self.document.contents)

    @property
    def name(self) -> str:
        contents = self.document.contents
        return str(contents.get("title", "")) if isinstance(contents, dict) else ""

    @property
    def fields(self) -> list[str]:
        contents = self.document.contents
        return list(contents.get("properties", ())) if isinstance(contents, dict) else []

    @limit_recursion
    def normalized(self) -> str:
        return json_text.write(_sorted(self.document.contents))

    @limit_recursion
    def formatted(self, form: str) -> str:
        """Return the schema's text. The form "resolved" embeds the referenced schemas as definitions."""
        contents = self.document.contents
        others = self.document.others
        if form != "resolved" or not others or not isinstance(contents, dict):
            return self.text
        key = "$defs" if self.document.is_new else "definitions"
        definitions = contents.get(key, {})
        name_key = "id" if "draft-04" in str(contents.get("$schema")) else "$id"
        added = {
            name: {name_key: name} | other if isinstance(other, dict) else other
            for name, other in others.items()
            if name not in definitions
        }
        return json_text.write(contents | {key: definitions | added})

    def incompatibilities(self, writer: JsonSchema, *, lenient: bool = False) -> list[str]:
        return as_messages(self.differences(writer, lenient=lenient))

    @limit_recursion
    def differences(self, writer: JsonSchema, *, lenient: bool = False) -> list[SchemaDifference]:
        return differences(self.document.root, writer.document.root, lenient=lenient)

    @limit_recursion
    def example(self, now_ms: int) -> Any:
        return example(self.document, now_ms)

    @limit_recursion
    def decode(self, payload: bytes) -> Any:
        try:
            return json.loads(payload, parse_constant=str, parse_float=exact_json.number, object_pairs_hook=_object)
        except ValueError as error:
            raise SchemaError(f"the data is not valid JSON: {excerpt(str(error), 200)}") from None

    @limit_recursion
    def encode(self, value: Any) -> bytes:
        try:
            data = exact_json.dumps_spaced(value).encode()
        except (ValueError, TypeError) as error:
            raise SchemaError(f"not valid JSON: {excerpt(str(error), 200)}") from None
        wrong = validation_error(self.document, value, len(data))
        if wrong is not None:
            raise SchemaError(wrong)
        return data

    def typed_reader(self, options: ReadOptions) -> TypedReader:
        return partial(typed.read, self.document if options.validate else None)

    def typed_writer(self, message_name: str = "", *, validate: bool = True) -> Callable[[Any], bytes]:  # noqa: ARG002
        return partial(typed.write, self.document if validate else None)


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Build the dict of a JSON object. Raise ValueError for a repeated key, which would lose a value."""
    members = dict(pairs)
    if len(members) < len(pairs):
        raise ValueError("an object has the same key twice")
    return members


def _sorted(value: Any) -> Any:
    """Return a JSON value with the keys of all its objects sorted."""
    if isinstance(value, dict):
        return {key: _sorted(value[key]) for key in sorted(value)}
    return [_sorted(item) for item in value] if isinstance(value, list) else value
