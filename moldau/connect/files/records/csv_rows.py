"""Splits blocks of a CSV file into rows, which span several lines if a quoted cell has line breaks.

If a quote is still open at the end of the file, the row is held back for a while, because more lines may follow.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from moldau.connect.files.multiline import Assembler, joined_lines, lines_of
from moldau.connect.files.positions import LineBlock
from moldau.connect.parsing.csv_lines import CsvTable


@dataclass(eq=False, kw_only=True)
class CsvRowAssembler(Assembler):
    """Joins lines into CSV rows for all followed files. `table_of` returns the columns and dialect for a block."""

    table_of: Callable[[LineBlock], CsvTable]

    def whole(self, block: LineBlock, now_ms: int) -> list[LineBlock]:
        """Add a block, and return the blocks whose rows are now complete. Hold back a row with an open quote."""
        complete = []
        if held := self._held.pop(block.generation, None):
            if held[0].start + len(held[0].data) == block.start and held[0].newline == block.newline:
                block = block._replace(data=held[0].data + block.data, start=held[0].start)
            else:  # The blocks are not adjacent: the newline between them was written late, and was skipped.
                complete.append(held[0])
        if self._has_quotes(block) and (first_open := self._row_starts(block, block.texts())[1]) is not None:
            done, rest = block.cut(first_open)
            if len(rest.data) < self.most_bytes:
                self._held[block.generation] = rest, now_ms
                return [*complete, done] if done.data else complete
            self.too_long(block.key)
        return [*complete, block]

    def split(self, block: LineBlock, most: int) -> Iterator[tuple[LineBlock, Sequence[str]]]:
        """Split a block into pieces, and yield each with its CSV rows.

        The argument `most` limits the rows per piece.
        """
        if not self._has_quotes(block):
            return lines_of(block, most)
        lines = block.texts()
        return joined_lines(block, lines, self._row_starts(block, lines)[0], most)

    def _has_quotes(self, block: LineBlock) -> bool:
        quote = self.table_of(block).dialect.quote
        return bool(quote) and quote.encode(block.encoding, "replace") in block.data

    def _row_starts(self, block: LineBlock, lines: Sequence[str]) -> tuple[list[int], int | None]:
        """Return the line index at which each CSV row starts, and the index of the first unfinished row.

        A row is unfinished if its quote is still open after the last line. The second result is None if there is no
        such row.
        """
        table = self.table_of(block)
        starts = []
        first_open = None
        index = 0
        while index < len(lines):
            starts.append(index)
            end = table.dialect.row_end(lines, index, table.width)
            if end is None and first_open is None:
                first_open = index
            if end is None or (end > index + 1 and table.fields("\n".join(lines[index:end])) is None):
                end = index + 1
            index = end
        return starts, first_open
