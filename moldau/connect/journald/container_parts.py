"""Joins the parts of long lines, which Docker's `journald` driver splits after 16 KiB.

Parts are joined only within one batch. A part cannot be held for the next batch, because committing a batch's offset
marks all of its entries as stored. Parts that cannot be joined are stored as separate records.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

from moldau.connect.listeners.partial_lines import JoinedLine, PartialLines, marks_of

_PREFIX = "CONTAINER_PARTIAL_"


class ContainerParts:
    """Joins the journal entries that are parts of one container log line.

    It holds at most `capacity` bytes. `report` is called for each piece of a line that could not be completed.
    """

    def __init__(self, capacity: int, report: Callable[[], None]) -> None:
        self._lines = PartialLines(capacity, 0)
        self._report = report

    @property
    def is_waiting(self) -> bool:
        """Whether any line is still waiting for more parts."""
        return self._lines.size > 0

    def add(self, entry: dict[str, Any]) -> list[dict[str, Any]]:
        """Add a journal entry, and return the entries that are now ready to be stored.

        A normal entry is returned at once. A part of a long line is held until the line is complete.
        """
        if f"{_PREFIX}ID" not in entry:
            return [entry]
        names = ("id", "ordinal", "last")
        record = {f"partial_{name}": entry.get(_PREFIX + name.upper()) for name in names}
        marks = marks_of(record | {"log": "", "container_id": entry.get("CONTAINER_ID")})
        message = entry.get("MESSAGE")  # The message is a list of bytes if Docker split the line inside a character.
        is_bytes = type(message) is list and all(type(item) is int for item in message)
        if marks is None or message is None or not (is_bytes or type(message) is str):
            return [entry]
        others = {name: value for name, value in entry.items() if name != "MESSAGE" and not name.startswith(_PREFIX)}
        text = bytes(message) if is_bytes else message.encode()
        return self._entries(self._lines.add("", marks, text, msgspec.json.encode(others)))

    def flush(self) -> list[dict[str, Any]]:
        """Stop waiting for missing parts, and return the incomplete lines as journal entries."""
        return self._entries(self._lines.flush())

    def _entries(self, lines: list[JoinedLine]) -> list[dict[str, Any]]:
        """Convert joined lines back to journal entries, and report each incomplete line."""
        for line in lines:
            if not line.is_whole:
                self._report()
        return [
            msgspec.json.decode(line.envelope) | {"MESSAGE": line.text.decode(errors="backslashreplace")} | line.marks
            for line in lines
        ]
