"""Suggests a command for a mistyped one, in any group of commands."""

from __future__ import annotations

import difflib
import re

import click

_UNKNOWN = re.compile(r"No such command '(.*)'\.")
# Maps the command names of other tools to ours. A search by similar spelling would not find these.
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
    "help": ("--help",),
    "consumer-groups": ("group",),
    "share-groups": ("group",),
}
# Suggestions for commands that users look for in the wrong command group. Each key is what the user typed after
# `moldau`.
_ELSEWHERE = {
    **{f"topic {verb}": verb for verb in ("consume", "produce")},
    **{f"connect {verb}": f"connector {verb}" for verb in ("list", "status", "create", "delete", "pause", "restart")},
    **{f"connector {verb}": f"connect {verb}" for verb in ("preview", "verify", "run")},
}
_ADVICE = {
    **dict.fromkeys(("stop", "down"), "Stop `moldau up` with Ctrl-C in its terminal, or with SIGTERM."),
    "restart": "Stop `moldau up` with Ctrl-C, and start it again. For a connector, use `moldau connector restart`.",
    **dict.fromkeys(("up -d", "up --detach"), "`moldau up` runs in the foreground. Use a second terminal, or systemd."),
    **dict.fromkeys(("-b", "--bootstrap", "--profile"), "Put this option after the command."),
    "logs": "The output of each part of a platform is in .moldau/logs.",
}


def add_suggestion(error: click.UsageError) -> None:
    """Extend the message of an unknown command with the nearest valid one."""
    unknown = _UNKNOWN.fullmatch(error.format_message())
    context = error.ctx
    typed = error.option_name if isinstance(error, click.NoSuchOption) else unknown and unknown[1].lower()
    if not typed or context is None:
        return
    words = " ".join([*context.command_path.split()[1:], typed])
    if words in _ADVICE:
        error.message = f"{error.message.removesuffix('.')}. {_ADVICE[words]}"
    elif words in _ELSEWHERE:
        error.message += f" Did you mean 'moldau {_ELSEWHERE[words]}'?"
    elif unknown and isinstance(context.command, click.Group):
        names = [*context.command.list_commands(context), "--help"]
        synonyms = [name for name in _SYNONYMS.get(typed, ()) if name in names]
        if close := synonyms or difflib.get_close_matches(typed, names, 1):
            error.message += f" Did you mean '{context.command_path} {close[0]}'?"
