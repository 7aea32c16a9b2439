"""The header `moldau.texts`: values of a captured row that Debezium's types cannot hold, as its database prints them.

It is a JSON object with the value that the record has instead and the text, by field:
`{"term": [2629800000000, "P1M"], "amount": [null, "NaN"], "grid": [null, "{{1,2},{3,4}}"]}`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from datetime import date
from typing import Any

import msgspec

from moldau.core.base.decoding import prepared
from moldau.serialization.changes.headers import TEXTS_HEADER

Texts = dict[str, tuple[int | str | None, str]]


class InexactRow(list[Any]):
    """A row with such values. `texts` has the text of each by its index."""

    def __init__(self, values: Iterable[Any], texts: Mapping[int, str]) -> None:
        super().__init__(values)
        self.texts = texts


def header_form(value: Any) -> Any:
    """Return a record's value as the header has it. A date is ISO text, since converters differ in their units.

    An array is its length, since they also differ in its elements.
    """
    if isinstance(value, list):
        return len(value)
    return value.isoformat() if isinstance(value, date) else value


def find_texts(headers: Iterable[tuple[str, bytes | None]]) -> Texts:
    """Return the content of a record's header, which is empty if it has no valid one."""
    for name, content in headers:
        if name == TEXTS_HEADER:
            try:
                return msgspec.json.decode(content or b"", type=prepared(Texts))
            except msgspec.DecodeError:
                break
    return {}
