"""Matches the rows of two tables that arrive in any order, with bounded memory."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator

import msgspec

from moldau.connect.verify.texts import Texts

SOURCE, TARGET = 1, -1

_MEMORY_BYTES = 32 << 20
_ENTRY_BYTES = 160  # the approximate memory overhead of one entry, not counting its identity
_IDENTITY = msgspec.json.Decoder(Texts)


class Ledger:
    """Keeps a balance for each row: +1 for each occurrence in the source, and -1 for each in the target.

    Rows without a match move to a temporary file when the memory limit is reached.
    """

    def __init__(self, memory_bytes: int = _MEMORY_BYTES) -> None:
        """Create an empty tally of the rows that differ between a source table and its target table.

        The tally moves to a temporary file when it reaches `memory_bytes`.
        """
        self._memory_bytes = memory_bytes
        self._balances: dict[tuple[bytes, int], int] = {}
        self._bytes = 0
        # An empty name gives a temporary database, which uses the disk only when its cache is full.
        self._file = sqlite3.connect("")
        self._file.executescript(
            "PRAGMA journal_mode = OFF; PRAGMA temp_store = FILE; CREATE TABLE entries (identity, hash, balance)"
        )

    def add(self, side: int, rows: Iterable[tuple[Texts, int]]) -> int:
        """Add rows from one side, SOURCE or TARGET, and return their number.

        Each row is given as its identifying column values and a hash of its content.
        """
        balances = self._balances
        encode = msgspec.json.encode
        count = 0
        for identity, row_hash in rows:
            count += 1
            entry = (encode(identity), row_hash)
            if (balance := balances.pop(entry, 0)) != -side:
                balances[entry] = balance + side
            if not balance:
                self._bytes += len(entry[0]) + _ENTRY_BYTES
                if self._bytes > self._memory_bytes:
                    self._spill()
            elif balance == -side:
                self._bytes -= len(entry[0]) + _ENTRY_BYTES
        return count

    def _spill(self) -> None:
        """Move the unmatched rows from memory to the temporary database."""
        entries = ((*entry, balance) for entry, balance in self._balances.items())
        self._file.executemany("INSERT INTO entries VALUES (?, ?, ?)", entries)
        self._balances.clear()
        self._bytes = 0

    def settle(self) -> int:
        """Collect the identities whose rows differ, and return their number. Call this after the last `add`."""
        self._spill()
        self._file.executescript("""
            CREATE TABLE unmatched AS SELECT DISTINCT identity FROM (
                SELECT identity FROM entries GROUP BY identity, hash HAVING sum(balance) <> 0
            ) ORDER BY length(identity), identity;
            DROP TABLE entries;
            PRAGMA cache_size = 16;
            PRAGMA shrink_memory
        """)
        return int(self._file.execute("SELECT count(*) FROM unmatched").fetchone()[0])

    def unmatched(self) -> Iterator[Texts]:
        return (_IDENTITY.decode(identity) for (identity,) in self._file.execute("SELECT identity FROM unmatched"))

    def close(self) -> None:
        self._file.close()
