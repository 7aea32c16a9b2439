"""Reads all rows of a running program's table over HTTP, page by page in the order of their keys.

Each page reflects the program's last commit at the time of its request. No key is read twice.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator, Mapping
from http import HTTPStatus
from typing import Any
from urllib.parse import quote, urlencode

import msgspec

from moldau.client.pipeline.parts import PartClient, PartRejected, PartUnreachable
from moldau.client.pipeline.reports import TableReport
from moldau.sql.errors import QueryError

Row = dict[str, Any]

PAGE_ROWS = 10_000  # the maximum number of rows that a program returns for one request
_RETRY_S = 0.2
# Matches keys whose text form is ambiguous: the null group's marker, special floats, and undecodable bytes.
_AMBIGUOUS = re.compile(r"^(\\+N|NaN|-?Infinity)$|\ufffd")


class _Page(msgspec.Struct):
    windows: list[int]
    rows: list[Row]


class TablePages:
    """Iterates over the rows of a running stream program's table, one HTTP page at a time.

    `check` raises if the query was cancelled. A request waits up to `timeout_s` for a rebalance to end.
    """

    def __init__(self, client: PartClient, table: TableReport, check: Callable[[], None], timeout_s: float) -> None:
        self._client = client
        self._table = table
        self._check = check
        self._timeout_s = timeout_s

    def __iter__(self) -> Iterator[list[Row]]:
        """Yield pages with the rows of all windows that the program keeps. Raise QueryError on failure."""
        for window in self._get({"first": 0}).windows if self._table.window_ms else [""]:
            # Ask the program to compare keys as text, because it can then read each page from an index.
            yield from self._pages({"window": window, "first": PAGE_ROWS, "compare": "text"})

    def sample(self) -> list[Row]:
        """Return at most one row of the latest window."""
        return self._get({"first": 1}).rows

    def _pages(self, query: dict[str, Any]) -> Iterator[list[Row]]:
        """Yield all pages of a request, starting each at the key where the previous page stopped."""
        rows = self._get(query).rows
        # Paging needs the key columns, which a SQL view may omit. If they are missing, repeat the request with `start`,
        # which makes the program include them.
        hidden = set(self._table.keys).difference(rows[0]) if len(rows) == PAGE_ROWS else set()
        if hidden:
            rows = self._get({**query, "start": ""}).rows
        while len(rows) == PAGE_ROWS:
            count, start = self._next_start(rows)
            yield _without(hidden, rows[:count])
            rows = self._get({**query, "start": start}).rows
        if rows:
            yield _without(hidden, rows)

    def _next_start(self, rows: list[Row]) -> tuple[int, str]:
        """Return the index and key of the row at which the next page starts.

        A page always starts at the first row of a key. This matters for session windows, where a key has several rows.
        """
        keys = [[row[name] for name in self._table.keys] for row in rows]
        for index in reversed(range(1, len(keys))):
            if (fields := keys[index]) != keys[index - 1] and all(map(_is_exact_bound, fields)) and fields != [None]:
                key = fields if len(fields) > 1 else fields[0]
                return index, key if isinstance(key, str) else msgspec.json.encode(key).decode()
        raise QueryError(
            f"table {self._table.name} cannot be read in pages, because its keys are nested or binary, or one key has "
            f"{PAGE_ROWS:,} rows; query the program's output topic instead"
        )

    def _get(self, query: Mapping[str, Any]) -> _Page:
        """Request one page, and retry while the program is rebalancing."""
        deadline_s = time.monotonic() + self._timeout_s
        while True:
            self._check()
            try:
                page: _Page = self._client.get(f"/tables/{quote(self._table.name, safe='')}?{urlencode(query)}", _Page)
                return page
            except (PartRejected, PartUnreachable) as error:
                is_rebalancing = isinstance(error, PartRejected) and error.status == HTTPStatus.SERVICE_UNAVAILABLE
                if not is_rebalancing or time.monotonic() > deadline_s:
                    raise QueryError(f"cannot read table {self._table.name}: {error}") from None
            time.sleep(_RETRY_S)


def _is_exact_bound(field: Any) -> bool:
    """Return whether a key field can be the `start` of a page request.

    The field must be a scalar whose text form is unambiguous.
    """
    return not _AMBIGUOUS.search(field) if isinstance(field, str) else not isinstance(field, dict | list)


def _without(names: set[str], rows: list[Row]) -> list[Row]:
    return [{name: value for name, value in row.items() if name not in names} for row in rows] if names else rows
