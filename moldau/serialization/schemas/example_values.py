"""Holds the sample values and the size limit that are used to generate an example record from a schema.

The generators for Avro, Protobuf and JSON Schema share them. The console's produce form shows the examples.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime
from typing import Final

from moldau.serialization.schemas import limits
from moldau.serialization.schemas.errors import SchemaError

UUID: Final = "123e4567-e89b-12d3-a456-426614174000"
EMAIL: Final = "ann@example.com"
URL: Final = "https://example.com/"

_WORDS: Final = re.compile(r"[A-Z]?[a-z]+|[A-Z]+")
_BY_LAST_WORD: Final = {"email": EMAIL, "url": URL, "uri": URL, "uuid": UUID, "currency": "EUR", "ip": "192.0.2.1"}


class ExampleBudget:
    """Limits the size of a generated example. Types that are used in many places could make it exponentially large."""

    def __init__(self) -> None:
        self._values = 0

    @property
    def is_low(self) -> bool:
        """Whether optional values should be left out from now on."""
        return self._values > limits.MAX_EXAMPLE_VALUES

    def spend(self, values: int = 1) -> None:
        """Count generated values, and raise SchemaError if there are too many."""
        self._values += values
        if self._values > limits.MAX_EXAMPLE_STEPS:
            raise SchemaError(f"the schema is too large for an example: over {limits.MAX_EXAMPLE_STEPS:,} values")


def text_for(field: str) -> str:
    """Return an example string that suits a field's name."""
    words = _WORDS.findall(field)
    return _BY_LAST_WORD.get(words[-1].lower(), field) if words else "text"


def timestamp_text(now_ms: int) -> str:
    """Format a time as RFC 3339, in whole seconds."""
    return datetime.fromtimestamp(now_ms // 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
