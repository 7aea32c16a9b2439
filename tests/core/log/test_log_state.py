"""Each piece of a partition log's state has one owner."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

import moldau.core
from moldau.core.log.log_reader import LogReader
from moldau.core.log.partition_log import PartitionLog

ATTRIBUTES = "|".join((*LogReader.__slots__, *PartitionLog.__slots__))
# `producers.clear` is a method of the state's owner, not of a container.
LOG_STATE = re.compile(rf"([\w.]*[._])?log\.({ATTRIBUTES})\b(?!(?<=producers)\.clear)")
MENTION = re.compile(rf"log\.({ATTRIBUTES})\b")
MUTATORS = {"append", "clear", "pop", "update"}


def foreign_writes(source: str) -> Iterator[str]:
    """The assignments to a log's attributes, and the changes to its containers."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Attribute | ast.Subscript):
            mutates = isinstance(node, ast.Attribute) and node.attr in MUTATORS
            if (mutates or not isinstance(node.ctx, ast.Load)) and LOG_STATE.match(text := ast.unparse(node)):
                yield text


@pytest.mark.slow
def test_no_module_writes_to_the_attributes_of_a_log() -> None:
    assert len(list(foreign_writes("log.offline = True; log.writes.size += 1; self._log.unsynced.clear()"))) == 3
    sources = {path: path.read_text() for path in Path(moldau.core.__file__).parent.rglob("*.py")}
    suspects = {path: source for path, source in sources.items() if MENTION.search(source)}
    writes = [(path, text) for path, source in suspects.items() for text in foreign_writes(source)]
    assert writes == []
