"""Handles the header `moldau.texts`. It preserves database values that do not fit Debezium's types.

The header is a JSON object. It maps each affected field to a pair: the substitute that the record carries, and the
database's text for the real value.

    {"term": [2629800000000, "P1M"], "amount": [null, "NaN"], "grid": [null, "{{1,2},{3,4}}"]}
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
    """A captured row with values that Debezium's types cannot hold. `texts` has their text by column index."""

    def __init__(self, values: Iterable[Any], texts: Mapping[int, str]) -> None:
        super().__init__(values)
        self.texts = texts


def header_form(value: Any) -> Any:
    """Return the form in which the `moldau.texts` header stores a record's value.

    The result must not depend on the converter, although converters encode dates and array elements in different ways.
    A date is therefore stored as ISO text, and an array as its length.
    """
    if isinstance(value, list):
        return len(value)
    return value.isoformat() if isinstance(value, date) else value


def find_texts(headers: Iterable[tuple[str, bytes | None]]) -> Texts:
    """Return the decoded `moldau.texts` header, or an empty dict if it is missing or invalid."""
    for name, content in headers:
        if name == TEXTS_HEADER:
            try:
                return msgspec.json.decode(content or b"", type=prepared(Texts))
            except msgspec.DecodeError:
                break
    return {}
