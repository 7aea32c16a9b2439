"""What transforms of a record's key or value share."""

from __future__ import annotations

from typing import Any

import msgspec

from moldau.connect.json_numbers import exact_number


def _number(text: str) -> float | msgspec.Raw:
    """A number whose digits a float would change stays as it was written."""
    number = exact_number(text)
    return number if isinstance(number, float) else msgspec.Raw(text.encode())


_DECODER = msgspec.json.Decoder(float_hook=_number)


def parsed(data: Any) -> Any:
    """A key or value, decoded if its source passed it as JSON."""
    return _DECODER.decode(data) if type(data) is msgspec.Raw else data
