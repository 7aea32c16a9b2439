"""Holds the rows of a finished query, and converts them to tuples, Arrow, polars or pandas."""

from __future__ import annotations

import re
import tempfile
import threading
import weakref
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Self

import duckdb
import pyarrow as pa

from moldau.sql.errors import QueryError
from moldau.sql.tables import quoted

if TYPE_CHECKING:
    import pandas as pd
    import polars as pl

_IN_MEMORY_BYTES = 16 << 20
_BATCH_ROWS = 16_384
# These types are cast to text, because the conversion to Arrow would lose data or expose their internal bytes.
_AS_TEXT = re.compile(r"\b(BIT|BIGNUM|UHUGEINT|TIME WITH TIME ZONE)(?=$|[,)\[])")


class Result:
    """The rows of a query, which can be read repeatedly and by several threads. Do not create it directly.

    A large result is kept in a temporary file, until it is closed or no longer referenced.

    Attributes:
        columns: The names of the columns.
        types: Their SQL types.
        schema: The Arrow schema, in which BIT, BIGNUM, UHUGEINT and TIMETZ columns are strings.
        row_count: The number of rows.
        is_truncated: Whether rows were left out because of `Limits.rows_max`.
        is_incomplete: Whether records were deleted before the query could read them.
        is_query: False for a statement such as SET or CREATE.
        unreadable: The number of skipped records, for each table that has any.
        warnings: What the user should know about the result, such as why records were skipped.
        records_read: The number of offsets that the scans have covered.
    """

    def __init__(self, reader: pa.RecordBatchReader, types: Sequence[str], rows_max: int | None = None) -> None:
        self.schema: pa.Schema = reader.schema
        self.columns: list[str] = reader.schema.names
        self.types = list(types)
        self.row_count = 0
        self.is_truncated = False
        self.is_incomplete = False
        self.is_query = bool(self.columns)
        self.unreadable: dict[str, int] = {}
        self.warnings: list[str] = []
        self.records_read = 0
        self._file = tempfile.SpooledTemporaryFile(_IN_MEMORY_BYTES)  # noqa: SIM115
        self._lock = threading.Lock()  # all readers share the position in the file
        self._close = weakref.finalize(self, self._file.close)
        with pa.ipc.new_file(self._file, self.schema) as writer:
            for batch in reader:
                kept = batch if rows_max is None else batch.slice(0, rows_max - self.row_count)
                writer.write_batch(kept)
                self.row_count += len(kept)
                if len(kept) < len(batch):
                    self.is_truncated = True
                    break

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"Result(columns={self.columns}, row_count={self.row_count})"

    def close(self) -> None:
        """Free the rows."""
        self._close()

    def batches(self) -> Iterator[pa.RecordBatch]:
        """Read the rows with bounded memory.

        Yields:
            Arrow record batches, in the order of the result.
        """
        with self._lock:
            reader = pa.ipc.open_file(self._file)
        for index in range(reader.num_record_batches):
            with self._lock:
                batch = reader.get_batch(index)
            yield batch

    def rows(self) -> list[tuple[Any, ...]]:
        """Return each row as a tuple of Python values."""
        if not self.row_count:
            return []
        with self._relation() as relation:
            return relation.fetchall()

    def to_arrow(self) -> pa.Table:
        """Return the rows as an Arrow table."""
        return pa.Table.from_batches(self.batches(), self.schema)

    def to_polars(self) -> pl.DataFrame:
        """Return the rows as a polars DataFrame. An INTERVAL becomes a Duration, with months of 30 days."""
        import polars as pl

        with self._relation() as relation:
            intervals = [name for name, kind in zip(relation.columns, self.types, strict=True) if kind == "INTERVAL"]
            micros = ", ".join(f"epoch_us({name}) AS {name}" for name in map(quoted, intervals))
            table = relation.project(f"* REPLACE ({micros})" if intervals else "*").to_arrow_table()
        return pl.DataFrame(table).cast(dict.fromkeys(intervals, pl.Duration("us")))

    def to_pandas(self) -> pd.DataFrame:
        """Return the rows as a pandas DataFrame. You have to install pandas yourself.

        A DECIMAL column holds Decimal objects. A HUGEINT column, such as a sum, becomes Int64 if all values fit.
        Otherwise it holds Python integers.
        """
        import pandas as pd

        with self._relation() as relation:
            frame = relation.df()
            for index, kind in enumerate(self.types):
                if "HUGEINT" in kind or "DECIMAL" in kind:  # read these again, because df() rounds to floats
                    column = pd.Series([cell for (cell,) in relation.project(f"#{index + 1}").fetchall()], dtype=object)
                    fits = kind == "HUGEINT" and all(abs(number) < 2**63 for number in column.dropna())
                    frame.isetitem(index, column.astype("Int64") if fits else column)
        return frame

    @contextmanager
    def _relation(self) -> Iterator[duckdb.DuckDBPyRelation]:
        """Provide the rows as a DuckDB relation, restoring types that Arrow lacks, such as HUGEINT."""
        if not self.columns:
            raise QueryError("the last statement is not a query, so it has no rows")
        table = self.to_arrow().rename_columns([f"c{index}" for index in range(len(self.columns))])
        casts = [
            f"c{index}{f'::{kind}' if 'HUGEINT' in kind or 'UUID' in kind else ''} AS {quoted(name)}"
            for index, (name, kind) in enumerate(zip(self.columns, self.types, strict=True))
        ]
        zone = next((field.type.tz for field in self.schema if getattr(field.type, "tz", None)), "UTC")
        with duckdb.connect(config={"threads": 1}) as engine:
            engine.execute("SET TimeZone = ?", [zone]).register("result", table)
            yield engine.sql(f"FROM (SELECT {', '.join(casts)} FROM result)")


def result_of(relation: duckdb.DuckDBPyRelation, rows_max: int | None) -> Result:
    """Run a DuckDB relation, and return up to `rows_max` of its rows as a Result."""
    types = list(map(str, relation.types))
    if any(map(_AS_TEXT.search, types)):
        columns = enumerate(zip(relation.columns, types, strict=True), 1)
        casts = (f"#{number}::{_AS_TEXT.sub('VARCHAR', kind)} AS {quoted(name)}" for number, (name, kind) in columns)
        relation = relation.project(", ".join(casts))
    with relation.to_arrow_reader(_BATCH_ROWS) as reader:
        return Result(reader, types, rows_max)


def no_rows() -> Result:
    """Return the result of a statement that is not a query."""
    return Result(pa.table({}).to_reader(), ())
