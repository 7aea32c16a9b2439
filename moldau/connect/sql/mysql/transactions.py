"""Finds the running transactions and statements of a MySQL server that may still write a row.

Transactions come from SHOW ENGINE INNODB STATUS, which needs the PROCESS privilege. `information_schema.innodb_trx` is
only a fallback. The server refreshes that table only after nobody has read it for 100 ms, so it can be arbitrarily old
while several tasks poll.

A statement reads the clock, and may take an auto-increment number, before InnoDB lists its transaction. Even a
statement without a listed transaction can therefore commit a row with an old timestamp or id. So each statement counts
as a possible writer from its start until its transaction ends.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from itertools import count
from typing import Any

_TRANSACTION = re.compile(r"(\d+), (?!not started)")
_THREAD = re.compile(r"^\w+ thread id (\d+),", re.MULTILINE)
# Ids this large belong to read-only transactions, for which MySQL shows a memory address instead of an id.
_READ_ONLY_IDS = 2**48
_READS = re.compile(r"(?>(?:[\s(]|/\*.*?\*/)*)(select|show|explain)\b", re.IGNORECASE | re.DOTALL)
_STATEMENTS = """
SELECT id, {identity}, LEFT(info, 1000) FROM information_schema.processlist
WHERE command IN ('Query', 'Execute', 'Bulk_execute') AND id <> CONNECTION_ID()
"""
_CACHED = "SELECT trx_id, trx_mysql_thread_id FROM information_schema.innodb_trx WHERE trx_rows_modified > 0"


def transactions_in(status: str) -> dict[int, int | None]:
    """Parse InnoDB's status, and map the id of each write transaction to its connection id.

    A prepared transaction may have no connection.
    """
    threads: dict[int, int | None] = {}
    for entry in status.split("\n---TRANSACTION ")[1:]:
        head = _TRANSACTION.match(entry)
        thread = _THREAD.search(entry)
        if head and 0 < int(head[1]) < _READ_ONLY_IDS:
            threads[int(head[1])] = int(thread[1]) if thread else None
    return threads


class ServerWriters:
    """Tracks a MySQL server's statements and transactions that may write. Each keeps the same name between polls.

    `query` runs a statement and returns its rows.
    """

    def __init__(self, query: Callable[[str], Sequence[Sequence[Any]]], *, mariadb: bool) -> None:
        self._query = query
        self._statements = _STATEMENTS.format(identity="query_id" if mariadb else "CRC32(info)")
        # Tracks running statements that have no transaction id yet. Each gets a generated name, such as "statement 1",
        # so that the source can wait for it. Maps a connection id to the statement's id and that name.
        self._before_transaction: dict[int, tuple[object, str]] = {}
        # When such a statement begins a transaction, the source must keep waiting. This maps the transaction's id to
        # the statement's generated name.
        self._inherited: dict[int, str] = {}
        self._numbers = count()

    def current(self) -> frozenset[str]:
        """Return the names of the statements and transactions that may still write. This needs PROCESS rights."""
        # Read the statements before the transactions. If a statement ends in between, its open transaction is still
        # seen.
        rows = self._query(self._statements)
        statements = {thread: identity for thread, identity, text in rows if not _READS.match(text or "")}
        status = self._query("SHOW ENGINE INNODB STATUS")[0][-1]
        transactions = transactions_in(status)
        if "\n... truncated...\n" in status:
            transactions |= {int(number): thread for number, thread in self._query(_CACHED)}
        return self.named(statements, transactions)

    def named(self, statements: Mapping[int, object], transactions: Mapping[int, int | None]) -> frozenset[str]:
        """Return a name for each running statement and transaction. The names stay the same between calls.

        A transaction also keeps the name of the statement that began it. `statements` maps connections to statement
        ids, and `transactions` maps transaction ids to connections.
        """
        earlier = self._before_transaction
        self._before_transaction = {}
        self._inherited = {number: name for number, name in self._inherited.items() if number in transactions}
        for number, thread in transactions.items():
            if thread is not None and thread in earlier:
                self._inherited[number] = earlier[thread][1]
        for thread in statements.keys() - transactions.values():
            if thread in earlier and earlier[thread][0] == statements[thread]:
                self._before_transaction[thread] = earlier[thread]
            else:
                self._before_transaction[thread] = statements[thread], f"statement {next(self._numbers)}"
        names = [name for _, name in self._before_transaction.values()]
        return frozenset([*map(str, transactions), *self._inherited.values(), *names])
