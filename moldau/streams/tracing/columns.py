"""Reads and sets the traces in a frame's column of headers."""

from __future__ import annotations

from collections.abc import Sequence

import polars as pl

from moldau.client.trace_headers import TRACE_HEADERS, trace_of, with_trace
from moldau.streams.columnar.batch import HEADERS
from moldau.streams.columnar.frames import cells
from moldau.streams.columnar.headers import pack_headers, unpack_headers


def traces_in(headers: Sequence[bytes | None]) -> list[str]:
    """Return the trace in each record's packed headers."""
    by_cell = {cell: trace_of(unpack_headers(cell)) for cell in set(headers)}
    return [by_cell[cell] for cell in headers]


def traces_of(frame: pl.DataFrame) -> list[str]:
    """Return the trace of each row."""
    return traces_in(frame[HEADERS].to_list()) if HEADERS in frame.columns else [""] * frame.height


def with_traces(frame: pl.DataFrame, traces: Sequence[str]) -> pl.DataFrame:
    """Return a frame whose rows have these traces. An empty trace leaves its row unchanged."""
    if not any(traces):
        return frame
    rows = zip(cells(frame, HEADERS, None), traces, strict=True)
    headers = [pack_headers(with_trace(unpack_headers(cell), trace)) if trace else cell for cell, trace in rows]
    return frame.with_columns(pl.Series(HEADERS, headers, pl.Binary))


def with_inherited_traces(results: pl.DataFrame, inputs: pl.DataFrame) -> pl.DataFrame:
    """Give each result the trace of the input in the same row, unless a user's function has set one."""
    rows = zip(traces_of(results), traces_of(inputs), strict=True)
    return with_traces(results, ["" if own else inherited for own, inherited in rows])


def without_trace(cell: bytes | None) -> bytes | None:
    """Return packed headers without the trace headers."""
    if cell is None or b"traceparent" not in cell:
        return cell
    return pack_headers(header for header in unpack_headers(cell) if header[0] not in TRACE_HEADERS)
