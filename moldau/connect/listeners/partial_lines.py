"""Docker sends a line above 16 KiB in parts. The listener joins them before the parser and the transforms run.

That also works through Fluentd or Fluent Bit. A chunk with a waiting part is acknowledged when that line is committed.
A joined record has no `partial_*` fields. A piece that could not be joined has `partial_ordinal` and `partial_last`,
keeps all its text in `message`, and is counted as `incomplete_lines`.

- Waiting parts are stored as pieces after `container.partial.wait.ms`, at a stop, or if they take more than half of
  `queue.max.bytes`.
- With `fluentd-request-ack=true`, Docker sends a part only when the previous part is stored, so no line is joined. To
  get both acknowledgements and whole lines, send through Fluent Bit or Fluentd.

Implementation:
The parts of a line may come over several connections, out of order, or twice. They are bytes, because Docker also cuts
within a character. Time is an argument, and nothing here is thread-safe.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import groupby
from typing import Any, NamedTuple

MARKS = ("partial_message", "partial_id", "partial_ordinal", "partial_last")
_LINE_BYTES, _PART_BYTES = 1024, 128  # what Python needs for them besides their content
_REMEMBERED_PARTS = 10_000  # that were taken last, and are recognized if they are resent


class PartMarks(NamedTuple):
    """Which part of which line a record is."""

    line: tuple[str, ...]
    ordinal: int  # from 1
    is_last: bool


class JoinedLine(NamedTuple):
    """Consecutive parts. `envelope` is what was added with the line's first part."""

    sender: str
    envelope: bytes
    text: bytes
    ordinal: int  # of its first part
    is_last: bool  # whether it has the line's end

    @property
    def is_whole(self) -> bool:
        return self.ordinal == 1 and self.is_last

    @property
    def marks(self) -> dict[str, str]:
        """The fields by which a transform knows where the text is cut, in Docker's form."""
        return (
            {} if self.is_whole else {"partial_ordinal": str(self.ordinal), "partial_last": str(self.is_last).lower()}
        )


@dataclass(slots=True, eq=False)
class WaitingLine:
    """The parts that have come of one line."""

    key: tuple[str, ...]
    sender: str
    envelope: bytes
    size: int
    parts: dict[int, bytes] = field(default_factory=dict)
    count: int | None = None  # of all its parts, once the last has come
    active_ms: int = 0
    is_released: bool = False


def marks_of(record: dict[str, Any]) -> PartMarks | None:
    """None unless the record is a part with valid marks."""
    line_id, ordinal = record.get("partial_id"), str(record.get("partial_ordinal"))
    if type(line_id) is not str or type(record.get("log")) is not str:
        return None
    if not (ordinal.isdecimal() and len(ordinal) < 10 and int(ordinal)):
        return None
    line = line_id, str(record.get("container_id")), str(record.get("source"))
    return PartMarks(line, int(ordinal), record.get("partial_last") in ("true", True))


class PartialLines:
    """Holds at most `capacity` bytes. A line waits for `wait_ms` after each of its parts."""

    def __init__(self, capacity: int, wait_ms: int) -> None:
        self.size = 0
        self.wait_ms = wait_ms
        self._capacity = capacity
        self._now_ms = 0
        self._lines: dict[tuple[str, ...], WaitingLine] = {}  # the one that got a part last comes last
        self._taken: dict[int, None] = {}  # the hashes of recent parts

    def add(self, sender: str, marks: PartMarks, text: bytes, envelope: bytes) -> list[JoinedLine]:
        """Take a part. Returns the line that it completes, and the lines that must make room for it."""
        key, released = (sender, *marks.line), list[JoinedLine]()
        digest = hash((key, marks.ordinal, text, envelope))
        if digest in self._taken:  # its ack was lost, and its line may be complete already
            return released
        self._taken[digest] = None
        if len(self._taken) > _REMEMBERED_PARTS:
            del self._taken[next(iter(self._taken))]
        if key in self._lines and self._lines[key].parts.get(marks.ordinal, text) != text:
            released += self._release(key)  # not a resent part, so it belongs to another line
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
        """Those of a sender's lines that are incomplete. A name is a `PartMarks.line`."""
        return [line for name in names if (line := self._lines.get((sender, *name))) is not None]

    def advance(self, elapsed_ms: int) -> list[JoinedLine]:
        """Let time pass. Returns what there is of the lines that have waited long enough."""
        overdue = [key for key, line in self._lines.items() if self._now_ms - line.active_ms >= self.wait_ms]
        self._now_ms += elapsed_ms  # afterwards, because a part may have come at the very end of that time
        return [joined for key in overdue for joined in self._release(key)]

    def flush(self, lines: Iterable[WaitingLine] | None = None) -> list[JoinedLine]:
        """What there is of these lines, or of all."""
        lines = list(self._lines.values()) if lines is None else lines
        return [joined for line in lines if not line.is_released for joined in self._release(line.key)]

    def _release(self, key: tuple[str, ...]) -> Iterator[JoinedLine]:
        """The text on the two sides of a missing part is not joined."""
        line = self._lines.pop(key)
        self.size -= line.size
        line.is_released = True
        for _, numbered in groupby(enumerate(sorted(line.parts)), lambda pair: pair[1] - pair[0]):
            ordinals = [ordinal for _, ordinal in numbered]
            text = b"".join(map(line.parts.__getitem__, ordinals))
            yield JoinedLine(line.sender, line.envelope, text, ordinals[0], ordinals[-1] == line.count)
