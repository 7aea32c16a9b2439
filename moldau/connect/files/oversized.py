"""Values that would be too large for one record. Sizes are those of JSON, which is never shorter than plain text."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

MAX_VALUE_BYTES = 900_000  # leaves room for the key and the batch within Kafka's default limit of 1 MB
WORST_GROWTH = 6  # a control character becomes \u0000


def size_of(value: object) -> int:
    """The bytes that a value takes in a record, at most."""
    return len(msgspec.json.encode(value))


def pieces(text: str, most: int) -> Iterator[str]:
    """Split the text into pieces of at most `most` bytes."""
    if len(text) <= 1 or size_of(text) <= most:
        yield text
        return
    yield from pieces(text[: len(text) // 2], most)
    yield from pieces(text[len(text) // 2 :], most)
