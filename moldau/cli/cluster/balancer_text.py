"""Formats the balancer's status as text for a terminal of 100 columns. This module does no I/O."""

from __future__ import annotations

import re
import textwrap
from collections.abc import Iterator, Sequence

from moldau.cli.common.output import OutputRow, table
from moldau.core.base.quantities import size_text
from moldau.core.placement.status import BalancerStatus, BrokerLoad, MoveStatus

WIDTH = 100
MOVES_SHOWN = 5
_BROKER_COLUMNS = ("broker", "rack", "state", "replicas", "leaders", "bytes", "traffic", "disk")


def status_lines(status: BalancerStatus, now_ms: int, *, everything: bool = False) -> Iterator[str]:
    """Yield the balancer's status as text. Without `everything`, only the first moves of each kind are listed."""
    yield from _wrapped(f"Balancer {status.state}: {status.summary}")
    if status.seconds_left:
        label = "Time left" if status.state == "moving" else "Time needed"
        yield f"{label}: about {_duration(status.seconds_left)} for {size_text(status.bytes_left)}"
    if status.maintenance_nodes:
        yield from _wrapped(f"In maintenance: node {', '.join(map(str, status.maintenance_nodes))}")
    for label, texts in (("problem", status.problems), ("note", status.notes)):
        for text in texts:
            yield from _wrapped(f"{label}: {text}")
    yield ""
    yield from table(_BROKER_COLUMNS, map(_broker_row, status.brokers))
    planned = "Moves that it would make" if status.state in ("off", "paused") else "Planned moves"
    for title, moves, count, columns in (
        ("Running moves", status.running, len(status.running), ("left", "started")),
        (planned, status.planned, status.planned_count, ()),
        ("Past moves", status.past, len(status.past), ("state", "started")),
    ):
        if shown := moves if everything else moves[:MOVES_SHOWN]:
            more = "; --all lists more" if len(shown) < len(moves) else ""
            yield ""
            yield f"{title} ({len(shown)} of {count}{more})" if len(shown) < count else title
            yield from _move_lines(shown, columns, now_ms)


def _broker_row(broker: BrokerLoad) -> OutputRow:
    state: str = broker.state
    if broker.in_maintenance:
        state += ", maintenance"
    elif broker.heal_in_ms:
        state += f", gone in {_duration(broker.heal_in_ms / 1000)}"
    disk = None
    if broker.disk_bytes and broker.used_bytes is not None:
        disk = f"{round(100 * broker.used_bytes / broker.disk_bytes)} % of {size_text(broker.disk_bytes)}"
    return {
        "broker": broker.id,
        "rack": broker.rack or None,
        "state": state,
        "replicas": broker.replicas,
        "leaders": broker.leaders,
        "bytes": None if broker.bytes is None else size_text(broker.bytes),
        "traffic": None if broker.traffic is None else f"{size_text(broker.traffic)}/s",
        "disk": disk,
    }


def _move_lines(moves: Sequence[MoveStatus], more_columns: Sequence[str], now_ms: int) -> Iterator[str]:
    """Yield a table of replica moves. If the reasons do not fit in a column, each goes below its row."""
    rows = [
        {
            "partition": f"{move.topic}-{move.partition}",
            "replicas": f"{','.join(map(str, move.before))} -> {','.join(map(str, move.after))}",
            "bytes": None if move.known_bytes is None else size_text(move.bytes),
            "left": None if move.known_bytes is None else size_text(move.bytes_left),
            "state": move.state,
            "started": None if move.started_ms is None else f"{_duration((now_ms - move.started_ms) / 1000)} ago",
            "reason": move.reason,
        }
        for move in moves
    ]
    columns = ("partition", "replicas", "bytes", *more_columns)
    lines = table((*columns, "reason"), rows)
    if max(map(len, lines)) <= WIDTH:
        yield from lines
        return
    head, *lines = table(columns, rows)
    yield head
    for line, move in zip(lines, moves, strict=True):
        yield line
        yield from _wrapped(move.reason, "  ")


def _wrapped(text: str, indent: str = "") -> list[str]:
    """Wrap text into lines. A command in backticks stays on one line, so that it can be copied."""
    joined = re.sub(r"`[^`]*`", lambda command: command[0].replace(" ", "\0"), text)
    lines = textwrap.wrap(
        joined, WIDTH, initial_indent=indent, subsequent_indent="  ", break_long_words=False, break_on_hyphens=False
    )
    return [line.replace("\0", " ") for line in lines]


def _duration(seconds: float) -> str:
    """Format a duration, such as "90 min" or "3 h". Use the largest unit in which the number is at least 2."""
    for unit, unit_s in (("d", 86_400), ("h", 3600), ("min", 60)):
        if seconds >= 2 * unit_s:
            return f"{round(seconds / unit_s)} {unit}"
    return f"{max(0, round(seconds))} s"
