"""Defines the interface through which a query reads any kind of table."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple, Protocol

import pyarrow as pa

from moldau.client.views.captured_tables import SourceType
from moldau.sql.filters import RecordFilter


class Scan(NamedTuple):
    """A request to read a table. The table returns at least `columns`, and may skip rows that fail `filter`.

    With `is_sample`, the rows are used only to infer columns, so the table may return any few rows.
    """

    columns: Sequence[str]
    filter: RecordFilter | None = None
    is_sample: bool = False


class Origin(NamedTuple):
    """The key of a view or captured table, and the types that captured columns have in their database."""

    key: tuple[str, ...] = ()
    types: tuple[tuple[str, SourceType], ...] = ()


Origins = Mapping[tuple[str, ...], Origin]  # by the parts of the table's name, in lower case


class Inference(Protocol):
    """The interface of a table that infers its columns from its rows."""

    def bind(self) -> pa.Schema:
        """Return the schema for the next attempt to run the statement.

        A statement is run again when its table's columns change. Columns are only ever added or widened, so the number
        of attempts is finite.
        """

    def search(self) -> bool:
        """Read rows until a column is added or widened, and return whether that happened.

        Only columns that the query may use count.
        """

    def complete(self) -> None:
        """Infer the columns for DESCRIBE, from as many rows as the limits allow."""

    def settle(self) -> None:
        """Infer the columns from all rows, so that the statement will not have to restart."""

    def advice(self) -> Iterator[str]:
        """Yield hints about the inferred columns that may explain why a query failed."""


@dataclass(frozen=True)
class ScannedTable:
    """A table that DuckDB can read through a scan function.

    `scan` is called once for each use of the table in a query, on any thread. `select` is the SQL that turns the
    scanned rows into the table that users see. In it, the last `{}` stands for the scanned rows.

    Some fields are only for materialized views. `uses_json` says that the query may use a column that is declared as
    JSON, and `compares_text_times` that it may compare a text column with a time.
    `with_inferred_types` returns the same rows for a statement that fails with the declared types.
    """

    schema: pa.Schema
    scan: Callable[[Scan], Iterator[pa.Table]]
    select: str = "SELECT * FROM {}"
    inference: Inference | None = None
    rows: int | None = None  # The estimated row count. DuckDB uses it to choose which side of a join to keep in memory.
    uses_json: bool = False
    compares_text_times: bool = False
    with_inferred_types: Callable[[], ScannedTable] | None = None
    origin: Origin | None = None


def quoted(name: str) -> str:
    """Return a name as a SQL identifier."""
    return '"' + name.replace('"', '""') + '"'
