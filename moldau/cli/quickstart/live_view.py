"""Draws the quickstart's counts on the terminal."""

from __future__ import annotations

import time

from rich.console import Console, Group
from rich.live import Live
from rich.panel import Panel
from rich.text import Text

from moldau.cli.common.invocation import activation_command
from moldau.cli.common.output import path_table, table
from moldau.cli.quickstart.line_counter import GROUP
from moldau.cli.quickstart.line_counts import LineCounts
from moldau.cli.quickstart.pipeline import LogPipeline
from moldau.client.pipeline.rates import RateTracker
from moldau.connect.parsing.severity import CRITICAL, DEBUG, INFO, PLAIN, SEVERITIES, WARNING

_AROUND_ROWS = 20  # screen lines that are not table rows
# Columns that are dropped, in this order, until the source names fit.
_DISPENSABLE = (DEBUG, PLAIN, INFO, "latest_minute", CRITICAL, WARNING)
_SOURCE_WIDTH = 32  # enough to tell files apart
_REFRESH_S = 0.25


class LiveView:
    """Shows a pipeline on the terminal until `close`. `has_moved`: the broker's default port was in use."""

    def __init__(self, pipeline: LogPipeline, *, has_moved: bool) -> None:
        self._pipeline = pipeline
        self._has_moved = has_moved
        self._commands = _commands_to_try(pipeline.address, pipeline.topic)
        self._rates = RateTracker()
        self._due_s = 0.0
        self._live = Live(console=Console(), auto_refresh=False)
        self._live.start()

    def close(self) -> None:
        self._live.stop()

    def refresh(self) -> None:
        """Draw the current counts, unless that was done just now."""
        now_s = time.monotonic()
        if now_s < self._due_s:
            return
        self._due_s = now_s + _REFRESH_S
        width, height = self._live.console.size
        with self._pipeline.lock:
            sources = _source_lines(self._pipeline.counts, max(3, height - _AROUND_ROWS), width)
        self._live.update(Group(self._head(now_s), Text("\n".join(sources)), self._commands), refresh=True)

    def _head(self, now_s: float) -> Panel:
        pipeline, counts = self._pipeline, self._pipeline.counts
        read = sum(pipeline.read.values())
        read_rate = self._rates.rate("read", read, now_s) or 0
        count_rate = self._rates.rate("counted", counts.counted + counts.caught_up, now_s) or 0
        lines = [
            Text.assemble(("Your client connects to  ", "dim"), (pipeline.address, "bold green")),
            Text(f"{read:,} lines read  {read_rate:,.0f}/s in  {count_rate:,.0f}/s counted  lag {pipeline.lag():,}"),
        ]
        if self._has_moved:
            lines.append(Text("The default port was in use: note the address.", style="yellow"))
        if left_out := len(pipeline.left_out):
            files = "1 file" if left_out == 1 else f"{left_out} files"
            lines.append(Text(f"{files} left out: compressed, binary or unreadable", style="dim"))
        lines.append(Text("Lines in the source's latest minute / in all runs:", style="dim"))
        return Panel(Group(*lines), title="Moldau quickstart", title_align="left")


def _source_lines(counts: LineCounts, most_rows: int, width: int) -> list[str]:
    """The table of the sources with the most lines."""
    sources = sorted(counts.minutes, key=lambda source: (-sum(counts.totals[source].values()), source))
    rows = [_source_row(counts, source) for source in sources[:most_rows]]
    columns = ["latest_minute", *SEVERITIES, "lines"]
    for column in _DISPENSABLE:
        if max(map(len, table(columns, rows))) > width - _SOURCE_WIDTH:
            columns.remove(column)
    lines = path_table(["source", *columns], rows, width)
    return [*lines, f"and {len(sources) - most_rows} more"] if len(sources) > most_rows else lines


def _source_row(counts: LineCounts, source: str) -> dict[str, str]:
    minute = max(counts.minutes[source])
    in_minute, in_all = counts.minutes[source][minute], counts.totals[source]
    return {
        "source": source,
        "latest_minute": time.strftime("%m-%d %H:%M", time.localtime(minute * 60)),
        **{severity: _cell(in_minute.get(severity, 0), total) for severity, total in in_all.items()},
        "lines": _cell(sum(in_minute.values()), sum(in_all.values())),
    }


def _cell(in_minute: int, in_all: int) -> str:
    return f"{in_minute:,} / {in_all:,}" if in_minute else f"{in_all:,}"


def _commands_to_try(address: str, topic: str) -> Panel:
    at = "" if address == "127.0.0.1:9092" else f" -b {address.removeprefix('127.0.0.1:')}"
    commands = [
        activation_command(),
        f"moldau consume {topic} -o -5 -f '%k %v\\n'{at}",
        f"moldau group describe {GROUP}{at}",
        f"moldau topic describe {topic}{at}",
        f"echo hello | moldau produce my-topic{at}",
        f"kcat -b {address} -t {topic} -C -o -5",
    ]
    text = Text("\n".join(filter(None, commands)), style="bold", overflow="fold")  # a truncated one would not work
    return Panel(text, title="Try in another terminal; Ctrl-C ends", title_align="left")
