"""Defines the interface of converters and the errors that they raise."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from enum import Flag, auto
from itertools import repeat
from typing import Any, NamedTuple, Protocol

from moldau.connect.records import Rows, Schema
from moldau.core.base.errors import ConfigError


class ConversionFailed(ValueError):
    """A converter cannot write a value, or cannot read some bytes."""


class UnsupportedSchema(ConfigError):
    """The converter cannot convert any record that has this schema.

    The records themselves are not at fault, so `errors.tolerance` does not apply.
    """


class FormatLimit(Flag):
    """The kinds of values that a format cannot represent, although a schema allows them."""

    NONE = 0
    NULLS_IN_COLLECTIONS = auto()  # a list or map that is null or contains a null
    NAN = auto()  # NaN and the infinities


class Converted(NamedTuple):
    """A key or a value that a converter has read.

    Attributes:
        value: The decoded key or value.
        schema: Its type, or None if the bytes came without one.
    """

    value: Any
    schema: Schema | None


class Converter(Protocol):
    """Converts the keys or the values of records to and from bytes.

    Get a converter from `create_converter`. A tombstone (None) is encoded and decoded as None.
    """

    exact_numbers: bool = False  # If true, a schemaless number that would lose digits as a float is read as a Decimal.
    is_key: bool = False
    fixed_schemas: bool = False  # whether the schemas of a topic's records must be compatible with each other
    # If true, the format preserves the schema. Otherwise the schema has to be sent in a header.
    keeps_types: bool = True
    limits: FormatLimit = FormatLimit.NONE
    # The worker sets this if the schemas come from a database whose tables have already been migrated.
    follows_migrations: bool = False
    reads_headers: bool = False  # whether the bytes must pass through `with_schema_id` before decoding
    reads_by_topic: bool = False  # whether the same bytes may decode differently in different topics
    writes_log_records: bool = False  # The worker sets this if the values come from a log parser.
    # Counts the log fields that were dropped because the configured schema lacks them. The worker resets the count.
    omitted_log_fields: int = 0

    def open(self, client_settings: Mapping[str, str]) -> None:
        """Prepare the converter, before a task uses it.

        Args:
            client_settings: The worker's Kafka client settings.
        """
        del client_settings

    def close(self) -> None:
        """Release the converter's connections."""
        return

    def with_schema_id(self, content: bytes | None, headers: Sequence[tuple[str, bytes | None]]) -> bytes | None:
        """Return the bytes, with the schema id prepended if that id is in a header.

        Args:
            content: The bytes of a key or a value, or None.
            headers: The headers of the record.
        """
        del headers
        return content

    def for_topic(self, topic: str) -> Converter:
        """Return the converter that writes the records of a topic, which by default is this one.

        Args:
            topic: The name of the topic.
        """
        del topic
        return self

    def encode(self, value: Any, schema: Schema | None) -> bytes | None:
        """Return the bytes of a key or a value.

        Args:
            value: The key or value.
            schema: Its type, or None if it has no declared one.

        Raises:
            ConversionFailed: A value cannot be written in this format.
        """

    def encode_all(self, values: Sequence[Any]) -> Sequence[bytes | None]:
        """Return the bytes of many keys or values that have no schemas.

        Args:
            values: The keys or values.

        Raises:
            ConversionFailed: A value cannot be written in this format.
        """
        return [self.encode(value, None) for value in values]

    def decode(self, content: bytes | None) -> Converted:
        """Return the key or value that some bytes hold, with its schema.

        Args:
            content: The bytes of a key or a value, or None.

        Raises:
            ConversionFailed: The bytes are not valid in this format.
        """

    def decode_from(self, topic: str, content: bytes | None) -> Converted:
        """Return a decoded key or value from the given topic, with its schema.

        The worker calls it instead of `decode` and `decode_all` if the converter's `reads_by_topic` is true.

        Args:
            topic: The name of the topic. For a dead letter, append its original topics, separated by commas.
            content: The bytes of a key or a value, or None.

        Raises:
            ConversionFailed: The bytes are not valid in this format.
        """
        del topic
        return self.decode(content)

    def decode_all(self, contents: Sequence[bytes | None]) -> tuple[Sequence[Any], Iterable[Schema | None]]:
        """Return the keys or values of many records, and their schemas, in the same order.

        The iterable of schemas may have more items than there are values, and may be endless.

        Args:
            contents: The bytes of the keys or values, each of which may be None.

        Raises:
            ConversionFailed: The bytes are not valid in this format.
        """
        if contents.count(None) == len(contents):
            return contents, repeat(None)
        decoded = [self.decode(content) for content in contents]
        return [value for value, _ in decoded], [schema for _, schema in decoded]

    def decode_rows(self, contents: Sequence[bytes | None]) -> Rows | None:
        """Return a batch of objects as rows, or None if that is not possible, as when their fields differ.

        For internal use.

        Args:
            contents: The bytes of the keys or values, each of which may be None.
        """
        del contents
        return None
