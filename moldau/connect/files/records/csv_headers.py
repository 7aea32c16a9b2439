"""Keeps track of which header applies to each part of a followed CSV file.

A file may have another header in the middle, which changes the columns from that line on. If a file is truncated and
continues without a header, as after `copytruncate`, it keeps its earlier columns.

Headers are stored with the offsets, because the file that had the header may be gone at the next start. A header in the
middle of a file is stored with its byte position, so that reading can resume anywhere with the right columns.
"""

from __future__ import annotations

import logging
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import NamedTuple

from moldau.connect.files.offsets import LaterHeader, StoredOffsets, printable
from moldau.connect.files.positions import LineBlock
from moldau.connect.parsing.csv_header import CsvHeader, are_names, header_marks, is_other_header
from moldau.connect.parsing.csv_lines import CsvTable
from moldau.connect.parsing.values import CsvValueParser
from moldau.core.base.log_limiter import LogLimiter

logger = logging.getLogger("moldau.connect")

_CACHED_HEADERS = 256
_STORED_CHARACTERS_MAX = 8192  # the size of a stored header is limited, because every offset includes it
_ADVICE = "If the file has no header, set parser.csv.columns and leave parser.csv.header unset"


class FileHeader(NamedTuple):
    """The parser for a CSV file's columns, and the offsets of the title and header lines to skip."""

    parser: CsvValueParser
    line_starts: Sequence[int]


class CsvHeaders:
    """Knows the CSV headers of all followed files. `stored` is the state from earlier runs."""

    def __init__(self, parser: CsvValueParser, stored: StoredOffsets) -> None:
        positions = stored.known
        # Each header is kept as CSV text. The text is empty if the header is too long or looks like data.
        self.by_generation = {generation: stored.headers.get(generation, "") for generation in positions}
        self._later = {generation: [header] for generation, header in stored.later_headers.items()}
        oldest_first = sorted(positions, key=lambda generation: positions[generation].seen_ms)
        self._newest = {positions[generation].key: generation for generation in oldest_first}
        self.are_in_files = parser.needs_header
        self._parser = parser
        self._warnings = LogLimiter(logger)
        self._choose = lru_cache(_CACHED_HEADERS)(self._chosen)
        self._parser_of = lru_cache(_CACHED_HEADERS)(lambda text: parser.with_header(*text.split("\n")))

    def sections(self, block: LineBlock) -> Iterator[LineBlock]:
        """Split a block of lines before each header line that changes the columns of the following rows."""
        parser, own_starts = self.of(block)
        header = parser.table.header
        marks = [mark.encode(block.encoding, "replace") for mark in header_marks(header)]
        if marks and all(mark in block.data for mark in marks):
            for line, start, _ in block.lines():
                if start not in own_starts and is_other_header(header, text := line.decode(errors="backslashreplace")):
                    if size := start - block.start:
                        yield block._replace(data=block.data[:size])
                    block = block._replace(data=block.data[size:], start=start)
                    header = self._change(block, header, text.removeprefix("\ufeff"))
        yield block

    def later_at(self, generation: str, end: int) -> LaterHeader | None:
        """Return the last additional CSV header before a byte position, or None.

        An additional header is a header in the middle of a file. `end` is the position. `generation` identifies the
        file.
        """
        later = self._later.get(generation, [])
        index = bisect_left(later, (end, ""))
        return later[index - 1] if index else None

    def _change(self, block: LineBlock, old: CsvHeader, line: str) -> CsvHeader:
        """Record `line` as the file's header from this block on, and return it parsed.

        If the line is too long to store with the offsets, warn and return `old`.
        """
        text = line if old.has_directives else f"sep={old.dialect.delimiter}\n{line}"
        if len(text) > _STORED_CHARACTERS_MAX:
            logger.warning("%s has a further header that is too long to be used", printable(block.key))
            return old
        if block.generation not in self._later:
            logger.warning("%s has a further header at byte %d, with new columns", printable(block.key), block.start)
        self._later.setdefault(block.generation, []).append(LaterHeader(block.start, text))
        return self._parser_of(text).table.header

    def of(self, block: LineBlock) -> FileHeader:
        """Return the CSV header that applies to a block, and remember it for the block's file.

        A new file without a header inherits the header of the previous file at its path.
        """
        if not block.header:
            return FileHeader(self._parser, [])
        if later := self.later_at(block.generation, block.start + 1):
            return FileHeader(self._parser_of(later.text), [])
        is_new = block.generation not in self.by_generation
        source = self._newest.get(block.key, "") if is_new else block.generation
        known = self.by_generation.get(source, "")
        if is_new and source in self._later:
            known = self._later[source][-1].text
        header = self._choose(block.header, block.encoding, block.newline, known)
        if header.parser.table.header.cells:
            self.by_generation[block.generation] = stored = _stored(header.parser.table.header)
            if not known and block.start > max(header.line_starts, default=0):
                self._warnings.warn(
                    "%s is read from byte %d, with the columns of its first header. Any other header before that "
                    "byte is ignored. This is logged for one file only.",
                    printable(block.key),
                    block.start,
                )
            if is_new:
                self._newest[block.key] = block.generation
                self._report(printable(block.key), header, known)
            elif known and known != stored and header.line_starts and header.line_starts[-1] < block.start:
                logger.warning(
                    "New rows of %s show that its header is in line %d. Earlier records were sent with other columns",
                    printable(block.key),
                    len(header.line_starts),
                )
        return header

    def table_of(self, block: LineBlock) -> CsvTable:
        """Return the CSV columns and dialect that apply to a block."""
        return self.of(block).parser.table

    def forget(self, key: str, generation: str) -> None:
        """Forget the CSV headers of one file (`generation`) of the log `key`."""
        self.by_generation.pop(generation, None)
        self._later.pop(generation, None)
        if self._newest.get(key) == generation:
            del self._newest[key]

    def _chosen(self, head: bytes, encoding: str, newline: str, known: str) -> FileHeader:
        """Return the header for a CSV file that begins with `head`.

        `known` is the header that was used so far. Keep `known` if the file begins with a data row that fits its
        columns. Otherwise use the file's own header.
        """
        block = LineBlock("", "", head, 0, encoding, newline)
        parser = self._parser.with_header(*block.texts())
        header = parser.table.header
        if known and known != _stored(header):
            earlier = self._parser.with_header(*known.split("\n"))
            cells = earlier.table.dialect.cells(header.text) or []
            is_row = not are_names(cells) and earlier.table.fields(header.text) is not None
            if is_row and not _share_names(cells, earlier.table.header.cells):
                return FileHeader(earlier, [])
        return FileHeader(parser, [start for _, start, _ in block.lines()[: header.line_count]])

    def _report(self, file: str, header: FileHeader, known: str) -> None:
        """Log anything unexpected about a new file's header. `known` is the previous file's header."""
        cells = header.parser.table.header.cells
        delimiter = header.parser.table.dialect.delimiter
        if delimiter != self._parser.table.dialect.delimiter:
            logger.info("The header of %s shows that its delimiter is %r", file, delimiter)
        if not header.line_starts:
            logger.warning("%s begins again without a header, so the previous columns are used", file)
        elif not known and not are_names(cells):
            logger.warning("The first row of %s is taken as its header, but looks like data. %s", file, _ADVICE)
        elif known and not _share_names(cells, self._parser.with_header(*known.split("\n")).table.header.cells):
            logger.warning("The first row of %s is taken as its header, but has only new names. %s", file, _ADVICE)


def _stored(header: CsvHeader) -> str:
    """Return a CSV header as text to store with the offsets. Return "" if the header is too long or looks like data."""
    text = f"sep={header.dialect.delimiter}\n{header.text}"
    return text if are_names(header.cells) and len(text) <= _STORED_CHARACTERS_MAX else ""


def _share_names(cells: Sequence[str], others: Sequence[str]) -> bool:
    """Return whether two CSV rows have a non-empty cell in common."""
    return not {cell.strip() for cell in cells if cell.strip()}.isdisjoint(map(str.strip, others))
