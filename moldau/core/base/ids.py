"""Topic partitions and UUIDs.

A UUID is 16 raw bytes internally (the cheapest dictionary key), and Kafka's 22-character base64 text in files, logs and
the CLI.
"""

from __future__ import annotations

import base64
from typing import NamedTuple

ZERO_UUID = bytes(16)
UUID_SIZE = 16


class TopicPartition(NamedTuple):
    topic: str
    partition: int

    def __str__(self) -> str:
        return f"{self.topic}-{self.partition}"


def uuid_text(uuid: bytes) -> str:
    """Format a 16-byte UUID as Kafka does: 22 characters of URL-safe base64 without padding."""
    return base64.urlsafe_b64encode(uuid).rstrip(b"=").decode()


def uuid_from_text(text: str) -> bytes:
    """Parse Kafka's text form of a UUID."""
    try:
        uuid = base64.b64decode(text + "=" * (-len(text) % 4), altchars=b"-_", validate=True)
    except ValueError as error:
        raise ValueError(f"not a uuid in Kafka's text form: {text!r}") from error
    if len(uuid) != UUID_SIZE:
        raise ValueError(f"not a uuid in Kafka's text form: {text!r}")
    return uuid


def random_uuid(random_bytes: bytes) -> bytes:
    """Build a version 4 UUID (RFC 4122) from 16 random bytes. Its base64 text never starts with '-'."""
    if len(random_bytes) != UUID_SIZE:
        raise ValueError("a uuid needs 16 random bytes")
    value = bytearray(random_bytes)
    value[0] &= 0x7F  # command-line tools would read a leading '-' as a flag
    value[6] = (value[6] & 0x0F) | 0x40
    value[8] = (value[8] & 0x3F) | 0x80
    return bytes(value)
