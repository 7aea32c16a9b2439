"""Splits blocks into record values: single lines, or multiline events such as a log line with its traceback.

An event starts at a line that matches the start pattern, and ends before the next such line. A file's last event may
still grow, so it is held back until the next event begins or `wait_ms` has passed. After a rotation, the next event may
be in the new file. The position of a held event is not stored, so a restart reads the event again.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise

from moldau.connect.files.following.follow_context import MAX_LINE_BYTES
from moldau.connect.files.positions import LineBlock, last_line_end
from moldau.connect.records import Texts


def lines_of(block: LineBlock, most: int) -> Iterator[tuple[LineBlock, Sequence[str]]]:
    """Split a block into pieces, and yield each with its lines. The argument `most` limits the lines per piece."""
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
    """Join a block's lines into multiline events, which begin at the line indexes in `starts`.

    Yield the events in groups, each with the piece of the block that it covers. The argument `most` limits the events
    per group.
    """
    starts = [*starts, len(lines)]
    for first in range(0, len(starts) - 1, most):
        bounds = starts[first : first + most + 1]
        piece, block = block.cut(bounds[-1] - bounds[0])
        yield piece, ["\n".join(lines[start:end]) for start, end in pairwise(bounds)]


@dataclass(eq=False)
class Assembler(ABC):
    """Joins lines into events, and holds back each file's last event while it may continue.

    An event that reaches `most_bytes` is ended early, and `too_long` is called with the file's key.
    """

    wait_ms: int
    most_bytes: int = MAX_LINE_BYTES
    too_long: Callable[[str], None] = lambda _: None

    def __post_init__(self) -> None:
        # The held event of each file, and the time at which its last line was read. The key is the file's generation,
        # an id of its content that survives a rename.
        self._held: dict[str, tuple[LineBlock, int]] = {}

    @property
    def waiting(self) -> bool:
        """Whether an event is held back."""
        return bool(self._held)

    @property
    def generations(self) -> Collection[str]:
        """The generations (ids of file contents) of the files whose last event is held back."""
        return self._held.keys()

    @abstractmethod
    def whole(self, block: LineBlock, now_ms: int) -> list[LineBlock]:
        """Add a block, and return the blocks whose events are now complete. Hold back an unfinished last event."""

    @abstractmethod
    def split(self, block: LineBlock, most: int) -> Iterator[tuple[LineBlock, Sequence[str]]]:
        """Split a block into pieces, and yield each with its events.

        The argument `most` limits the events per piece.
        """

    def overdue(self, now_ms: int) -> list[LineBlock]:
        """Release the held events that have not grown for `wait_ms`."""
        late = [name for name, (_, since_ms) in self._held.items() if now_ms - since_ms >= self.wait_ms]
        return list(map(self._release, late))

    def before(self, piece: LineBlock) -> list[LineBlock]:
        """Release the held events that must be sent before this piece of an overlong line."""
        return [self._release(piece.generation)] if piece.generation in self._held else []

    def _release(self, generation: str) -> LineBlock:
        """Remove and return the event that is held back for a file. `generation` identifies the file's content."""
        return self._held.pop(generation)[0]


@dataclass(eq=False, kw_only=True)
class MultilineAssembler(Assembler):
    """Joins lines into events that start at each line that `begins` accepts.

    `has_ended` returns whether a block's file was rotated or deleted, and has been read to its end.
    """

    begins: Callable[[str], object]
    has_ended: Callable[[LineBlock], bool] = lambda _: True

    def __post_init__(self) -> None:
        super().__post_init__()
        self._held_by_key: dict[str, list[str]] = {}  # the keys of `_held`, grouped by the file's record key

    def whole(self, block: LineBlock, now_ms: int) -> list[LineBlock]:
        """Add a block, and return the blocks whose events are now complete. Hold back the last event."""
        complete = self._release_rotated(block)
        known = 0  # the length of the held lines, which need not be matched again
        if block.generation in self._held:
            held = self._release(block.generation)
            if held.start + len(held.data) == block.start and held.newline == block.newline:
                known = last_line_end(held.data, block.feed)
                block = block._replace(data=held.data + block.data, start=held.start)
            else:  # The blocks are not adjacent: the newline between them was written late, and was skipped.
                complete.append(held)
        new = block._replace(data=block.data[known:], start=block.start + known)
        lines = new.texts()
        first = 0 if known else 1
        last = next((number for number in range(len(lines) - 1, first - 1, -1) if self.begins(lines[number])), None)
        size = 0 if last is None else known + len(new.cut(last)[0].data)
        done = block._replace(data=block.data[:size])
        rest = block._replace(data=block.data[size:], start=block.start + size)
        if len(rest.data) >= self.most_bytes:
            self.too_long(block.key)
            return [*complete, block]
        self._held[block.generation] = rest, now_ms
        self._held_by_key.setdefault(block.key, []).append(block.generation)
        return [*complete, done] if size else complete

    def before(self, piece: LineBlock) -> list[LineBlock]:
        """Release the held events that must be sent before this piece of an overlong line.

        These include the last events of rotated files that have been read to their end.
        """
        return self._release_rotated(piece) + super().before(piece)

    def split(self, block: LineBlock, most: int) -> Iterator[tuple[LineBlock, list[str]]]:
        """Split a block into pieces, and yield each with its events.

        The argument `most` limits the events per piece.
        """
        lines = block.texts()
        starts = [0, *(number for number, line in enumerate(lines) if number and self.begins(line))]
        return joined_lines(block, lines, starts, most)

    def _release_rotated(self, block: LineBlock) -> list[LineBlock]:
        """Release the last events of this log's rotated files, so that they are sent before `block`.

        Only files that have been read to their end are considered.
        """
        others = [self._held[name][0] for name in self._held_by_key.get(block.key, ()) if name != block.generation]
        return [self._release(held.generation) for held in others if self.has_ended(held)]

    def _release(self, generation: str) -> LineBlock:
        """Remove and return the lines of a file that were held back to form a multiline event."""
        held = super()._release(generation)
        self._held_by_key[held.key].remove(generation)
        if not self._held_by_key[held.key]:
            del self._held_by_key[held.key]
        return held
