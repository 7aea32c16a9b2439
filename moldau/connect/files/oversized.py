"""Splits values that are too large for one record, between words if possible.

Sizes are measured as JSON, which is never shorter than plain text. The unsplit values are kept too, because transforms
and predicates must see the whole line.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import KW_ONLY, InitVar, dataclass
from typing import Any

import msgspec

MAX_VALUE_BYTES = 900_000  # leaves room for the key and the batch within Kafka's default limit of 1 MB
WORST_GROWTH = 6  # JSON can make text this many times longer: one control character becomes \u0000
_BOUNDARY_WITHIN = 256
# Prefer not to split at a space between two groups of digits, which may be one number.
_TO_LAST_BOUNDARY = re.compile(r".*(?:[\n\t,<>/]|(?<![0-9 -]) | (?=[^0-9 -]))|.* ", re.DOTALL)


def size_of(value: object) -> int:
    """Return a value's size as JSON, which is the upper bound used for its size in a record."""
    return len(msgspec.json.encode(value))


def boundary_before(text: str, end: int) -> int:
    """Return a word boundary at or shortly before `end`, or `end` itself if there is none.

    Splitting inside a word could hide a secret from the `Redact` transform.
    """
    match = _TO_LAST_BOUNDARY.match(text, max(end // 2, end - _BOUNDARY_WITHIN), end)
    return end if match is None else match.end()


def pieces(text: str, most: int) -> Iterator[str]:
    """Split the text into pieces of at most `most` bytes."""
    if len(text) <= 1 or size_of(text) <= most:
        yield text
        return
    middle = boundary_before(text, len(text) // 2)
    yield from pieces(text[:middle], most)
    yield from pieces(text[middle:], most)


@dataclass(eq=False, repr=False)
class SplitValues(list[Any]):
    """The values of a batch in which oversized values were split into pieces.

    Attributes:
        whole: The values before the split. Transforms get these values, and their results are split again.
        most: The maximum size of a value in bytes, as computed by `measure`.
        own: The names of the fields that the source adds.
        as_json: Whether to split a value's JSON instead of its `text_field`.
        are_lines: Whether `text_field` holds the whole line from which the other fields were parsed.
        long_lines: Some values in `whole` are pieces of an overlong line. This maps their indexes to a line id.
            Filters use the id to decide once for all pieces of the line.
    """

    values: InitVar[Iterable[Any]]
    whole: Sequence[Any]
    most: int
    measure: Callable[[Any], int] = size_of
    _: KW_ONLY
    own: Collection[str] = ()
    text_field: str = "message"
    as_json: bool = False
    are_lines: bool = False

    def __post_init__(self, values: Iterable[Any]) -> None:
        self.extend(values)
        self.long_lines: Mapping[int, Hashable] = {}
