"""Inspects a table's storage in cases where the catalog cannot tell whether its rows have changed.

The functions raise LockNotAvailable while a migration holds the table.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

import psycopg
from psycopg import sql

from moldau.connect.cdc.postgresql.catalog import is_older
from moldau.connect.cdc.postgresql.connections import Connection
from moldau.connect.cdc.postgresql.migrations.table_state import Leaf

_SAMPLE = "SELECT tableoid, xmin::text::bigint, cmin::text::bigint FROM ONLY {} LIMIT 1000"


def _query(connection: Connection, query: sql.Composed) -> list[tuple[Any, ...]]:
    """Run a query with a short lock timeout, and return its rows."""
    with connection.transaction():
        connection.execute("SET LOCAL lock_timeout = '200ms'")
        return connection.execute(query).fetchall()


def is_empty(connection: Connection, oid: int) -> bool:
    """Return whether a table has no pages."""
    return bool(_query(connection, sql.SQL("SELECT pg_relation_size({}::oid) = 0").format(oid))[0][0])


def has_streamed_rows(connection: Connection, oid: int, leaf: Leaf, horizon: int, truncates: Collection[int]) -> bool:
    """Return whether a table's new data file is certain to hold exactly the rows that replication has delivered.

    The check samples up to 1,000 rows, and recognizes two cases:

    - VACUUM FULL or CLUSTER has rewritten the file. These commands keep each row's transaction id, while ALTER TABLE
      gives all rows a new id. The case is therefore recognized by a row whose transaction id is older than `horizon`.
    - A replicated TRUNCATE has created the file. `truncates` has the transaction ids of such TRUNCATEs. If the
      truncating transaction also wrote rows, it must have written them after the file was created.
    """
    try:
        sample = _query(connection, sql.SQL(_SAMPLE).format(sql.Identifier(*leaf.table)))
    except psycopg.errors.InsufficientPrivilege:
        return leaf.xid in truncates
    except psycopg.ProgrammingError:  # the table was renamed or dropped meanwhile
        return False
    if sample and sample[0][0] != oid:
        return False
    if leaf.xid in truncates:
        return not any(xid == leaf.xid and command <= leaf.command for _, xid, command in sample)
    return any(is_older(xid, horizon) for _, xid, _ in sample)
