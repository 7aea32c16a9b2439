"""What a converter does, and how it reports a bad record."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from itertools import repeat
from typing import Any, NamedTuple, Protocol

from moldau.connect.records import Rows, Schema
from moldau.core.base.errors import ConfigError


class ConversionFailed(ValueError):
    """A value that the converter cannot write, or bytes that it cannot read."""


class UnsupportedSchema(ConfigError):
    """No record with this schema can be converted. It is not their fault, so errors.tolerance does not apply."""


class Converted(NamedTuple):
    """What was read, and its schema if it came with one."""

    value: Any
    schema: Schema | None


class Converter(Protocol):
    """Methods raise ConversionFailed. None, a tombstone, stays None."""

    exact_numbers: bool = False  # whether a number without a schema is read as a Decimal if a float would change it
    is_key: bool = False
    fixed_schemas: bool = False  # whether the schemas of a topic's records must be compatible with each other
    reads_headers: bool = False  # whether contents must go through `with_schema_id` before they are decoded
    reads_by_topic: bool = False  # whether the same content may mean different values in different topics
    writes_log_records: bool = False  # set by the worker: parsers wrote the values, whatever fields they have now
    omitted_log_fields: int = 0  # the values that a named schema had no field for; the worker resets it

    def open(self, client_settings: Mapping[str, str]) -> None:
        """Called before a task uses it, with the worker's Kafka settings."""
        del client_settings

    def close(self) -> None:
        """Release connections."""
        return

    def with_schema_id(self, content: bytes | None, headers: Sequence[tuple[str, bytes | None]]) -> bytes | None:
        """The content with the schema id in front, if a header has it."""
        del headers
        return content

    def for_topic(self, topic: str) -> Converter:
        """The converter that writes the records of `topic`."""
        del topic
        return self

    def encode(self, value: Any, schema: Schema | None) -> bytes | None: ...

    def encode_all(self, values: Sequence[Any]) -> Sequence[bytes | None]:
        """Many values without schemas."""
        return [self.encode(value, None) for value in values]

    def decode(self, content: bytes | None) -> Converted: ...

    def decode_from(self, topic: str, content: bytes | None) -> Converted:
        """Decode a record of `topic`. It replaces `decode` and `decode_all` if `reads_by_topic` is set.

        For a dead letter, the topics that it came from follow `topic`, separated by commas.
        """
        del topic
        return self.decode(content)

    def decode_all(self, contents: Sequence[bytes | None]) -> tuple[Sequence[Any], Iterable[Schema | None]]:
        """The values of many contents, and their schemas."""
        if contents.count(None) == len(contents):
            return contents, repeat(None)
        found = [self.decode(content) for content in contents]
        return [value for value, _ in found], [schema for _, schema in found]

    def decode_rows(self, contents: Sequence[bytes | None]) -> Rows | None:
        """The values as rows. None unless they are objects with the same fields and this is faster."""
        del contents
        return None
