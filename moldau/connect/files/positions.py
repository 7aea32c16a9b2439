"""Blocks of lines and their byte positions, and the header that the quickstart's records carry.

    moldau.file.position: GENERATION START END

END is after the line terminator. The record's value is the line without its LF or CR LF, and without the byte order
mark of a file's first line. The length of [START, END) minus the value's tells which of them were there.
"""

from __future__ import annotations

import codecs
import zlib
from collections.abc import Iterator
from typing import NamedTuple

HEADER = "moldau.file.position"
CHECKSUM_BYTES = 4096

Line = tuple[bytes, int, int]  # the text, its start, and the position after its terminator

_LINE_ENDS = {1: b"\n", 2: b"\r\n"}  # by their length


class FilePosition(NamedTuple):
    """The last line read from a generation. `check` is the CRC of the first bytes of [start, end)."""

    key: str
    start: int
    end: int
    check: int
    seen_ms: int  # when that line was read


class LineBlock(NamedTuple):
    """Bytes of one generation, from `start` on: whole lines, or a piece of one that is too long or has no end yet."""

    key: str
    generation: str
    data: bytes
    start: int
    encoding: str = "utf-8"
    newline: str = "\n"  # or CR, in a file without line feeds
    header: bytes | None = None  # the generation's first lines, if the follower was asked for it
    is_skipped: bool = False  # not to be sent: it only marks the position at which reading begins
    long_line: int | None = None  # if it has only a piece of a line that is too long: where that line starts

    @property
    def feed(self) -> bytes:
        """The bytes that end a line."""
        return self.newline.encode(self.encoding)

    def lines(self) -> list[Line]:
        """The lines with their positions. Lines of UTF-8 files keep their bytes, valid or not; others become UTF-8."""
        if self.encoding != "utf-8" or self.newline != "\n":
            return self._decoded_lines()
        *whole, rest = self.data.split(b"\n")
        lines: list[Line] = []
        position = self.start
        for text in whole:
            end = position + len(text) + 1
            lines.append((text.removesuffix(b"\r"), position, end))
            position = end
        if rest:
            lines.append((rest, position, position + len(rest)))
        text, start, end = lines[0]
        if start == 0:
            lines[0] = text.removeprefix(codecs.BOM_UTF8), start, end
        return lines

    def _decoded_lines(self) -> list[Line]:
        lines: list[Line] = []
        start, feed = 0, self.feed
        for text in self.texts():
            end = _end_of_line(self.data, feed, start)
            lines.append((text.encode(errors="backslashreplace"), self.start + start, self.start + end))
            start = end
        return lines

    def texts(self) -> list[str]:
        """The lines as text. Undecodable bytes are escaped: \\xe4."""
        text = self.data.decode(self.encoding, "backslashreplace")
        if self.start == 0:
            text = text.removeprefix("\ufeff")
        lines = text.split(self.newline)
        if not lines[-1]:
            lines.pop()
        return [line.removesuffix("\r") for line in lines] if "\r" in text else lines

    @property
    def is_utf8(self) -> bool:
        """Whether the lines are text in UTF-8 that end with line feeds."""
        if self.encoding != "utf-8" or self.newline != "\n":
            return False
        try:
            return self.data.isascii() or bool(self.data.decode())
        except UnicodeDecodeError:
            return False

    def pieces(self, most: int) -> Iterator[tuple[LineBlock, list[bytes]]]:
        """The undecoded lines of a UTF-8 block, in pieces of at most `most`."""
        lines = self.data.split(b"\n")
        if not lines[-1]:
            lines.pop()
        start = 0
        for first in range(0, len(lines), most):
            some = lines[first : first + most]
            end = start + sum(map(len, some)) + len(some)
            piece = self._replace(data=self.data[start:end], start=self.start + start)
            if piece.start == 0:
                some[0] = some[0].removeprefix(codecs.BOM_UTF8)
            if b"\r" in piece.data:
                some = [line.removesuffix(b"\r") for line in some]
            yield piece, some
            start = end

    def cut(self, lines: int) -> tuple[LineBlock, LineBlock]:
        """Split after the first `lines` lines."""
        size = _end_of_lines(self.data, self.feed, lines)
        return self._replace(data=self.data[:size]), self._replace(data=self.data[size:], start=self.start + size)

    def position(self, seen_ms: int) -> FilePosition:
        """The position of its last line."""
        feed = self.feed
        first = last_line_end(self.data, feed, len(self.data) - len(feed))
        check = zlib.crc32(self.data[first : first + CHECKSUM_BYTES])
        return FilePosition(self.key, self.start + first, self.start + len(self.data), check, seen_ms)


def last_line_end(data: bytes, feed: bytes, end: int | None = None) -> int:
    """The position after the last line feed before `end`; 0 if there is none."""
    found = data.rfind(feed, 0, end)
    while found > 0 and found % len(feed):  # UTF-16: halves of two characters
        found = data.rfind(feed, 0, found + len(feed) - 1)
    return found + len(feed) if found >= 0 else 0


def whole_characters(data: bytes, encoding: str) -> int:
    """The length without a trailing incomplete character; the whole length if nothing else is left."""
    decoder = codecs.getincrementaldecoder(encoding)("replace")
    decoder.decode(data)
    return len(data) - len(decoder.getstate()[0]) or len(data)


def _end_of_lines(data: bytes, feed: bytes, lines: int) -> int:
    if len(feed) == 1:
        return len(data) - len(data.split(feed, lines)[-1])
    end = 0
    for _ in range(lines):
        if (end := _end_of_line(data, feed, end)) == len(data):
            break
    return end


def _end_of_line(data: bytes, feed: bytes, start: int) -> int:
    found = data.find(feed, start)
    while found > 0 and found % len(feed):  # UTF-16: halves of two characters
        found = data.find(feed, found + 1)
    return found + len(feed) if found >= 0 else len(data)


def position_header(generation: str, start: int, end: int) -> bytes:
    return b"%s %d %d" % (generation.encode(), start, end)


def position_of(key: str, value: bytes, header: bytes, seen_ms: int) -> tuple[str, FilePosition] | None:
    """(generation, position) from a record's key, value and header; None for an invalid header."""
    parts = header.decode(errors="replace").split(" ")
    if len(parts) != 3 or not (parts[1].isdigit() and parts[2].isdigit()):
        return None
    start, end = int(parts[1]), int(parts[2])
    around = end - start - len(value)
    mark = codecs.BOM_UTF8 if start == 0 and around >= len(codecs.BOM_UTF8) else b""
    line_end = _LINE_ENDS.get(around - len(mark), b"")
    content = (mark + value)[:CHECKSUM_BYTES] + line_end
    return parts[0], FilePosition(key, start, end, zlib.crc32(content[:CHECKSUM_BYTES]), seen_ms)
