"""The interface between a kind of table and the query that reads it."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple, Protocol

import pyarrow as pa

from moldau.sql.filters import RecordFilter


class Scan(NamedTuple):
    """One read of a table. It yields at least `columns`, and may leave out the rows that fail `filter`.

    A sample only serves to infer columns, so any few rows will do.
    """

    columns: Sequence[str]
    filter: RecordFilter | None = None
    is_sample: bool = False


class Inference(Protocol):
    """The columns of a table that learns them from its rows."""

    def bind(self) -> pa.Schema:
        """Return the columns for the next attempt. They only become more or wider, so the attempts come to an end."""

    def search(self) -> bool:
        """Read until a column that the query may use has changed. Return False at the end of the table."""

    def complete(self) -> None:
        """Learn all columns, for DESCRIBE."""

    def settle(self) -> None:
        """Learn from all rows, so that the statement will not start again."""

    def advice(self) -> Iterator[str]:
        """Say what about the columns may have failed the query."""


@dataclass(frozen=True)
class ScannedTable:
    """`scan` is called for each use in a query, on any thread. Users see `select`, in which `{}` is the scan."""

    schema: pa.Schema
    scan: Callable[[Scan], Iterator[pa.Table]]
    select: str = "SELECT * FROM {}"
    inference: Inference | None = None
    rows: int | None = None  # an estimate, by which a join chooses the side to keep in memory


def quoted(name: str) -> str:
    """Return a name as a SQL identifier."""
    return '"' + name.replace('"', '""') + '"'
