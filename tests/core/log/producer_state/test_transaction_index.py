"""The index of aborted transactions of a segment."""

from __future__ import annotations

import pytest

from moldau.core.log.producer_state.transaction_index import ENTRY, AbortedTransaction, TransactionIndex, encode_aborted
from moldau.core.log.segments.indexes import OffsetIndex
from tests.support.faults.memory_files import MemoryFiles

ENTRIES = [AbortedTransaction(n, 7, n + 5, n + 6) for n in range(0, 30, 10)]


def an_index() -> tuple[MemoryFiles, TransactionIndex]:
    files = MemoryFiles()
    files.make_directory("/d.index")
    index = TransactionIndex(files, OffsetIndex(files, "/d.index", "0.index", 0))
    for entry in ENTRIES:
        index.append(entry)
    return files, index


def test_since_returns_the_transactions_that_end_at_or_after_an_offset() -> None:
    _, index = an_index()
    assert index.since(0) == ENTRIES
    assert index.since(15) == ENTRIES[1:]
    assert index.since(16) == ENTRIES[2:]
    assert index.since(99) == []


def test_the_index_reloads_what_was_flushed_and_not_truncated() -> None:
    files, index = an_index()
    content = index.unflushed(25)
    assert content == encode_aborted(ENTRIES[:2])
    files.write_file(index.path, content)
    index.mark_flushed(len(content))
    assert (index.flushed, index.unflushed(99)) == (2, encode_aborted(ENTRIES[2:]))
    index.truncate(25)
    assert (index.entries, index.flushed) == (ENTRIES[:2], 2)
    index.truncate(10)
    files.crash()
    assert files.read_file(index.path) == encode_aborted(ENTRIES[:1]), "a power loss brings nothing back"
    again = TransactionIndex(files, OffsetIndex(files, "/d.index", "0.index", 0))
    again.load()
    assert (again.entries, again.flushed) == (ENTRIES[:1], 1)


@pytest.mark.parametrize("tail", [b"\0" * ENTRY.size, encode_aborted(ENTRIES[2:])[:20], b"\0" * 50])
def test_a_torn_tail_costs_no_earlier_entry(tail: bytes) -> None:
    files, index = an_index()
    files.write_file(index.path, encode_aborted(ENTRIES[:2]) + tail)
    index.load()
    assert (index.entries, index.flushed) == (ENTRIES[:2], 2)
    assert index.since(6) == ENTRIES[1:2]
    assert files.read_file(index.path) == encode_aborted(ENTRIES[:2]), "compaction reads it too"


def test_a_corrupt_index_loads_as_empty() -> None:
    files, index = an_index()
    index.load()
    assert index.entries == []
    files.write_file(index.path, b"broken")
    index.load()
    assert (index.entries, index.flushed) == ([], 0)
