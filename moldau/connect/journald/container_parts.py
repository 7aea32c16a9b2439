"""Docker's `journald` driver splits a line above 16 KiB. The source joins the parts if one poll finds them all.

Otherwise it stores the pieces, warns, and counts `incomplete_lines`.

Implementation:
Only the entries of one batch are joined, because the batch's offset says that all of them are stored.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

from moldau.connect.listeners.partial_lines import JoinedLine, PartialLines, marks_of

_PREFIX = "CONTAINER_PARTIAL_"


class ContainerParts:
    """Holds at most `capacity` bytes. `report` is called for each piece of a line that is not whole."""

    def __init__(self, capacity: int, report: Callable[[], None]) -> None:
        self._lines = PartialLines(capacity, 0)
        self._report = report

    @property
    def is_waiting(self) -> bool:
        return self._lines.size > 0

    def add(self, entry: dict[str, Any]) -> list[dict[str, Any]]:
        """Take an entry. Returns those that are ready: itself if it is no part."""
        if f"{_PREFIX}ID" not in entry:
            return [entry]
        names = ("id", "ordinal", "last")
        record = {f"partial_{name}": entry.get(_PREFIX + name.upper()) for name in names}
        marks = marks_of(record | {"log": "", "container_id": entry.get("CONTAINER_ID")})
        message = entry.get("MESSAGE")  # a list of bytes if Docker has cut a character
        is_bytes = type(message) is list and all(type(item) is int for item in message)
        if marks is None or message is None or not (is_bytes or type(message) is str):
            return [entry]
        others = {name: value for name, value in entry.items() if name != "MESSAGE" and not name.startswith(_PREFIX)}
        text = bytes(message) if is_bytes else message.encode()
        return self._entries(self._lines.add("", marks, text, msgspec.json.encode(others)))

    def flush(self) -> list[dict[str, Any]]:
        """What there is of the incomplete lines."""
        return self._entries(self._lines.flush())

    def _entries(self, lines: list[JoinedLine]) -> list[dict[str, Any]]:
        for line in lines:
            if not line.is_whole:
                self._report()
        return [
            msgspec.json.decode(line.envelope) | {"MESSAGE": line.text.decode(errors="backslashreplace")} | line.marks
            for line in lines
        ]
