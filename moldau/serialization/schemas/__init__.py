"""A schema is written in Avro, JSON Schema or Protobuf.

It references other schemas by name: with a type name in Avro, `$ref` in JSON Schema, or `import` in Protobuf. Nothing
is fetched from the network.

A compatibility check compares the *writer's schema*, with which the data was written, to the *reader's schema*, which
the consumer uses. At the level `BACKWARD`, the new schema is the reader's. At `FORWARD`, the old schema is.

Implementation:
Avro, JSON Schema and Protobuf behind one interface. Pure logic that knows nothing of subjects, versions or ids.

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
        """As a registry stores it."""

    @property
    def name(self) -> str:
        """The full name of the Avro type or the first Protobuf message, or the JSON Schema's title; or empty."""

    @property
    def fields(self) -> Collection[str]:
        """The names of the top-level fields; empty unless it is a record, object or message."""

    def normalized(self) -> str:
        """The normalized text: equivalent schemas give the same text."""

    def formatted(self, form: str) -> str:
        """The text in the form that a client asks for with `format=`; `text` for unknown forms.

        The form `comparable` is the same for texts of one schema that differ only in how a writer sent it.
        """

    def incompatibilities(self, writer: Any, *, lenient: bool = False) -> list[str]:
        """Why this schema cannot read what `writer`, of the same kind, wrote; empty where it can.

        `lenient` is `compatibilityPolicy` LENIENT: optional properties of JSON Schemas may be added or removed.
        """

    def differences(self, writer: Any, *, lenient: bool = False) -> list[SchemaDifference]:
        """The `incompatibilities` as data."""

    def example(self, now_ms: int) -> Any:
        """A JSON value that `encode` accepts. Its dates and times are `now_ms`."""

    def decode(self, payload: bytes) -> Any:
        """Decode the bytes after the schema id in a record into a JSON value."""

    def encode(self, value: Any) -> bytes:
        """Encode a JSON value as the bytes after the schema id in a record."""

    def typed_reader(self, options: ReadOptions) -> TypedReader:
        """Like `decode`, for the Python values that `values` lists."""

    def typed_writer(self, message_name: str = "", *, validate: bool = True) -> Callable[[Any], bytes]:
        """Like `encode`, for Python values. `message_name` is for Protobuf, `validate` for JSON Schema."""


@contextmanager
def _extra(what: str, package: str) -> Iterator[None]:
    try:
        yield
    except ImportError:
        raise SchemaError(f"{what} need the package {package}: {install_command('schema')}") from None


def parse(kind: str, text: str, references: Sequence[ReferencedText] = (), *, strict: bool = True) -> ParsedSchema:
    """A schema from its text. `references` has the texts it refers to, transitive ones first.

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
