"""The job that the SQL page sends to a query process, and the events that it sends to the browser."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from moldau.client.pipeline.reports import TableReport
from moldau.serialization.masks.rules import TopicMask


class ReadableTable(NamedTuple):
    """A table of a stream program that the user may read."""

    program: str
    url: str
    report: TableReport
    masks: Sequence[TopicMask]


class QueryJob(NamedTuple):
    """A SQL query, and the tables of stream programs that it may read."""

    text: str
    tables: Sequence[ReadableTable]


class ResultColumn(msgspec.Struct):
    name: str
    type: str
    is_number: bool


class Chart(msgspec.Struct):
    """A line chart of a SQL result.

    `times` are ascending epoch seconds, and every line has one value per time. `omitted` counts the lines left out.
    """

    times: list[float]
    lines: list[tuple[str, list[float | None]]]
    omitted: int = 0


class BarChart(msgspec.Struct):
    """A bar chart of a SQL result's first rows, one for each of `categories`.

    `columns` has the indexes of the result's columns to draw. `omitted` counts the numeric columns left out.
    """

    categories: list[str]
    columns: list[int]
    omitted: int = 0


class QueryProgress(msgspec.Struct, tag="progress"):
    records: int = 0
    total: int = 0


class QueryResult(msgspec.Struct, tag="result"):
    """The result of a SQL query. Cells are text, because JavaScript's numbers would lose digits."""

    columns: list[ResultColumn]
    rows: list[list[str | None]]
    notices: list[str]
    records: int
    chart: Chart | None
    bars: BarChart | None = None


class QueryFailure(msgspec.Struct, tag="failure"):
    message: str


QueryEvent = QueryProgress | QueryResult | QueryFailure


def event_line(event: QueryEvent) -> bytes:
    return msgspec.json.encode(event) + b"\n"
