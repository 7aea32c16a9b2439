"""Builds the commands that are suggested when an edited stream program no longer matches its stored state."""

from __future__ import annotations

import shlex

import click
from click.core import ParameterSource

_CONNECTION = ("bootstrap", "profile", "command_config", "timeout_s", "client_settings")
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
        rebuild, keep_state = f"{section}.rebuild=true", f"{section}.keep-state=true"
    else:
        options = _given_options(context)
        run = ["moldau", "streams", "run", program, *(word for words in options.values() for word in words)]
        rebuild, keep_state = "--rebuild", "--keep-state"
        reset += [word for name in _CONNECTION for word in options.get(name, ())]
    return {REBUILD: shlex.join([*run, rebuild]), KEEP_STATE: shlex.join([*run, keep_state]), RESET: shlex.join(reset)}


def _given_options(context: click.Context) -> dict[str, list[str]]:
    """Return the words of each option on the current command line, by the option's name.

    Secrets are hidden, because the result appears in errors, which reach logs and the console.
    """
    from moldau.client.connector_secrets import is_secret_setting

    words: dict[str, list[str]] = {}
    for option in context.command.params:
        name = option.name or ""
        is_given = context.get_parameter_source(name) is ParameterSource.COMMANDLINE
        if not isinstance(option, click.Option) or not is_given or name in _NOT_REPEATED:
            continue
        for value in context.params[name] if option.multiple else [context.params[name]]:
            text = str(value)
            if isinstance(value, tuple):
                key, setting = value
                text = f"{key}={'...' if is_secret_setting(key) or '@' in setting else setting}"
            words.setdefault(name, []).extend([option.opts[0]] if option.is_flag else [option.opts[0], text])
    return words
