"""Provides Avro, JSON Schema and Protobuf schemas through one interface.

This is pure logic that knows nothing of subjects, versions or ids. Referenced schemas are passed in as texts, and never
fetched. The *writer's schema* is the one with which data was written. The *reader's schema* is the schema that a
consumer uses.

Each format is imported on first use. JSON Schema and Protobuf need the `schema` extra.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple, Protocol

from moldau.core.base.extras import install_command
from moldau.serialization.schemas import limits
from moldau.serialization.schemas.differences import SchemaDifference
from moldau.serialization.schemas.errors import SchemaError, excerpt
from moldau.serialization.schemas.values import ReadOptions, TypedReader

SCHEMA_TYPES = ("AVRO", "JSON", "PROTOBUF")


class ReferencedText(NamedTuple):
    """The text of a referenced schema, and the name by which it is referenced."""

    name: str
    text: str


class ParsedSchema(Protocol):
    """A parsed schema. Its methods raise SchemaError, whose message is for the user."""

    @property
    def kind(self) -> str: ...

    @property
    def text(self) -> str:
        """The schema's text in the form that a registry stores."""

    @property
    def name(self) -> str:
        """The full name of the Avro type or the first Protobuf message, or the JSON Schema's title; or empty."""

    @property
    def fields(self) -> Collection[str]:
        """The names of the top-level fields. Only a record, object or message has any."""

    def normalized(self) -> str:
        """Return the normalized text, which is the same for equivalent schemas."""

    def formatted(self, form: str) -> str:
        """Return the schema's text in the requested form. For an unknown form, return `self.text`.

        A client chooses the form with the query parameter `format`. The form "comparable" removes differences that come
        only from how a client sent the schema.
        """

    def incompatibilities(self, writer: Any, *, lenient: bool = False) -> list[str]:
        """Return the reasons, if any, why this schema cannot read data written with the schema `writer`.

        Both must be of the same kind. `lenient` (`compatibilityPolicy` LENIENT) allows adding and removing optional
        properties of JSON Schemas.
        """

    def differences(self, writer: Any, *, lenient: bool = False) -> list[SchemaDifference]:
        """Return the same reasons as `incompatibilities`, as objects instead of messages."""

    def example(self, now_ms: int) -> Any:
        """Return an example JSON value that `encode` accepts. Its dates and times are `now_ms`."""

    def decode(self, payload: bytes) -> Any:
        """Decode the bytes after the schema id in a record into a JSON value."""

    def encode(self, value: Any) -> bytes:
        """Encode a JSON value as the bytes after the schema id in a record."""

    def typed_reader(self, options: ReadOptions) -> TypedReader:
        """Return a function that decodes payloads into Python values, such as datetime and Decimal.

        The function takes the data and the position at which the payload starts. The module `values` lists the types.
        """

    def typed_writer(self, message_name: str = "", *, validate: bool = True) -> Callable[[Any], bytes]:
        """Return a function that encodes Python values as payloads.

        `message_name` applies only to Protobuf, and `validate` only to JSON Schema.
        """


@contextmanager
def _extra(what: str, package: str) -> Iterator[None]:
    """Turn an ImportError into a SchemaError that says how to install the `schema` extra."""
    try:
        yield
    except ImportError:
        raise SchemaError(f"{what} need the package {package}: {install_command('schema')}") from None


def parse(kind: str, text: str, references: Sequence[ReferencedText] = (), *, strict: bool = True) -> ParsedSchema:
    """Parse a schema of any type. `references` has the texts that it refers to, dependencies first.

    `strict=False` is for stored schemas: it accepts mistakes that are rejected in new ones.
    """
    if len(references) > limits.MAX_REFERENCES:
        raise SchemaError(f"{len(references):,} references; the limit is {limits.MAX_REFERENCES:,}")
    match kind:
        case "AVRO":
            from moldau.serialization.schemas.avro import AvroSchema

            return AvroSchema(text, references, strict=strict)
        case "JSON":
            with _extra("JSON Schemas", "jsonschema"):
                from moldau.serialization.schemas.json_schema import JsonSchema

            return JsonSchema(text, references)
        case "PROTOBUF":
            with _extra("Protobuf schemas", "protobuf"):
                from moldau.serialization.schemas.protobuf import ProtobufSchema

            return ProtobufSchema(text, references)
    raise SchemaError(f"unknown schema type {excerpt(kind)}; the types are {', '.join(SCHEMA_TYPES)}")
