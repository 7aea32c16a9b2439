"""Finds and escapes the cells of a CSV file that a spreadsheet would run as formulas."""

from __future__ import annotations

import mmap
import os
import re
import shutil
from collections.abc import Iterator
from typing import BinaryIO

from moldau.cli.common.output import message

_SEPARATORS = {".csv": b",", ".tsv": b"\t"}
_CELL = rb"""(?x) (?<![^SEPARATOR\n]) (?:
    " ([-=+@\t\r])? [^"]* (?:""[^"]*)* "  # a quoted cell is matched whole, because it may contain separators
  | (?! [SEPARATOR] | -(?:[\d.]+(?:e[-+]?\d+)?|inf|nan) [SEPARATOR\r\n] ) ([-=+@\t])  # a negative number is no formula
)"""


def warn_of_formulas(path: str, advice: str) -> None:
    """Print a warning if `path` is a .csv or .tsv file with formulas."""
    if count := sum(1 for _ in _formula_offsets(path)):
        cells = "1 cell as a formula" if count == 1 else f"{count} cells as formulas"
        message(f"warning: a spreadsheet would run {cells} (text that starts with =, +, - or @); {advice}")


def copy_escaped(path: str, target: BinaryIO) -> None:
    """Copy a CSV file, with an apostrophe before each formula."""
    with open(path, "rb") as source:
        for offset in _formula_offsets(path):
            while piece := source.read(min(offset - source.tell(), 1 << 20)):
                target.write(piece)
            target.write(b"'")
        shutil.copyfileobj(source, target)


def _formula_offsets(path: str) -> Iterator[int]:
    """Yield the byte offset of each cell in a CSV or TSV file that a spreadsheet would run as a formula."""
    separator = _SEPARATORS.get(os.path.splitext(path)[1].lower())
    if separator and os.path.isfile(path) and os.path.getsize(path):
        with open(path, "rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
            for cell in re.finditer(_CELL.replace(b"SEPARATOR", separator), content):
                if cell.lastindex:
                    yield cell.start(cell.lastindex)
