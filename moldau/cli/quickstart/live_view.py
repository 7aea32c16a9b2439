"""Renders the quickstart's live terminal view from a snapshot of its counters."""

from __future__ import annotations

import time
from collections.abc import Sequence
from dataclasses import dataclass

from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.panel import Panel
from rich.table import Table
from rich.text import Text

from moldau.cli.common.invocation import activation_command
from moldau.cli.common.output import shorten_path
from moldau.cli.quickstart.line_counter import GROUP
from moldau.cli.quickstart.pipeline import LogPipeline
from moldau.client.pipeline.rates import RateTracker
from moldau.connect.parsing.severity import CRITICAL, DEBUG, ERROR, INFO, PLAIN, SEVERITIES, WARNING

_STYLES = {CRITICAL: "bold red", ERROR: "red", WARNING: "yellow", INFO: "", DEBUG: "dim", PLAIN: "dim"}
# Screen lines that are not table rows.
_AROUND_ROWS = 20
_MINUTE, _LINES = "latest minute", "lines"
# Columns that are dropped, in this order, until the source names fit.
_DISPENSABLE = (DEBUG, PLAIN, INFO, _MINUTE, CRITICAL, WARNING)
_SOURCE_WIDTH = 32  # enough to tell files apart
_GAP = 2
_PANEL_EDGES = 4
_REFRESH_S = 0.25


@dataclass(frozen=True, slots=True)
class SourceRow:
    """One source: its latest minute, and its line counts by severity in that minute and in total."""

    source: str
    minute: str
    in_minute: dict[str, int]
    in_all: dict[str, int]


@dataclass(frozen=True, slots=True)
class LiveViewState:
    """Everything that the view shows. Rates are lines per second; `lag` is lines read but not yet counted."""

    address: str
    topic: str
    rows: Sequence[SourceRow]
    lines_read: int
    read_rate: float
    count_rate: float
    lag: int
    left_out: int
    has_moved: bool
    activation: str = ""  # the command that makes `moldau` available in a new terminal


class LiveView:
    """Shows a pipeline on the terminal until `close`. `has_moved`: the broker's default port was in use."""

    def __init__(self, pipeline: LogPipeline, *, has_moved: bool) -> None:
        self._pipeline = pipeline
        self._has_moved = has_moved
        self._activation = activation_command()
        self._rates = RateTracker()
        self._due_s = 0.0
        self._live = Live(console=Console(), auto_refresh=False)
        self._live.start()

    def close(self) -> None:
        self._live.stop()

    def refresh(self) -> None:
        """Draw the current counts, unless that was done just now."""
        pipeline, counts, now_s = self._pipeline, self._pipeline.counts, time.monotonic()
        if now_s < self._due_s:
            return
        self._due_s = now_s + _REFRESH_S
        read = sum(pipeline.read.values())
        with pipeline.lock:
            rows = [
                SourceRow(source, _minute_text(minute), dict(in_minute), dict(counts.totals[source]))
                for source, minute, in_minute in counts.latest_minutes()
            ]
            counted = counts.counted + counts.caught_up
        picture = LiveViewState(
            address=pipeline.address,
            topic=pipeline.topic,
            rows=rows,
            lines_read=read,
            read_rate=self._rates.rate("read", read, now_s) or 0.0,
            count_rate=self._rates.rate("counted", counted, now_s) or 0.0,
            lag=pipeline.lag(),
            left_out=len(pipeline.left_out),
            has_moved=self._has_moved,
            activation=self._activation,
        )
        width, height = self._live.console.size
        self._live.update(render(picture, max(3, height - _AROUND_ROWS), width), refresh=True)


def _minute_text(minute: int) -> str:
    return time.strftime("%m-%d %H:%M", time.localtime(minute * 60))


def render(picture: LiveViewState, most_rows: int, width: int = 130) -> RenderableType:
    """The whole view, with at most `most_rows` sources, for a terminal of `width` columns."""
    return Group(_head(picture), _sources(picture, most_rows, width), _next(picture, width))


def _head(picture: LiveViewState) -> RenderableType:
    lines = [
        Text.assemble(("Your client connects to  ", "dim"), (picture.address, "bold green")),
        Text.assemble(
            (f"{picture.lines_read:,} lines read  ", ""),
            (f"{picture.read_rate:,.0f}/s in  {picture.count_rate:,.0f}/s counted  ", "cyan"),
            (f"lag {picture.lag:,}", "bold" if picture.lag else ""),
        ),
    ]
    if picture.has_moved:
        lines.append(Text("The default port was in use: note the address.", style="yellow"))
    if picture.left_out:
        files = "1 file" if picture.left_out == 1 else f"{picture.left_out} files"
        lines.append(Text(f"{files} left out: compressed, binary or unreadable", style="dim"))
    lines.append(Text("Lines in the source's latest minute / in all runs:", style="dim"))
    return Panel(Group(*lines), title="Moldau quickstart", title_align="left")


def _sources(picture: LiveViewState, most_rows: int, width: int) -> RenderableType:
    """The table of sources. Cells are "latest minute / total"; zero is left blank."""
    rows = sorted(picture.rows, key=lambda row: (-sum(row.in_all.values()), row.source))
    shown = [
        {name: _pair(row.in_minute.get(name, 0), row.in_all.get(name, 0)) for name in SEVERITIES}
        | {_MINUTE: row.minute, _LINES: _pair(sum(row.in_minute.values()), sum(row.in_all.values()))}
        for row in rows[:most_rows]
    ]
    longest = max([len(row.source) for row in rows[:most_rows]], default=0)
    columns = _columns_that_fit(shown, width - min(longest, _SOURCE_WIDTH))
    room = width - sum(columns.values())
    table = Table(pad_edge=False, box=None)
    table.add_column("SOURCE", no_wrap=True, min_width=room)
    for name in columns:
        table.add_column(name.upper(), justify="right", style=_STYLES.get(name, ""), no_wrap=True)
    for row, cells in zip(rows, shown, strict=False):
        table.add_row(shorten_path(row.source, room), *(cells[name] for name in columns))
    if len(rows) > most_rows:
        table.add_row(f"and {len(rows) - most_rows} more")
    return table


def _columns_that_fit(rows: Sequence[dict[str, str]], room: int) -> dict[str, int]:
    """The columns after the source, with their widths. The least important are dropped if they do not fit."""
    widths = {
        name: _GAP + max([len(name), *(len(row[name]) for row in rows)]) for name in (_MINUTE, *SEVERITIES, _LINES)
    }
    for name in _DISPENSABLE:
        if sum(widths.values()) <= room:
            break
        del widths[name]
    return widths


def _pair(in_minute: int, in_all: int) -> str:
    if not in_all:
        return ""
    return f"{in_minute:,} / {in_all:,}" if in_minute else f"{in_all:,}"


def _next(picture: LiveViewState, width: int) -> RenderableType:
    host, _, port = picture.address.rpartition(":")
    at = f" -b {port if host == '127.0.0.1' else picture.address}"
    at = "" if picture.address == "127.0.0.1:9092" else at
    commands = [
        (f"moldau consume {picture.topic} -o -5 -f '%k %v\\n'{at}", "follow the lines"),
        (f"moldau group describe {GROUP}{at}", "members and lag"),
        (f"moldau topic describe {picture.topic}{at}", "its partitions"),
        (f"echo hello | moldau produce my-topic{at}", "produce your own records"),
        (f"kcat -b {picture.address} -t {picture.topic} -C -o -5", "any other Kafka client"),
    ]
    table = Table(box=None, pad_edge=False, show_header=False)
    table.add_column(style="bold", overflow="fold")
    if _PANEL_EDGES + sum(max(map(len, column)) for column in zip(*commands, strict=True)) + _GAP <= width:
        table.add_column(style="dim", no_wrap=True)
    described = len(table.columns) > 1  # otherwise only the commands: a truncated one would not work
    for command, what in commands:
        table.add_row(Text(command), *([what] if described else []))
    first = [Text(picture.activation, style="bold", overflow="fold")] if picture.activation else []
    return Panel(Group(*first, table), title="Try in another terminal; Ctrl-C ends", title_align="left")
