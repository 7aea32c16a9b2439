"""Produces one record as the logged-in user, and converts keys, values and headers to and from form fields."""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from moldau.client.admin.configs import mirrored_among
from moldau.client.config import Connection
from moldau.client.diagnostics.tenant_limits import with_limit_note
from moldau.client.errors import Unreachable
from moldau.client.net.broker_pool import BrokerPool
from moldau.console.errors import PageError
from moldau.core.base.errors import ErrorCode
from moldau.serialization.errors import InvalidData
from moldau.serialization.formats import FORMATS

TEXT = "text"
BASE64 = "base64"
NONE = "none"
SCHEMA = "schema"
BYTES_MAX = 100_000_000  # deliberately high, so that only the topic's own size limit applies
_BASE64_HEADER = "base64:"

Headers = Sequence[tuple[str, bytes | None]]


class RecordField(NamedTuple):
    """A record's key or value as it is entered in the Produce form.

    `form` says how `text` is encoded. It is the name of a format, NONE for null, or SCHEMA. With SCHEMA, `schema` has a
    subject or a schema id.
    """

    form: str
    text: str
    schema: str = ""
    note: str = ""  # shown below the text


class ProducedAt(NamedTuple):
    """The partition and offset of a produced record."""

    partition: int
    offset: int


def send(
    connection: Connection, topic: str, key: bytes | None, value: bytes | None, headers: Headers, partition: int = -1
) -> ProducedAt:
    """Write a record and return its position once it is acknowledged.

    Raise KafkaException or Unreachable on failure, and PageError for a mirrored topic.
    """
    from confluent_kafka import KafkaError, KafkaException

    reports: list[tuple[Any, Any]] = []
    timeout_ms = str(int(connection.timeout_s * 1000))
    settings = {"acks": "all", "message.max.bytes": str(BYTES_MAX), "message.timeout.ms": timeout_ms}
    settings["partitioner"] = "murmur2_random"  # partition like Java's producer, not by librdkafka's default CRC32
    producer = connection.producer(settings)
    producer.produce(
        topic,
        value,
        key,
        partition=partition,
        headers=list(headers) or None,
        on_delivery=lambda error, message: reports.append((error, message)),
    )
    producer.flush(connection.timeout_s + 1)
    if not reports:
        producer.purge()
        raise Unreachable("the broker did not acknowledge the record in time: it may have been written")
    error, message = reports[0]
    if error is not None and error.code() == ErrorCode.POLICY_VIOLATION:
        with BrokerPool(connection) as brokers:
            if mirrored_among(brokers, [topic]):
                raise PageError(
                    f"Topic {topic} is read-only until its mirror is promoted. Write to the source cluster."
                )
    if error is not None:
        raise KafkaException(KafkaError(error.code(), with_limit_note(connection, error.str())))
    return ProducedAt(message.partition(), message.offset())


def as_field(data: bytes | None) -> RecordField:
    """Return a form field that reproduces exactly these bytes: as text if possible, or else as base64."""
    if data is None:
        return RecordField(NONE, "")
    with suppress(UnicodeDecodeError):
        text = data.decode()
        # Text with control characters needs base64, because browsers change line endings and drop other control
        # characters.
        if all(ord(character) >= 0x20 or character in "\n\t" for character in text):
            return RecordField(TEXT, text)
    return RecordField(BASE64, b64encode(data).decode())


def from_field(name: str, form: str, text: str) -> bytes | None:
    """Convert a form field's text to bytes in the format `form`. Raise PageError if that fails."""
    if form == NONE:
        return None
    chosen = FORMATS.get(form)
    if chosen is None or chosen.schema_type:
        raise PageError(f"The {name} cannot be written as {form[:40]!r}.")
    text = "".join(text.split()) if form == BASE64 else text.replace("\r\n", "\n")
    try:
        return chosen.from_text(text.encode())
    except InvalidData as error:
        raise PageError(f"The {name} is {error}.") from None


def headers_text(headers: Headers) -> str:
    """Format headers for a form, one per line: `name: value`, `name: base64:...`, or `name` for a null value.

    A name that would be ambiguous, such as one with a colon, is written as a JSON string.
    """
    return "\n".join(
        _header_name(name) if value is None else f"{_header_name(name)}: {_header_value(value)}"
        for name, value in headers
    )


def _header_name(name: str) -> str:
    plain = name and name.isprintable() and name == name.strip() and ":" not in name and not name.startswith('"')
    return name if plain else json.dumps(name)


def _header_value(value: bytes) -> str:
    """Format a header's value as text if it survives a form unchanged, or else as `base64:...`."""
    try:
        text = value.decode()
    except UnicodeDecodeError:
        text = _BASE64_HEADER
    plain = text.isprintable() and text == text.strip() and not text.startswith(_BASE64_HEADER)
    return text if plain else f"{_BASE64_HEADER}{b64encode(value).decode()}"


def headers_from(text: str) -> Headers:
    """Parse a form's `name: value` lines into record headers. Raise PageError for an invalid line."""
    headers: list[tuple[str, bytes | None]] = []
    for line in filter(None, map(str.strip, text.splitlines())):
        name, colon, value = _parts(line)
        if value.startswith(_BASE64_HEADER):
            headers.append((name, from_field(f"header {name}", BASE64, value.removeprefix(_BASE64_HEADER))))
        else:
            headers.append((name, value.encode() if colon else None))
    return headers


def _parts(line: str) -> tuple[str, str, str]:
    """Split a header line into (name, colon, value).

    The name may be a JSON string. Raise PageError if it is missing.
    """
    if line.startswith('"'):
        with suppress(ValueError):
            name, end = json.JSONDecoder().raw_decode(line)
            rest = line[end:].strip()
            if not rest or rest.startswith(":"):
                return name, rest[:1], rest[1:].strip()
    name, colon, value = line.partition(":")
    if not name.strip():
        raise PageError(f"Headers are lines such as name: value, not {line[:60]!r}.")
    return name.strip(), colon, value.strip()
