"""Prevents a handler from ending the transaction that it shares with other events and the checkpoint.

A commit or rollback raises `StoreError`, and nothing of that transaction is stored. A commit directly on the driver's
connection cannot be prevented.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from sqlalchemy import Connection, TextClause

from moldau.eventstore.errors import StoreError
from moldau.eventstore.projections.handlers import ENDED_TRANSACTION

_ENDS = re.compile(r"\s*(COMMIT|END|ABORT|ROLLBACK(?!(\s+\w+)?\s+TO\b))\b", re.IGNORECASE)


class TransactionEnded(StoreError):
    """A handler has ended the transaction, or tried to."""

    def __init__(self) -> None:
        super().__init__(ENDED_TRANSACTION)


@contextmanager
def guarding(connection: Connection) -> Iterator[None]:
    """Raise TransactionEnded if the block tries to commit, or runs SQL that ends the transaction.

    A commit must be prevented. A rollback stores nothing, so it is enough to notice it afterwards.
    """
    # After some errors SQLite rolls back by itself, and would run further statements in a new transaction.
    sqlite = connection.connection.driver_connection if connection.dialect.name == "sqlite" else None

    def reject_commit() -> None:
        # Roll back explicitly, because SQLAlchemy assumes that a failed commit has ended the transaction.
        connection.connection.rollback()
        raise TransactionEnded

    def checked(execute: Callable[..., Any]) -> Callable[..., Any]:
        """Wrap `execute`, so that it raises TransactionEnded for SQL that would end the transaction."""

        def call(statement: Any, *arguments: Any, **options: Any) -> Any:
            sql = statement.text if type(statement) is TextClause else statement
            if (type(sql) is str and _ENDS.match(sql)) or (sqlite is not None and not sqlite.in_transaction):
                raise TransactionEnded
            return execute(statement, *arguments, **options)

        return call

    # Any event listener on a connection slows down all its statements, so this instance's methods are replaced instead.
    methods = {
        "_commit_impl": reject_commit,
        "execute": checked(connection.execute),
        "exec_driver_sql": checked(connection.exec_driver_sql),
    }
    vars(connection).update(methods)
    try:
        yield
    finally:
        for name in methods:
            delattr(connection, name)
    if sqlite is not None and not sqlite.in_transaction:
        raise TransactionEnded
