"""The messages that the console and the child process of a SQL query exchange.

The job is pickled to the child's standard input, so that no password is on a command line. The child responds with one
JSON event on each line of its standard output: progress, and then a result or a failure. The console forwards these
events to the browser.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

import msgspec

from moldau.client.pipeline.reports import TableReport
from moldau.console.records.masking import MaskingRules, TopicMask


@dataclass(frozen=True, slots=True)
class SqlLimits:
    """The limits on SQL queries.

    `memory_bytes` covers a query's whole process. `queries_max` queries can run at a time, and 0 disables SQL.
    """

    timeout_s: float = 60.0
    memory_bytes: int = 1024 << 20
    rows_max: int = 10_000
    queries_max: int = 4

    @property
    def memory_message(self) -> str:
        return (
            f"The query needs too much memory: its process has {self.memory_bytes >> 20} MiB (--sql-memory). "
            "Select fewer records or groups, or run it with `moldau sql`."
        )


class ReadableTable(NamedTuple):
    """A table of a stream program that the user may read."""

    program: str
    url: str
    report: TableReport
    masks: Sequence[TopicMask]


class QueryJob(NamedTuple):
    """Everything that a child process needs to run one SQL query. `settings` contain the login of `user`."""

    text: str
    user: str
    bootstrap: str
    settings: dict[str, str]
    request_timeout_s: float
    registry: str
    masking: MaskingRules
    tables: Sequence[ReadableTable]
    limits: SqlLimits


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


class QueryFailure(msgspec.Struct, tag="failure"):
    message: str


QueryEvent = QueryProgress | QueryResult | QueryFailure


def event_line(event: QueryEvent) -> bytes:
    return msgspec.json.encode(event) + b"\n"
