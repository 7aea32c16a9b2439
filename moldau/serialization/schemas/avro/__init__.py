"""Implements Avro 1.12 schemas, with references, aliases, defaults and logical types.

A name must be defined before its first use. A schema is stored as the text that Java's Avro prints.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cached_property
from typing import Any

from moldau.serialization.schemas import json_text
from moldau.serialization.schemas.avro.codec import AvroCodec, read_bytes, write_bytes
from moldau.serialization.schemas.avro.examples import example
from moldau.serialization.schemas.avro.parser import AvroParser
from moldau.serialization.schemas.avro.printer import as_json
from moldau.serialization.schemas.avro.resolution import differences
from moldau.serialization.schemas.avro.typed_reader import compile_reader
from moldau.serialization.schemas.avro.typed_writer import TypedAvroWriter
from moldau.serialization.schemas.avro.types import AvroRecord, NamedType
from moldau.serialization.schemas.differences import SchemaDifference, as_messages
from moldau.serialization.schemas.errors import SchemaError, limit_recursion
from moldau.serialization.schemas.values import ReadOptions, TypedReader


class AvroSchema:
    """A parsed Avro schema, with its references resolved.

    If the whole schema is `bytes`, payloads omit Avro's length prefix, as they do with Confluent's serializers.
    """

    kind = "AVRO"

    @limit_recursion
    def __init__(self, text: str, references: Sequence[tuple[str, str]] = (), *, strict: bool = True) -> None:
        parser = AvroParser(strict=False)
        for name, referred in references:
            try:
                parser.parse(json_text.read(referred))
            except SchemaError as error:
                raise SchemaError(f"in the reference {name}: {error}") from None
        self._referred = frozenset(parser.named)
        parser.strict = strict
        self.type = parser.parse(json_text.read(text))
        self.text = json_text.write(as_json(self.type, self._referred))
        self._named = parser.named

    @limit_recursion
    def validate_as_successor(self, previous: AvroSchema) -> None:
        """Raise SchemaError if the schema fails strict validation.

        An invalid namespace is accepted if the earlier version `previous` already uses it.
        """
        parser = AvroParser()
        parser.named = {name: self._named[name] for name in self._referred}
        parser.accepted_namespaces = frozenset(named.name.space for named in previous._named.values())
        parser.parse(json_text.read(self.text))

    @property
    def name(self) -> str:
        return self.type.name.full if isinstance(self.type, NamedType) else ""

    @property
    def fields(self) -> list[str]:
        return [field.name for field in self.type.fields] if isinstance(self.type, AvroRecord) else []

    @limit_recursion
    def normalized(self) -> str:
        return json_text.write(as_json(self.type, self._referred, normal=True))

    @limit_recursion
    def formatted(self, form: str) -> str:
        return json_text.write(as_json(self.type)) if form == "resolved" else self.text

    def incompatibilities(self, writer: AvroSchema, *, lenient: bool = False) -> list[str]:
        return as_messages(self.differences(writer, lenient=lenient))

    @limit_recursion
    def differences(self, writer: AvroSchema, *, lenient: bool = False) -> list[SchemaDifference]:  # noqa: ARG002
        return differences(self.type, writer.type)

    @limit_recursion
    def example(self, now_ms: int) -> Any:
        return example(self.type, now_ms)

    @cached_property
    def _codec(self) -> AvroCodec:
        return AvroCodec(self.type)

    def decode(self, payload: bytes) -> Any:
        return self._codec.decode(_with_length(payload) if self.type.kind == "bytes" else payload)

    def encode(self, value: Any) -> bytes:
        data = self._codec.encode(value)
        return _without_length(data) if self.type.kind == "bytes" else data

    @limit_recursion
    def typed_reader(self, options: ReadOptions) -> TypedReader:
        read = compile_reader(self.type, (options.schema or self).type, options)
        return (lambda data, start: read(_with_length(data[start:]), 0)) if self.type.kind == "bytes" else read

    def typed_writer(self, message_name: str = "", *, validate: bool = True) -> Callable[[Any], bytes]:  # noqa: ARG002
        write = TypedAvroWriter(self.type).encode
        return (lambda value: _without_length(write(value))) if self.type.kind == "bytes" else write


def _with_length(payload: bytes) -> bytes:
    out = bytearray()
    write_bytes(payload, out)
    return bytes(out)


def _without_length(data: bytes) -> bytes:
    return read_bytes(data, 0)[0]
