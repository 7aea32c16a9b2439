"""Recognizes Debezium's placeholder for a large value that an update did not change."""

from __future__ import annotations

import base64
import hashlib
import uuid
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

PLACEHOLDER = "__debezium_unavailable_value"
# This header marks the new row of a key change that has a placeholder, because capture could no longer find the row.
# A later record removes or replaces the row, so a reader can continue without the value.
SUPERSEDED = ("moldau.superseded", b"true")


class Placeholder:
    """The marker that replaces a large unchanged value in a change event, in its form for each type."""

    def __init__(self, setting: str) -> None:
        """Derive all forms from the configured text. Raise ValueError if a `hex:` setting is invalid."""
        content = bytes.fromhex(setting[4:]) if setting.startswith("hex:") else setting.encode()
        self.text = text = content.decode(errors="replace")
        # Bytes arrive as text if the record has no schema or binary.handling.mode says so. Match those forms too.
        texts = [text, base64.b64encode(content).decode(), base64.urlsafe_b64encode(content).decode(), content.hex()]
        texts.append(msgspec.json.encode({text: text}).decode())
        name = str(uuid.UUID(bytes=hashlib.md5(content, usedforsecurity=False).digest(), version=3))
        numbers = list(memoryview(content).cast("b"))
        self.forms: Mapping[type, Sequence[Any]] = {
            str: list(dict.fromkeys(texts)),
            bytes: [content],
            list: [*([form] for form in (*texts, content, name)), numbers],
            dict: [{text: text}],
        }

    def fields(self, row: Mapping[str, Any]) -> list[str]:
        """Return the names of the fields of `row` that hold the placeholder."""
        forms = self.forms
        return [name for name, value in row.items() if type(value) in forms and value in forms[type(value)]]
