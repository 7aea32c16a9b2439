"""A value above `record.max.bytes` is split into several records, between words if possible.

Before that, the parser and all transforms and predicates see the whole line, up to `line.max.bytes`. Without
transforms, the pieces have parts of the line in `message`, and no parsed fields. The counter is `oversized_lines`.

If the topic's `max.message.bytes` is lower, that limit applies instead and reduces throughput. A worker that may not
describe the topic's configs finds the limit by retrying with smaller batches.

Implementation:
Values that would be too large for one record. Sizes are those of JSON, which is never shorter than plain text.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from typing import Any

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


class SplitValues(list[Any]):
    """The values of a batch in which some are pieces. `whole` are the same values before the split.

    Transforms get `whole`, and what they return is split again, into values of at most `most` bytes by `measure`.
    `own` are the source's fields. `as_json` asks for pieces of the value's JSON instead of its `text_field`.
    `are_lines` says that the text is the whole line, so it has all that the other fields have.

    A line can be too long even to be read whole. `long_lines` has an id of that line for the index of each value in
    `whole` that is only a piece of it, so that filters decide once for the line.
    """

    def __init__(
        self,
        values: Iterable[Any],
        whole: Sequence[Any],
        most: int,
        measure: Callable[[Any], int] = size_of,
        *,
        own: Collection[str] = (),
        text_field: str = "message",
        as_json: bool = False,
        are_lines: bool = False,
    ) -> None:
        super().__init__(values)
        self.whole = whole
        self.long_lines: Mapping[int, Hashable] = {}
        self.most = most
        self.measure = measure
        self.own = own
        self.text_field = text_field
        self.as_json = as_json
        self.are_lines = are_lines
