"""Holds helpers for converting deserialized values to Connect values.

Where a conversion function is optional, None means that the value needs no conversion.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from moldau.connect.converters.registry.value_mapper import Mapper


def chained(first: Mapper | None, second: Mapper | None) -> Mapper | None:
    """Return a function that applies `first` and then `second`, skipping either if it is None."""
    return first or second if first is None or second is None else lambda value: second(first(value))


def read_fields(fields: Sequence[tuple[str, Mapper]], value: dict[str, Any]) -> dict[str, Any]:
    """Convert these fields of a deserialized record in place."""
    for name, read in fields:
        if (field := value.get(name)) is not None:
            value[name] = read(field)
    return value


def read_optional(read: Mapper | None, value: Any) -> Any:
    return value if read is None or value is None else read(value)


def read_items(read: Mapper, value: Any) -> Any:
    """Convert the items of a list, or the values of a map."""
    if isinstance(value, dict):
        return {key: read_optional(read, item) for key, item in value.items()}
    return [read_optional(read, item) for item in value] if isinstance(value, list) else value
