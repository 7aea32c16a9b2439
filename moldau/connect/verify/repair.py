"""Tells the user how to repair target tables that differ from their source, by requesting a new snapshot."""

from __future__ import annotations

import json
import re
import shlex
import time

from moldau.connect.cdc.connector import CaptureSource
from moldau.connect.cdc.mysql.settings import BinlogSettings
from moldau.connect.verify.report import Report

_EFFECT = "A sink with delete.enabled=true also removes the extra rows of a table that has only one source."


def repair_instructions(report: Report, capture: CaptureSource, bootstrap: str | None) -> str:
    """Return instructions for sending a snapshot signal for the tables that differ.

    If the connector has no signal channel, the instructions also set one up.

    Args:
        report: A report with differences.
        capture: The connector, which need not be started.
        bootstrap: The worker's brokers, if they are known.
    """
    if capture.snapshot_mode == "initial_only":
        return f"{capture.name} reads no signals. Reset its offsets to read all tables again. {_EFFECT}"
    differing = [checked for checked in report.tables if checked.differences or checked.is_absent]
    data = {"data-collections": [_pattern(name) for checked in differing for name in checked.sources]}
    if report.signal_table is not None:
        steps = _through_table(capture, report.signal_table, json.dumps(data))
    else:
        steps = _through_topic(capture, bootstrap, json.dumps({"type": "execute-snapshot", "data": data}))
    return (
        "if both connectors are running and lag by less than --wait, repair the copy with a signal that reads these "
        f"tables again. {_EFFECT}\n{steps}"
    )


def _pattern(table: str) -> str:
    """Escape a table's name for use as a regular expression, leaving its dots as they are."""
    return re.sub(r"[^\w.]", r"\\\g<0>", table)


def _through_table(capture: CaptureSource, table: tuple[str, str], data: str) -> str:
    """Return instructions for inserting a snapshot signal into the signal table."""
    quote, data = '"', data.replace("'", "''")
    if isinstance(capture, BinlogSettings):
        quote, data = "`", data.replace("\\", "\\\\")
    name = ".".join(quote + part.replace(quote, 2 * quote) + quote for part in table)
    values = f"'verify-{time.time_ns() // 1_000_000}', 'execute-snapshot', '{data}'"
    return f"Run in the source database:\n  INSERT INTO {name} (id, type, data) VALUES ({values});"


def _through_topic(capture: CaptureSource, bootstrap: str | None, signal: str) -> str:
    """Return instructions for sending a signal through the signal topic, and for enabling that channel if needed.

    This channel needs no privilege in the source database, and the topic keeps the signal until the connector has
    restarted.
    """
    servers = capture.signal_servers or bootstrap
    topic = capture.signal_topic or f"{capture.prefix}-signal"
    lines = []
    if "kafka" not in capture.signal_channels:
        # Avoid the default name PREFIX-signal, because a sink's topics.regex may match it.
        topic = capture.signal_topic or f"signals-{capture.prefix}"
        lines = [
            f"Add these settings to {capture.name}, and restart it:",
            f"  signal.enabled.channels={','.join([*capture.signal_channels, 'kafka'])}",
            f"  signal.kafka.topic={topic}",
        ]
    where = shlex.join([topic, "-b", servers] if servers else [topic])
    lines += [
        "Run:" if servers else "Run in the folder of the running platform, or add -b with the worker's brokers:",
        f"  moldau topic create {where} --if-not-exists",
        f"  printf '%s\\n' {shlex.quote(signal)} | moldau produce {where} -p 0 -k {shlex.quote(capture.prefix)}",
    ]
    return "\n".join(lines)
