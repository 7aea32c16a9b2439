"""In MySQL and MariaDB, the user needs `GRANT PROCESS ON *.*` to see running transactions.

Without it, the source warns, waits 10 seconds for a missing id (or `incrementing.gap.ms`, if longer), and relies on
`timestamp.delay.interval.ms`. The server does not say which tables a transaction writes to, so a long write to any
table delays the timestamp modes.

Implementation:
Finds the running transactions and statements of a MySQL server that may still write a row.

Transactions come from SHOW ENGINE INNODB STATUS. information_schema.innodb_trx is a cache that the server refreshes
only after 100 ms in which nobody read it, so it can be arbitrarily old while several tasks poll.

A statement takes its time, and may take a number, before InnoDB knows its transaction. So it counts as a writer until
it has ended, and so has the transaction that it began.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from itertools import count
from typing import Any

_TRANSACTION = re.compile(r"(\d+), (?!not started)")
_THREAD = re.compile(r"^\w+ thread id (\d+),", re.MULTILINE)
_READ_ONLY_IDS = 2**48  # from here on, MySQL shows the address of a transaction that has not written
_READS = re.compile(r"(?>(?:[\s(]|/\*.*?\*/)*)(select|show|explain)\b", re.IGNORECASE | re.DOTALL)
_STATEMENTS = """
SELECT id, {identity}, LEFT(info, 1000) FROM information_schema.processlist
WHERE command IN ('Query', 'Execute', 'Bulk_execute') AND id <> CONNECTION_ID()
"""
_CACHED = "SELECT trx_id, trx_mysql_thread_id FROM information_schema.innodb_trx WHERE trx_rows_modified > 0"


def transactions_in(status: str) -> dict[int, int | None]:
    """The ids of the transactions that write, with their connections. A prepared one may have none."""
    found: dict[int, int | None] = {}
    for entry in status.split("\n---TRANSACTION ")[1:]:
        head, thread = _TRANSACTION.match(entry), _THREAD.search(entry)
        if head and 0 < int(head[1]) < _READ_ONLY_IDS:
            found[int(head[1])] = int(thread[1]) if thread else None
    return found


class ServerWriters:
    """Names the writers so that a name lasts as long as its work. `query` runs a statement and returns its rows."""

    def __init__(self, query: Callable[[str], Sequence[Sequence[Any]]], *, mariadb: bool) -> None:
        self._query = query
        self._statements = _STATEMENTS.format(identity="query_id" if mariadb else "CRC32(info)")
        self._before_transaction: dict[int, tuple[object, str]] = {}  # statement and name, by connection
        self._inherited: dict[int, str] = {}  # the name of the statement that began it, by transaction
        self._numbers = count()

    def current(self) -> frozenset[str]:
        """Needs the PROCESS privilege."""
        # In this order: a statement that has ended by the second query has left its transaction, or nothing.
        rows = self._query(self._statements)
        statements = {thread: identity for thread, identity, text in rows if not _READS.match(text or "")}
        status = self._query("SHOW ENGINE INNODB STATUS")[0][-1]
        transactions = transactions_in(status)
        if "\n... truncated...\n" in status:
            transactions |= {int(number): thread for number, thread in self._query(_CACHED)}
        return self.named(statements, transactions)

    def named(self, statements: Mapping[int, object], transactions: Mapping[int, int | None]) -> frozenset[str]:
        """The names for one observation: statements by connection, and connections by transaction."""
        earlier, self._before_transaction = self._before_transaction, {}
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
