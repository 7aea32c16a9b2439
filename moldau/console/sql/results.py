"""Converts a query's result to the text that the page shows. DuckDB formats the values, by a cast to VARCHAR."""

from __future__ import annotations

import re
from collections.abc import Iterator

import duckdb

from moldau.console.rendering.filters import block, number, plain
from moldau.console.sql.charts import bars_of, chart_of
from moldau.console.sql.messages import QueryResult, ResultColumn
from moldau.sql import Result

CELL_CHARACTERS_MAX = 10_000
RESULT_CHARACTERS_MAX = 8_000_000  # limits the memory that a result takes in the console and the browser
_CELL_OVERHEAD = 8  # added to each cell's length, so that empty cells count towards that limit
_NUMBER = re.compile(r"U?(TINYINT|SMALLINT|INTEGER|BIGINT|HUGEINT)|FLOAT|DOUBLE|DECIMAL\(\d+, ?\d+\)")


def displayed(result: Result) -> QueryResult:
    """Convert a SQL result to the text rows and chart that the page shows, with notices about any truncation."""
    columns = [
        ResultColumn(plain(name), plain(sql_type), bool(_NUMBER.fullmatch(sql_type)))
        for name, sql_type in zip(result.columns, result.types, strict=True)
    ]
    rows = []
    characters = 0
    longest = 0
    for texts in _texts(result):
        row = [None if text is None else _cell(text) for text in texts]
        characters += sum(len(cell or "") + _CELL_OVERHEAD for cell in row)
        if characters > RESULT_CHARACTERS_MAX:
            break
        rows.append(row)
        longest = max(longest, *(len(text or "") for text in texts))
    notices = list(map(plain, result.warnings))
    if result.is_truncated or len(rows) < result.row_count:
        notices.append(f"Only the first {number(len(rows))} rows are shown. `moldau sql` returns all of them.")
    if longest > CELL_CHARACTERS_MAX:
        notices.append(f"Long values are truncated to {number(CELL_CHARACTERS_MAX)} characters.")
    return QueryResult(
        columns, rows, notices, result.records_read, chart=chart_of(columns, rows), bars=bars_of(columns, rows)
    )


def _texts(result: Result) -> Iterator[tuple[str | None, ...]]:
    """Yield the result's rows with every value cast to text by DuckDB.

    Long values are cut to one character more than the cell limit. The extra character tells the caller that a value was
    too long.
    """
    table = result.to_arrow().rename_columns([f"c{index}" for index in range(len(result.columns))])
    with duckdb.connect(config={"threads": 1}) as engine:
        engine.execute("SET TimeZone = 'UTC'").register("result", table)
        engine.execute(f"SELECT left(COLUMNS(*)::VARCHAR, {CELL_CHARACTERS_MAX + 1}) FROM result")
        yield from iter(engine.fetchone, None)


def _cell(text: str) -> str:
    if len(text) > CELL_CHARACTERS_MAX:
        text = f"{text[:CELL_CHARACTERS_MAX]}…"
    return text if text.isprintable() else block(text)
