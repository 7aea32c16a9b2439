"""Values that would be too large for one record. Sizes are those of JSON, which is never shorter than plain text."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from moldau.connect.parsing.parsed_line import COMMON

MAX_VALUE_BYTES = 900_000  # leaves room for the key and the batch within Kafka's default limit of 1 MB
WORST_GROWTH = 6  # a control character becomes \u0000
_BOUNDARY_WITHIN = 256
_REPEATED_FIELD_BYTES = 512  # a piece has the fields that are no larger
# Not the space between two groups of digits.
_TO_LAST_BOUNDARY = re.compile(r".*(?:[\n\t,<>/]|(?<![0-9 -]) | (?=[^0-9 -]))|.* ", re.DOTALL)

_json = msgspec.json.encode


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

    A piece has no fields to drop or mask. So such transforms get `whole`, and `fitted` splits what they return.
    Pieces are parts of a value's JSON, or of its `text_field` if that loses nothing. `as_json` asks for the first in
    any case. `are_lines` says that the text is the whole line, so it has all that the other fields have.

    Each piece has the source's `own` fields, and those that transforms add. Only the first has the fields of the line's
    content: with its id the pieces would replace each other, and an amount would count several times.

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
        self._most = most
        self._measure = measure
        self._text_field = text_field
        self._as_json = as_json
        self._are_lines = are_lines
        self._envelope = COMMON.union(own)
        # Transforms may change `whole`. They may also rename a field, so its content is remembered too.
        fields = [item for value in whole if type(value) is dict and measure(value) > most for item in value.items()]
        self._texts = {content for name, content in fields if name == text_field and type(content) is str}
        self._line_names = {name for name, _ in fields} - self._envelope
        self._line_contents = {_json(content) for name, content in fields if name in self._line_names} - {
            _json(content) for name, content in fields if name in self._envelope and name != text_field
        }

    def is_from_line(self, content: Any) -> bool:
        """Return whether this is what a field of an oversized line had, or a struct with such a field."""
        if type(content) is dict and any(map(self.is_from_line, content.values())):
            return True
        return _json(content) in self._line_contents

    def fitted(self, value: Any, *, is_parsed_later: bool = False) -> list[Any]:
        """Return the value, or its pieces. With `is_parsed_later`, any added field may be from the line's content."""
        if type(value) not in (str, dict) or self._measure(value) <= self._most:
            return [value]
        if type(value) is str:
            return list(pieces(value, self._most))
        name = self._name_of_text(value)
        bare = {name: ""}
        if type(value.get(name)) is str:  # otherwise it is a row of data, which must not seem to occur several times
            for field, content in value.items():
                if field != name and size_of(content) <= _REPEATED_FIELD_BYTES:
                    if self._measure(larger := bare | {field: content}) > self._most // 2:
                        break
                    bare = larger
        is_line = self._are_lines and (name == self._text_field or value[name] in self._texts)
        has_all = type(value.get(name)) is str and (is_line or bare.keys() == value.keys())
        text = value[name] if has_all and not self._as_json else msgspec.json.encode(value).decode()
        first, *others = pieces(str(text), self._most - self._measure(bare))
        repeated = {
            field: content
            for field, content in bare.items()
            if field in self._envelope
            or not (is_parsed_later or field in self._line_names or self.is_from_line(content))
        }
        return [bare | {name: first}, *(repeated | {name: part} for part in others)]

    def _name_of_text(self, value: dict[str, Any]) -> str:
        """The field for the pieces. If a transform has renamed the text, that is the longest one with a new name."""
        if self._text_field in value or not self._texts:
            return self._text_field
        lengths = {
            name: len(content)
            for name, content in value.items()
            if type(content) is str and len(content) > _REPEATED_FIELD_BYTES and name not in self._line_names
        }
        return max(lengths, key=lengths.__getitem__, default=self._text_field)
