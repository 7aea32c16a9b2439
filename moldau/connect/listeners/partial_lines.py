"""Joins the parts of long log lines. Docker splits any line above 16 KiB into parts.

The parts may arrive over several connections, out of order, or twice. They are kept as bytes, because Docker may split
within a character.

If an incomplete line waits too long or takes too much memory, it is passed on in *pieces*. For example, if only parts
1, 2 and 4 have arrived, one piece has parts 1 and 2, and another has part 4.

The caller supplies the time. Nothing here is thread-safe.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import groupby
from typing import Any, NamedTuple

MARKS = ("partial_message", "partial_id", "partial_ordinal", "partial_last")
_LINE_BYTES, _PART_BYTES = 1024, 128  # Python's memory overhead for a line and for a part
_REMEMBERED_PARTS = 10_000  # this many recent parts are recognized if they are resent


class PartMarks(NamedTuple):
    """Identifies a partial record's log line, and the record's place in that line."""

    line: tuple[str, ...]
    ordinal: int  # from 1
    is_last: bool


class JoinedLine(NamedTuple):
    """A log line that Docker has split, with its parts joined again. The line may still be incomplete.

    `envelope` holds the record's fields other than the text. They come from the part that arrived first.
    """

    sender: str
    envelope: bytes
    text: bytes
    ordinal: int  # the number of the first part in this piece
    is_last: bool  # whether this piece includes the end of the line

    @property
    def is_whole(self) -> bool:
        return self.ordinal == 1 and self.is_last

    @property
    def marks(self) -> dict[str, str]:
        """Docker's `partial_*` fields for an incomplete line, which tell transforms where the text is cut."""
        return (
            {} if self.is_whole else {"partial_ordinal": str(self.ordinal), "partial_last": str(self.is_last).lower()}
        )


@dataclass(slots=True, eq=False)
class WaitingLine:
    """The parts of one line that have arrived so far."""

    key: tuple[str, ...]
    sender: str
    envelope: bytes
    size: int
    parts: dict[int, bytes] = field(default_factory=dict)
    count: int | None = None  # the total number of parts, known once the last part has arrived
    active_ms: int = 0
    is_released: bool = False


def marks_of(record: dict[str, Any]) -> PartMarks | None:
    """Return the line id and part number of a record that is part of a split Docker line.

    Return None for other records, and if the `partial_*` fields are invalid.
    """
    line_id = record.get("partial_id")
    ordinal = str(record.get("partial_ordinal"))
    if type(line_id) is not str or type(record.get("log")) is not str:
        return None
    if not (ordinal.isdecimal() and len(ordinal) < 10 and int(ordinal)):
        return None
    line = line_id, str(record.get("container_id")), str(record.get("source"))
    return PartMarks(line, int(ordinal), record.get("partial_last") in ("true", True))


class PartialLines:
    """Collects the parts of split lines until each line is complete.

    It holds at most `capacity` bytes. After each part, a line waits up to `wait_ms` for the next part.
    """

    def __init__(self, capacity: int, wait_ms: int) -> None:
        self.size = 0
        self.wait_ms = wait_ms
        self._capacity = capacity
        self._now_ms = 0
        self._lines: dict[tuple[str, ...], WaitingLine] = {}  # ordered by the arrival of their latest part
        self._taken: dict[int, None] = {}  # Detects resent parts. The keys are the hashes of recent parts.

    def add(self, sender: str, marks: PartMarks, text: bytes, envelope: bytes) -> list[JoinedLine]:
        """Add a part of a line. Return the line if it is now complete, and any lines evicted to make room."""
        key = (sender, *marks.line)
        released = list[JoinedLine]()
        digest = hash((key, marks.ordinal, text, envelope))
        if digest in self._taken:  # Ignore a part that was resent after a lost acknowledgement.
            return released
        self._taken[digest] = None
        if len(self._taken) > _REMEMBERED_PARTS:
            del self._taken[next(iter(self._taken))]
        if key in self._lines and self._lines[key].parts.get(marks.ordinal, text) != text:
            # The same part number with a different text begins a new line, so release the old line.
            released += self._release(key)
        line = self._lines.pop(key, None)
        if line is None:
            line = WaitingLine(key, sender, envelope, _LINE_BYTES + len(envelope) + sum(map(len, key)))
            self.size += line.size
        self._lines[key], line.active_ms = line, self._now_ms
        if marks.ordinal not in line.parts:
            line.parts[marks.ordinal] = text
            line.size += len(text) + _PART_BYTES
            self.size += len(text) + _PART_BYTES
        if marks.is_last:
            line.count = marks.ordinal
        if len(line.parts) == line.count:
            released += self._release(key)
        while self.size > self._capacity:
            released += self._release(next(iter(self._lines)))
        return released

    def waiting(self, sender: str, names: Iterable[tuple[str, ...]]) -> list[WaitingLine]:
        """Return the lines of `sender` that are listed in `names` and still incomplete.

        A name is a `PartMarks.line`.
        """
        return [line for name in names if (line := self._lines.get((sender, *name))) is not None]

    def advance(self, elapsed_ms: int) -> list[JoinedLine]:
        """Advance the clock, and stop waiting for the split lines that have timed out. Return their pieces so far."""
        overdue = [key for key, line in self._lines.items() if self._now_ms - line.active_ms >= self.wait_ms]
        # Advance the clock only after the timeout check. A part may have arrived just now, so the elapsed time must not
        # count as waiting time for its line yet.
        self._now_ms += elapsed_ms
        return [joined for key in overdue for joined in self._release(key)]

    def flush(self, lines: Iterable[WaitingLine] | None = None) -> list[JoinedLine]:
        """Stop waiting for the rest of these split lines, or of all lines. Return what has arrived of them."""
        lines = list(self._lines.values()) if lines is None else lines
        return [joined for line in lines if not line.is_released for joined in self._release(line.key)]

    def _release(self, key: tuple[str, ...]) -> Iterator[JoinedLine]:
        """Stop waiting for a split line, and yield what has arrived. Parts with consecutive numbers are joined."""
        line = self._lines.pop(key)
        self.size -= line.size
        line.is_released = True
        for _, numbered in groupby(enumerate(sorted(line.parts)), lambda pair: pair[1] - pair[0]):
            ordinals = [ordinal for _, ordinal in numbered]
            text = b"".join(map(line.parts.__getitem__, ordinals))
            yield JoinedLine(line.sender, line.envelope, text, ordinals[0], ordinals[-1] == line.count)
