"""Builds the commands that are suggested when an edited stream program no longer matches its stored state."""

from __future__ import annotations

import shlex

import click

from moldau.cli.common.command_line import connection_words, given_options

_NOT_REPEATED = ("rebuild", "rebuild_all", "keep_state")


def edit_commands(section: str = "") -> dict[str, str]:
    """Return the exact rebuild, keep-state and reset commands for the running stream program.

    Error messages contain generic forms of these commands. The result maps each generic form to a command with the
    options of the current command line. Under `moldau up`, `section` names the program's section in platform.toml.
    """
    from moldau.streams.editing.errors import KEEP_STATE, REBUILD, RESET

    context = click.get_current_context()
    program = context.params["program"]
    reset = ["moldau", "streams", "reset", program]
    # Under `moldau up`, suggest the reset command without -b. With -b, that command would not use the platform's login.
    if section:
        run = ["moldau", "up", "--set"]
        rebuild = f"{section}.rebuild=true"
        keep_state = f"{section}.keep-state=true"
    else:
        options = [words for name, words in given_options().items() if name not in _NOT_REPEATED]
        run = ["moldau", "streams", "run", program, *(word for words in options for word in words)]
        rebuild = "--rebuild"
        keep_state = "--keep-state"
        reset += connection_words()
    return {REBUILD: shlex.join([*run, rebuild]), KEEP_STATE: shlex.join([*run, keep_state]), RESET: shlex.join(reset)}
