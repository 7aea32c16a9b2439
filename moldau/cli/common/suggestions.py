"""Suggests a command for a mistyped one, in any group of commands."""

from __future__ import annotations

import difflib
import re

import click

_UNKNOWN = re.compile(r"No such command '(.*)'\.")
# Words that other tools use, which no spelling rule would find.
_SYNONYMS = {
    "ls": ("list",),
    "rm": ("delete",),
    "remove": ("delete",),
    "add": ("create",),
    "new": ("create", "init"),
    "show": ("describe", "status"),
    "start": ("up", "run"),
    "run": ("up",),
    "ps": ("status",),
}


def add_suggestion(error: click.UsageError) -> None:
    """Extend the message of an unknown command with the nearest valid one."""
    unknown, context = _UNKNOWN.fullmatch(error.format_message()), error.ctx
    if unknown is None or context is None or not isinstance(context.command, click.Group):
        return
    typed, names = unknown[1].lower(), context.command.list_commands(context)
    close = [name for name in _SYNONYMS.get(typed, ()) if name in names] or difflib.get_close_matches(typed, names, 1)
    if close:
        error.message += f" Did you mean '{context.command_path} {close[0]}'?"
