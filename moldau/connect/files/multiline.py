"""Splits blocks into record values: single lines, or multiline events such as a log line with its traceback.

An event is a line that `begins` accepts, plus the lines up to the next one. A file's last event may continue, so it
is held back until the next one begins, also in the file that follows a rotation, or `wait_ms` has passed. Its position
is not stored meanwhile, so a restart reads it again.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterator, Sequence
from itertools import pairwise

from moldau.connect.files.positions import LineBlock, last_line_end
from moldau.connect.records import Texts

MAX_EVENT_BYTES = 1 << 19


def lines_of(block: LineBlock, most: int) -> Iterator[tuple[LineBlock, Sequence[str]]]:
    """The lines, in pieces of at most `most`."""
    if block.is_utf8:  # the usual case, which needs no decoding
        for piece, lines in block.pieces(most):
            yield piece, Texts(lines)
        return
    texts = block.texts()
    for first in range(0, len(texts), most):
        piece, block = block.cut(most) if len(texts) - first > most else (block, block)
        yield piece, texts[first : first + most]


def joined_lines(
    block: LineBlock, lines: Sequence[str], starts: Sequence[int], most: int
) -> Iterator[tuple[LineBlock, list[str]]]:
    """The events that begin at the lines `starts` of the block, in pieces of at most `most`."""
    starts = [*starts, len(lines)]
    for first in range(0, len(starts) - 1, most):
        bounds = starts[first : first + most + 1]
        piece, block = block.cut(bounds[-1] - bounds[0])
        yield piece, ["\n".join(lines[start:end]) for start, end in pairwise(bounds)]


class Assembler(ABC):
    """Joins lines into events, and holds back each file's last event while it may continue."""

    def __init__(self, wait_ms: int) -> None:
        self._wait_ms = wait_ms
        self._held: dict[str, tuple[LineBlock, int]] = {}  # by generation, with the time at which the last line came

    @property
    def waiting(self) -> bool:
        """Whether an event is held back."""
        return bool(self._held)

    @property
    def generations(self) -> Collection[str]:
        """The generations with an event held back."""
        return self._held.keys()

    @abstractmethod
    def whole(self, block: LineBlock, now_ms: int) -> list[LineBlock]:
        """The complete events, including what was held back before them."""

    @abstractmethod
    def split(self, block: LineBlock, most: int) -> Iterator[tuple[LineBlock, Sequence[str]]]:
        """The events, in pieces of at most `most`."""

    def overdue(self, now_ms: int) -> list[LineBlock]:
        """Release the held events that have not grown for `wait_ms`."""
        late = [name for name, (_, since_ms) in self._held.items() if now_ms - since_ms >= self._wait_ms]
        return [self._held.pop(name)[0] for name in late]


class MultilineAssembler(Assembler):
    """Assembles the multiline events of all followed files. `has_ended` tells that a block's file is complete."""

    def __init__(
        self, begins: Callable[[str], object], wait_ms: int, has_ended: Callable[[LineBlock], bool] = lambda _: True
    ) -> None:
        super().__init__(wait_ms)
        self._begins = begins
        self._has_ended = has_ended
        self._held_by_key: dict[str, list[str]] = {}  # the generations in `_held`

    def whole(self, block: LineBlock, now_ms: int) -> list[LineBlock]:
        found = self._release_rotated(block)
        known = 0  # bytes of the held event, whose lines were already matched
        if held := self._held.pop(block.generation, None):
            self._forget(held[0])
            if held[0].start + len(held[0].data) == block.start and held[0].newline == block.newline:
                known = last_line_end(held[0].data, block.feed)
                block = block._replace(data=held[0].data + block.data, start=held[0].start)
            else:  # its last line had no line end, which was skipped since
                found.append(held[0])
        new = block._replace(data=block.data[known:], start=block.start + known)
        lines, first = new.texts(), 0 if known else 1
        last = next((number for number in range(len(lines) - 1, first - 1, -1) if self._begins(lines[number])), None)
        size = 0 if last is None else known + len(new.cut(last)[0].data)
        done = block._replace(data=block.data[:size])
        rest = block._replace(data=block.data[size:], start=block.start + size)
        if len(rest.data) >= MAX_EVENT_BYTES:
            return [*found, block]
        self._held[block.generation] = rest, now_ms
        self._held_by_key.setdefault(block.key, []).append(block.generation)
        return [*found, done] if size else found

    def overdue(self, now_ms: int) -> list[LineBlock]:
        blocks = super().overdue(now_ms)
        for block in blocks:
            self._forget(block)
        return blocks

    def split(self, block: LineBlock, most: int) -> Iterator[tuple[LineBlock, list[str]]]:
        lines = block.texts()
        starts = [0, *(number for number, line in enumerate(lines) if number and self._begins(line))]
        return joined_lines(block, lines, starts, most)

    def _release_rotated(self, block: LineBlock) -> list[LineBlock]:
        """The last events of the rotations of a block's file, which must precede the block's own events."""
        others = [self._held[name][0] for name in self._held_by_key.get(block.key, ()) if name != block.generation]
        ended = list(filter(self._has_ended, others))
        for held in ended:
            del self._held[held.generation]
            self._forget(held)
        return ended

    def _forget(self, held: LineBlock) -> None:
        self._held_by_key[held.key].remove(held.generation)
        if not self._held_by_key[held.key]:
            del self._held_by_key[held.key]
