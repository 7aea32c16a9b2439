"""Draws the quickstart's counts on the terminal."""

from __future__ import annotations

import time

from rich.console import Console, Group
from rich.live import Live
from rich.panel import Panel
from rich.table import Column, Table
from rich.text import Text

from moldau.cli.common.invocation import activation_command
from moldau.cli.common.output import shorten_path
from moldau.cli.quickstart.line_counter import GROUP
from moldau.cli.quickstart.line_counts import LineCounts
from moldau.cli.quickstart.pipeline import LogPipeline
from moldau.client.pipeline.rates import RateTracker
from moldau.connect.parsing.severity import CRITICAL, DEBUG, ERROR, INFO, PLAIN, SEVERITIES, WARNING

_STYLES = {CRITICAL: "bold red", ERROR: "red", WARNING: "yellow", DEBUG: "dim", PLAIN: "dim"}
_MINUTE = "latest minute"
_GAP = 2
_PANEL_EDGES = 4
_AROUND_ROWS = 20  # screen lines that are not table rows
# Columns that are dropped, in this order, until the source names fit.
_DISPENSABLE = (DEBUG, PLAIN, INFO, _MINUTE, CRITICAL, WARNING)
_SOURCE_WIDTH = 32  # enough to tell files apart
_REFRESH_S = 0.25


class LiveView:
    """Shows a pipeline on the terminal until `close`. `has_moved` means that the default port was in use."""

    def __init__(self, pipeline: LogPipeline, *, has_moved: bool) -> None:
        """Start the quickstart's terminal display. `has_moved` means that the default port was in use."""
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
        """Draw the current counts, at most four times a second."""
        now_s = time.monotonic()
        if now_s < self._due_s:
            return
        self._due_s = now_s + _REFRESH_S
        width, height = self._live.console.size
        with self._pipeline.lock:
            sources = _source_table(self._pipeline.counts, max(3, height - _AROUND_ROWS), width)
        commands = _commands_to_try(self._pipeline.address, self._pipeline.topic, self._activation, width)
        self._live.update(Group(self._head(now_s), sources, commands), refresh=True)

    def _head(self, now_s: float) -> Panel:
        """Return the top panel, with the broker's address, the rates and the lag."""
        pipeline = self._pipeline
        counts = self._pipeline.counts
        read = sum(pipeline.read.values())
        read_rate = self._rates.rate("read", read, now_s) or 0
        count_rate = self._rates.rate("counted", counts.counted + counts.caught_up, now_s) or 0
        rates = f"{read_rate:,.0f}/s in  {count_rate:,.0f}/s counted  "
        lag = pipeline.lag()
        lines = [
            Text.assemble(("Your client connects to  ", "dim"), (pipeline.address, "bold green")),
            Text.assemble(f"{read:,} lines read  ", (rates, "cyan"), (f"lag {lag:,}", "bold" if lag else "")),
        ]
        if self._has_moved:
            lines.append(Text("The default port was in use: note the address.", style="yellow"))
        if left_out := len(pipeline.left_out):
            files = "1 file" if left_out == 1 else f"{left_out} files"
            lines.append(Text(f"{files} left out: compressed, binary or unreadable", style="dim"))
        lines.append(Text("Line counts (each source's latest minute / total of all runs):", style="dim"))
        return Panel(Group(*lines), title="Moldau quickstart", title_align="left")


def _source_table(counts: LineCounts, most_rows: int, width: int) -> Table:
    """Return a table of the sources with the most lines, dropping columns to fit `width`."""
    sources = sorted(counts.minutes, key=lambda source: (-sum(counts.totals[source].values()), source))
    rows = [_source_row(counts, source) for source in sources[:most_rows]]
    columns = (_MINUTE, *SEVERITIES, "lines")
    widths = {name: _GAP + max([len(name), *(len(row.get(name, "")) for row in rows)]) for name in columns}
    source_width = min(_SOURCE_WIDTH, max((len(row["source"]) for row in rows), default=0))
    for name in _DISPENSABLE:
        if sum(widths.values()) > width - source_width:
            del widths[name]
    room = width - sum(widths.values())
    table = Table(Column("SOURCE", no_wrap=True, min_width=room), pad_edge=False, box=None)
    for name in widths:
        table.add_column(name.upper(), justify="right", style=_STYLES.get(name, ""), no_wrap=True)
    for row in rows:
        table.add_row(Text(shorten_path(row["source"], room)), *(row.get(name, "") for name in widths))
    if len(sources) > most_rows:
        table.add_row(f"and {len(sources) - most_rows} more")
    return table


def _source_row(counts: LineCounts, source: str) -> dict[str, str]:
    """Return a table row with a log's line counts by severity, for its latest minute and in total."""
    minute = max(counts.minutes[source])
    in_minute = counts.minutes[source][minute]
    in_all = counts.totals[source]
    return {
        "source": source,
        _MINUTE: time.strftime("%m-%d %H:%M", time.localtime(minute * 60)),
        **{severity: _cell(in_minute.get(severity, 0), total) for severity, total in in_all.items()},
        "lines": _cell(sum(in_minute.values()), sum(in_all.values())),
    }


def _cell(in_minute: int, in_all: int) -> str:
    return f"{in_minute:,} / {in_all:,}" if in_minute else f"{in_all:,}"


def _commands_to_try(address: str, topic: str, activation: str, width: int) -> Panel:
    at = "" if address == "127.0.0.1:9092" else f" -b {address.removeprefix('127.0.0.1:')}"
    remarks = {
        f"moldau consume {topic} -o -5 -f '%k %v\\n'{at}": "follow the lines",
        f"moldau group describe {GROUP}{at}": "members and lag",
        f"moldau topic describe {topic}{at}": "its partitions",
        f"echo hello | moldau produce my-topic{at}": "produce your own records",
        f"kcat -b {address} -t {topic} -C -o -5": "any other Kafka client",
    }
    remarks_start = max(map(len, remarks)) + _GAP
    has_room = _PANEL_EDGES + remarks_start + max(map(len, remarks.values())) <= width
    lines = [Text(activation, style="bold")] if activation else []
    for command, remark in remarks.items():
        beside = " " * (remarks_start - len(command)) + remark if has_room else ""
        lines.append(Text.assemble((command, "bold"), (beside, "dim")))
    return Panel(Group(*lines), title="Try in another terminal; Ctrl-C ends", title_align="left")
