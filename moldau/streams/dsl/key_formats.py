"""Lists the formats of record keys, and checks `key_format` and `key_type`. Does not import polars."""

from __future__ import annotations

from datetime import date, datetime
from decimal import Decimal
from struct import Struct
from typing import Any
from uuid import UUID

from moldau.streams.dsl.topology import FORMATS

# The binary layouts that the serializers of Kafka's Java client write.
JAVA_NUMBERS = {
    "long": Struct(">q"),
    "int": Struct(">i"),
    "short": Struct(">h"),
    "double": Struct(">d"),
    "float": Struct(">f"),
}
KEY_FORMATS = (*JAVA_NUMBERS, *FORMATS)

KeyType = type | tuple[type, ...]


def check_key_format(key_format: str | None, key_type: Any = str) -> None:
    """Raise ValueError or TypeError if `key_format` is unknown or cannot be used with `key_type`."""
    if key_format is not None and key_format not in KEY_FORMATS:
        raise ValueError(f"key_format must be one of {', '.join(map(repr, KEY_FORMATS))}, not {key_format!r}")
    if not isinstance(key_type, type) or key_type in (dict, list, tuple):
        raise TypeError(f"key_type must be a type such as int, or a class with a field for each part, not {key_type!r}")
    if key_type is not str and key_format not in FORMATS:
        raise ValueError(f"key_type needs one of these as key_format: {', '.join(map(repr, FORMATS))}")


def checked_key_types(key_type: KeyType) -> tuple[type, ...]:
    """Return the key's types as a tuple, with several entries for a composite key.

    Raise TypeError if a type is not supported.
    """
    kinds = key_type if isinstance(key_type, tuple) else (key_type,)
    if any(kind not in (str, int, Decimal, datetime, date, UUID) for kind in kinds):
        raise TypeError(
            "key_type must be str, int, Decimal, datetime, date, UUID or a tuple of these, "
            f"written as (str, Decimal), not {key_type!r}"
        )
    return kinds
