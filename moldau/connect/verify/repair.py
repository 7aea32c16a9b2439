"""Tells the user how to repair target tables that differ from their source, by requesting a new snapshot."""

from __future__ import annotations

from moldau.connect.cdc.connector import CaptureSource
from moldau.connect.verify.report import Report
from moldau.serialization.changes.snapshot_command import snapshot_command

_EFFECT = "A sink with delete.enabled=true also removes the extra rows of a table that has only one source."


def repair_instructions(report: Report, capture: CaptureSource) -> str:
    """Return instructions for reading the tables that differ again.

    Args:
        report: A report with differences.
        capture: The connector, which need not be started.
    """
    if capture.snapshot_mode == "initial_only":
        return f"{capture.name} reads each table only once. Reset its offsets to read all tables again. {_EFFECT}"
    differing = [checked for checked in report.tables if checked.differences or checked.is_absent]
    commands = [snapshot_command(capture.name, name).strip("`") for checked in differing for name in checked.sources]
    advice = "if both connectors are running and lag by less than --wait, repair the copy by reading these tables again"
    return "\n  ".join([f"{advice}. {_EFFECT} Run:", *commands])
