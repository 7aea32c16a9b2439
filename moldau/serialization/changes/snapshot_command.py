"""Names the command that reads a captured table again, for the messages of connectors, sinks and views."""

from __future__ import annotations

import shlex


def snapshot_command(connector: str = "NAME", table: object = "TABLE") -> str:
    """Return the command in backticks, with a placeholder for each name that the caller does not know.

    Args:
        connector: The name of the capture connector.
        table: The source table, or its topic.
    """
    return f"`moldau connector snapshot {shlex.quote(connector)} {shlex.quote(str(table))}`"
