"""Values that would be too large for one record. Sizes are those of JSON, which is never shorter than plain text."""

from __future__ import annotations

import re
from collections.abc import Iterator

import msgspec

MAX_VALUE_BYTES = 900_000  # leaves room for the key and the batch within Kafka's default limit of 1 MB
WORST_GROWTH = 6  # a control character becomes \u0000
_BOUNDARY_WITHIN = 256
# Not the space between two groups of digits.
_TO_LAST_BOUNDARY = re.compile(r".*(?:[\n\t,<>/]|(?<![0-9 -]) | (?=[^0-9 -]))|.* ", re.DOTALL)


def size_of(value: object) -> int:
    """The bytes that a value takes in a record, at most."""
    return len(msgspec.json.encode(value))


def boundary_before(text: str, end: int) -> int:
    """Where to split, at or shortly before `end`: between words, so that `Redact` still finds what the text has."""
    found = _TO_LAST_BOUNDARY.match(text, max(end // 2, end - _BOUNDARY_WITHIN), end)
    return end if found is None else found.end()


def pieces(text: str, most: int) -> Iterator[str]:
    """Split the text into pieces of at most `most` bytes."""
    if len(text) <= 1 or size_of(text) <= most:
        yield text
        return
    middle = boundary_before(text, len(text) // 2)
    yield from pieces(text[:middle], most)
    yield from pieces(text[middle:], most)
