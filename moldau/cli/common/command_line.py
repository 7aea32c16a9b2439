"""Repeats the options of the running command, for messages that suggest another command."""

from __future__ import annotations

import click
from click.core import ParameterSource

_CONNECTION = ("bootstrap", "profile", "command_config", "timeout_s", "client_settings")


def connection_words() -> list[str]:
    """Return the options that make another command use the same cluster and login."""
    options = given_options()
    return [word for name in _CONNECTION for word in options.get(name, ())]


def given_options() -> dict[str, list[str]]:
    """Return the words of each option on the current command line, by the option's name.

    Secrets are hidden, because the result appears in errors, which reach logs and the console.
    """
    from moldau.client.connector_secrets import is_secret_setting

    context = click.get_current_context()
    words: dict[str, list[str]] = {}
    for option in context.command.params:
        name = option.name or ""
        is_given = context.get_parameter_source(name) is ParameterSource.COMMANDLINE
        if not isinstance(option, click.Option) or not is_given:
            continue
        for value in context.params[name] if option.multiple else [context.params[name]]:
            text = str(value)
            if isinstance(value, tuple):
                key, setting = value
                text = f"{key}={'...' if is_secret_setting(key) or '@' in setting else setting}"
            words.setdefault(name, []).extend([option.opts[0]] if option.is_flag else [option.opts[0], text])
    return words
