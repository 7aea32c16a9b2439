"""Writes a query's result in an output format, batch by batch. DuckDB turns the values into text."""

from __future__ import annotations

import os
import re
import shutil
import tempfile
from collections.abc import Iterator, Sequence
from itertools import count
from typing import Any, BinaryIO

import duckdb
import pyarrow as pa
from rich.cells import cell_len

from moldau.cli.common.errors import CliError
from moldau.cli.common.output import ROWS_PER_PAGE, WIDEST_CELL, printable
from moldau.cli.sql.formulas import copy_escaped, warn_of_formulas
from moldau.cli.sql.json_text import json_object
from moldau.sql import Result
from moldau.sql.declarations.tokens import literal
from moldau.sql.tables import quoted

_NUMBER = re.compile(r"U?(TINYINT|SMALLINT|INTEGER|BIGINT|HUGEINT)|FLOAT|DOUBLE|DECIMAL\([\d, ]+\)")
# These types are cast before Parquet is written. DuckDB would otherwise write 128-bit integers as doubles, and
# intervals without their microseconds.
_PARQUET_TYPES = {"HUGEINT": "DECIMAL(38, 0)", "UHUGEINT": "DECIMAL(38, 0)", "INTERVAL": "VARCHAR"}
_TYPE_WORD = re.compile(r""""[^"]*"|'[^']*'|\w+""")


def write_result(
    result: Result, output: str, file: BinaryIO, zone: str, rows_max: int | None, *, escape_formulas: bool
) -> None:
    """Write a query's result to a file in the format `output`. Raise CliError if the format cannot hold a value."""
    with duckdb.connect(config={"threads": 1}) as connection:
        connection.execute(f"SET TimeZone = {literal(zone)}; SET enable_progress_bar = false")
        try:
            rows = _relation(connection, result, is_parquet=output == "parquet")
            rows = rows if rows_max is None else rows.limit(rows_max)
            if output in ("csv", "parquet"):
                _copy(rows, output, file, escape_formulas=escape_formulas)
            elif output in ("json", "ndjson"):
                file.writelines(map(str.encode, _json(rows, is_array=output == "json")))
            elif output == "name":
                file.writelines(f"{row[0]}\n".encode() for page in _cell_pages(rows) for row in page)
            else:
                file.writelines(map(str.encode, _table(rows, result)))
        except duckdb.Error as error:
            raise CliError(f"cannot write the result as {output}: {error}") from None
        except RuntimeError as error:
            if isinstance(error.__cause__, KeyboardInterrupt):
                raise KeyboardInterrupt from None
            raise


def _relation(connection: duckdb.DuckDBPyConnection, result: Result, *, is_parquet: bool) -> duckdb.DuckDBPyRelation:
    """Return a query's result as a DuckDB relation. Casts restore the types that Arrow lacks, such as JSON."""
    names = _unique(result.columns)
    types = result.types
    if is_parquet:
        types = [_TYPE_WORD.sub(lambda word: _PARQUET_TYPES.get(word[0], word[0]), kind) for kind in types]
    schema = pa.schema(field.with_name(name) for field, name in zip(result.schema, names, strict=True))
    batches = (pa.RecordBatch.from_arrays(batch.columns, schema=schema) for batch in result.batches())
    casts = (f"CAST({quoted(name)} AS {kind}) AS {quoted(name)}" for name, kind in zip(names, types, strict=True))
    return connection.from_arrow(pa.RecordBatchReader.from_batches(schema, batches)).project(", ".join(casts))


def _unique(names: Sequence[str]) -> list[str]:
    """Make column names unique. A second `id` becomes `id_1`, so that it does not replace the first in JSON."""
    original = {name.lower() for name in names}
    unique = dict[str, str]()
    for name in names:
        numbered = (f"{name}_{number}" for number in count(1) if f"{name.lower()}_{number}" not in original)
        chosen = name if name.lower() not in unique else next(new for new in numbered if new.lower() not in unique)
        unique[chosen.lower()] = chosen
    return list(unique.values())


def _copy(rows: duckdb.DuckDBPyRelation, output: str, file: BinaryIO, *, escape_formulas: bool) -> None:
    """Write rows to `file` as CSV or Parquet, by way of a temporary file."""
    with tempfile.TemporaryDirectory(prefix="moldau-sql-") as folder:
        path = os.path.join(folder, f"result.{output}")
        if output == "csv":
            rows.write_csv(path, header=True)
            if escape_formulas:
                copy_escaped(path, file)
                return
            warn_of_formulas(path, "--escape-formulas prevents that")
        else:
            rows.write_parquet(path)
        with open(path, "rb") as written:
            shutil.copyfileobj(written, file)


def _json(rows: duckdb.DuckDBPyRelation, *, is_array: bool) -> Iterator[str]:
    """Yield the rows as JSON text, either as one array or as one object per line."""
    members = [(name, quoted(name), kind) for name, kind in zip(rows.columns, rows.types, strict=True)]
    opening = "["
    for page in _pages(rows.project(json_object(members))):
        objects = [text for (text,) in page]
        yield opening + ",\n".join(objects) if is_array else "\n".join(objects) + "\n"
        opening = ",\n"
    if is_array:
        yield "[]\n" if opening == "[" else "]\n"


def _table(rows: duckdb.DuckDBPyRelation, result: Result) -> Iterator[str]:
    """Yield the rows as an aligned text table, one page at a time.

    Columns can widen from page to page. A very long cell is printed whole, and does not widen its column.
    """
    if list(result.columns) == ["explain_key", "explain_value"]:
        yield from (f"{printable(line)}\n" for _, plan in rows.fetchall() for line in (plan or "").splitlines())
        return
    header = list(map(printable, result.columns))
    is_number = [bool(_NUMBER.fullmatch(kind)) for kind in result.types]
    widths = [0] * len(header)
    pages = _cell_pages(rows)
    page = [header, *next(pages, [])]
    while page:
        columns = []
        for index, cells in enumerate(zip(*page, strict=True)):
            lengths = [len(cell) if cell.isascii() else cell_len(cell) for cell in cells]
            widths[index] = max([widths[index], *(length for length in lengths if length <= WIDEST_CELL)])
            gaps = (" " * (widths[index] - length) for length in lengths)
            columns.append(
                [gap + cell if is_number[index] else cell + gap for cell, gap in zip(cells, gaps, strict=True)]
            )
        yield "".join("  ".join(cells).rstrip(" ") + "\n" for cells in zip(*columns, strict=True))
        page = next(pages, [])


def _cell_pages(rows: duckdb.DuckDBPyRelation) -> Iterator[list[list[str]]]:
    for page in _pages(rows.project("coalesce(CAST(COLUMNS(*) AS VARCHAR), 'NULL')")):
        yield [list(map(printable, row)) for row in page]


def _pages(rows: duckdb.DuckDBPyRelation) -> Iterator[list[tuple[Any, ...]]]:
    with rows.to_arrow_reader(ROWS_PER_PAGE) as batches:
        for batch in filter(len, batches):
            yield list(zip(*(column.to_pylist() for column in batch.columns), strict=True))
