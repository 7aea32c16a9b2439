"""Schemas as a registry knows them: Avro, JSON Schema and Protobuf behind one interface. Pure logic: text and bytes in,
values out. Never here: subjects, versions, ids and who may see them.

The formats are imported when they are first asked for; JSON Schema and Protobuf need `pip install 'moldau[schema]'`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple, Protocol

from moldau.registry.formats import limits
from moldau.registry.formats.errors import SchemaError, excerpt

__all__ = ["KINDS", "Named", "Schema", "SchemaError", "parse"]

KINDS = ("AVRO", "JSON", "PROTOBUF")
# Keys in decoded Protobuf messages for data that the schema does not describe.
OPAQUE_BYTES, UNKNOWN_FIELDS = "@bytes", "@unknown_fields"


class Named(NamedTuple):
    """A text that a schema refers to, by the name it uses for it."""

    name: str
    text: str


class Schema(Protocol):
    """A parsed schema. What goes wrong is a SchemaError, whose message is for the user."""

    @property
    def kind(self) -> str: ...

    @property
    def text(self) -> str:
        """As a registry stores it."""
        ...

    @property
    def fields(self) -> Collection[str]:
        """The names of the fields at the top; none where it is no record, object or message."""
        ...

    def normalized(self) -> str:
        """Without what has no meaning: two texts that say the same become equal."""
        ...

    def formatted(self, form: str) -> str:
        """The text in the form that a client asks for with `format=`; `text` for unknown forms."""
        ...

    def incompatibilities(self, writer: Any, *, lenient: bool = False) -> list[str]:
        """Why this schema cannot read what `writer`, of the same kind, wrote; empty where it can.

        `lenient` is the API's `compatibilityPolicy` LENIENT: optional properties of JSON Schemas may come and go.
        """
        ...

    def decode(self, payload: bytes) -> Any:
        """The value of what follows the schema's id in a record, as JSON can show it."""
        ...

    def encode(self, value: Any) -> bytes:
        """What follows the schema's id in a record, for a JSON value."""
        ...


@contextmanager
def _extra(what: str) -> Iterator[None]:
    try:
        yield
    except ImportError as error:
        raise SchemaError(f"{what} need {error.name}: pip install 'moldau[schema]'") from None


def parse(kind: str, text: str, references: Sequence[Named] = (), *, strict: bool = True) -> Schema:
    """A schema from its text. `references` has the texts it refers to, transitive ones first.

    `strict=False` takes what a registry stored earlier, with mistakes that it refuses in new schemas.
    """
    if len(references) > limits.MAX_REFERENCES:
        raise SchemaError(f"{len(references):,} references; the limit is {limits.MAX_REFERENCES:,}")
    match kind:
        case "AVRO":
            from moldau.registry.formats.avro import AvroSchema

            return AvroSchema(text, references, strict=strict)
        case "JSON":
            with _extra("JSON Schemas"):
                from moldau.registry.formats.json_schema import JsonSchema

            return JsonSchema(text, references)
        case "PROTOBUF":
            with _extra("Protobuf schemas"):
                from moldau.registry.formats.protobuf import ProtobufSchema

            return ProtobufSchema(text, references)
    raise SchemaError(f"unknown schema type {excerpt(kind)}; the types are {', '.join(KINDS)}")
