"""Draws the output of `moldau up` in a terminal: recent log lines, and below them a live table of its processes."""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.table import Table
from rich.text import Text

from moldau.cli.common.platform_file import PartKind
from moldau.cli.platform.log_output import displayed_lines, is_routine
from moldau.cli.platform.parts.supervised_part import PartState, SupervisedPart
from moldau.cli.platform.supervisor import OWN_NAME, PlatformSupervisor
from moldau.client.pipeline.model import NodeKind, PipelineGraph, PipelineNode

LINES_PER_REFRESH_MAX = 200

_ERRORS_SHOWN = 3
_NOT_WORKING = ("starting", "restarting", "failed", "unreachable", "blocked")
_OTHER_LINES = 7 + _ERRORS_SHOWN  # the lines of the view that are not table rows
_ADDRESS_WIDTH = 92  # a narrower terminal omits the addresses
_COLORS = {"running": "green", "finished": "green", **dict.fromkeys(_NOT_WORKING[1:], "red")}
# Matches color codes and control characters. They are removed, so that a quoted record cannot control the terminal.
_CONTROL = re.compile(r"\x1b\[[0-9;]*m|[\x00-\x08\x0a-\x1f\x7f-\x9f]")


class StatusRow(NamedTuple):
    name: str
    state: str
    node: PipelineNode | None = None
    restarts: int = 0
    address: str = ""
    error: str = ""


class TerminalView:
    """A live table of the processes of `moldau up`. `write` buffers lines, and `refresh` draws them and the table."""

    def __init__(self, console: Console | None = None) -> None:
        self._console = console or Console(highlight=False)
        self._live = Live(console=self._console, auto_refresh=False, redirect_stdout=False, redirect_stderr=False)
        self._lines: deque[Text] = deque(maxlen=LINES_PER_REFRESH_MAX)
        self._skipped = 0
        self._headline = "starting"

    def write(self, part: str, lines: Sequence[str]) -> None:
        for line in displayed_lines(lines):
            # Hide routine lines. The table has the same information, and the log files keep the lines.
            if is_routine(part, line) or (part == OWN_NAME and " is running" in line):
                continue
            self._skipped += len(self._lines) == LINES_PER_REFRESH_MAX
            self._lines.append(Text.assemble((f"{part} | ", "dim"), _printable(line)))

    def announce(self, text: str) -> None:
        self._headline = _printable(text)

    def refresh(self, supervisor: PlatformSupervisor, graph: PipelineGraph) -> None:
        with suppress(OSError):  # ignore a closed terminal
            self._live.start()
            self._print_lines()
            # The "checking" line is temporary. If the platform file is invalid, only the error stays on the screen.
            self._live.transient = not supervisor.parts
            if not supervisor.parts:
                self._live.update(Text(_printable(f"checking {supervisor.platform.file.name}"), "dim"), refresh=True)
                return
            view = render(self._headline, list(status_rows(supervisor, graph)), *self._console.size)
            footer = Text(f"Logs are in {supervisor.state.logs}. Ctrl-C stops the platform.", "dim", no_wrap=True)
            if console := supervisor.platform.addresses().get(PartKind.CONSOLE):
                footer = Text.assemble(footer, "\n", (f"Open the console at {console}", "bold"), no_wrap=True)
            self._live.update(Group(view, footer) if self._headline.startswith("ready") else view, refresh=True)

    def close(self) -> None:
        with suppress(OSError):
            self._print_lines()
            self._live.stop()

    def _print_lines(self) -> None:
        if self._skipped:
            self._console.print(Text(f"{self._skipped} lines are only in the log files", "dim"))
        if self._lines:
            self._console.print(Text("\n").join(self._lines), soft_wrap=True)
        self._lines.clear()
        self._skipped = 0


def status_rows(supervisor: PlatformSupervisor, graph: PipelineGraph) -> Iterator[StatusRow]:
    """Yield the rows of the live table: the processes, a worker's connectors, and the topics that they use."""
    nodes = {node.id: node for node in graph.nodes}
    own_ids = set()
    for part in supervisor.parts.values():
        if part.spec.once and not part.spec.url and part.state in (PartState.WAITING, PartState.STOPPED):
            continue  # hide a process that is not running in this stage of --once
        if part.spec.kind is PartKind.CONNECT:
            yield _part_row(part, None)
            for node in (node for node in graph.nodes if node.kind in (NodeKind.SOURCE, NodeKind.SINK)):
                own_ids.add(node.id)
                yield StatusRow(
                    f"  {node.name}", node.shown_state, node, address=node.detail, error=_latest_error(node)
                )
        else:
            own_ids.update(supervisor.own_nodes(part))
            own_node = supervisor.node_of(part, graph)
            # Show a server's health check only if it found a problem. Otherwise show the state of its process, which is
            # more recent.
            is_quiet_server = own_node is not None and own_node.kind is NodeKind.SERVICE and not own_node.problem
            yield _part_row(part, None if is_quiet_server else own_node)
    for node in graph.nodes:
        if node.kind is NodeKind.MIRROR:
            yield StatusRow(
                f"mirrors.{node.name}", node.shown_state, node, address=node.detail, error=_latest_error(node)
            )
    yield from _topic_rows(graph, nodes, own_ids)


def _part_row(part: SupervisedPart, node: PipelineNode | None) -> StatusRow:
    """Return the status table's row for one child process of `moldau up`."""
    is_running = part.state is PartState.RUNNING
    error = part.error if part.state in (PartState.RESTARTING, PartState.STARTING) else _latest_error(node)
    state = node.shown_state if is_running and node is not None and not part.spec.once else part.state
    return StatusRow(part.spec.name, state, node, part.restarts, part.spec.url, error)


def _topic_rows(graph: PipelineGraph, nodes: Mapping[str, PipelineNode], own: set[str]) -> Iterator[StatusRow]:
    """Yield a row for each topic that this platform reads or writes. `own` has the ids of its nodes in `graph`."""
    linked = {end for edge in graph.edges if {edge.source, edge.target} & own for end in (edge.source, edge.target)}
    for node in (nodes[topic_id] for topic_id in sorted(linked - own)):
        yield StatusRow(f"topic {node.name}", "" if node.state == "running" else node.state, node, address=node.detail)


def _latest_error(node: PipelineNode | None) -> str:
    if node is None:
        return ""
    if node.errors:
        return node.errors[0].message
    return node.problem.reason if node.problem else ""


def render(headline: str, rows: Sequence[StatusRow], width: int, height: int) -> RenderableType:
    """Build the live view from a headline and the status rows.

    Rows are dropped to fit the terminal's height, because a taller live view cannot be redrawn.
    """
    if headline.startswith("ready:") and any(row.state in _NOT_WORKING for row in rows):
        headline = headline.replace("ready", "not all parts are working", 1)
    table = Table(box=None, pad_edge=False, header_style="dim")
    table.add_column("PART", no_wrap=True, max_width=max(12, width // 3))
    table.add_column("STATE", no_wrap=True, min_width=10)
    for name in ("RECORDS/S", "LAG", "ERRORS", "RESTARTS"):
        table.add_column(name, justify="right", no_wrap=True)
    if width >= _ADDRESS_WIDTH:
        table.add_column("", no_wrap=True, style="dim", max_width=width // 3)
    room = max(3, height - _OTHER_LINES - len(headline) // width)
    # If the screen cannot fit all rows, prefer the rows that have an error.
    kept = set(sorted(range(len(rows)), key=lambda index: not rows[index].error)[:room])
    for row in (row for index, row in enumerate(rows) if index in kept):
        node = row.node
        table.add_row(
            Text(_printable(row.name)),
            Text(row.state, _COLORS.get(row.state, "yellow")),
            _number(node.rate if node else None),
            ("≤" if node and not node.is_lag_exact else "") + _number(node.lag if node else None),
            Text(_number(node.error_count or None if node else None), "red"),
            _number(row.restarts or None),
            *([Text(_printable(row.address))] if width >= _ADDRESS_WIDTH else []),
        )
    more = [Text(f"and {len(rows) - room} more", "dim")] if len(rows) > room else []
    messages = (_printable(f"{row.name.strip()}: {row.error}") for row in rows if row.error)
    errors = [Text(text, "red", no_wrap=True, overflow="ellipsis") for text in messages]
    return Group(Text(), Text(headline, "bold"), table, *more, *errors[:_ERRORS_SHOWN])


def _number(value: float | None) -> str:
    if value is None:
        return ""
    return f"{value:.1f}" if 0 < value < 10 and isinstance(value, float) else f"{value:,.0f}"


def _printable(text: str) -> str:
    """Remove color codes from the text, and replace other control characters with spaces."""
    return _CONTROL.sub(lambda match: "" if len(match[0]) > 1 else " ", text)
