"""The reference of the command line, from the commands' own help."""

from __future__ import annotations

import inspect
import re
import textwrap
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import filterfalse

import click

from tools.manual.docstrings import escaped, list_entry

SHARED_BY = 4  # an option of this many commands is explained once
CONNECTION_FLAGS = ("`-b`", "`-X`", "`--profile`", "`--command-config`", "`--timeout`")


def command_reference(root: click.Group) -> str:
    """Return the shared options, and a section for each command."""
    commands = list(_subcommands(click.Context(root, info_name="moldau")))
    counts = Counter(option for context in commands for option in _options(context))
    # Of two meanings of one flag, the more common one is shared.
    common = (option for option, count in reversed(counts.most_common()) if count >= SHARED_BY)
    shared = sorted({_short_form(option[0]): option for option in common}.values())
    connection = [option for option in shared if _short_form(option[0]) in CONNECTION_FLAGS]
    parts = ["## Connection options", _list(connection), "If a command lists its own `-X`, only that meaning applies."]
    parts += ["## Shared options", _list(option for option in shared if option not in connection)]
    for context in commands:
        command = context.command
        path = context.command_path
        parts.append(f"{'##' if path.count(' ') == 1 else '###'} {path}")
        if arguments := [piece for parameter in command.params for piece in parameter.get_usage_pieces(context)]:
            parts.append(f"Arguments: `{' '.join(arguments)}`")
        # A lone example with one name and no option only repeats the command's arguments.
        plain_example = re.compile(rf"```text\n{path} \w+\n```")
        parts += filterfalse(plain_example.fullmatch, [*_paragraphs(command.help), *_paragraphs(command.epilog)])
        listed_above = _common_options(context.parent, connection) if context.parent and context.parent.parent else []
        options = [option for option in _common_options(context, connection) if option not in listed_above]
        own = _list(option for option in options if option not in shared)
        links = _shared_links([_short_form(option[0]) for option in options if option in shared])
        if not isinstance(command, click.Group):
            parts += [own, links and f"Accepts {links}."]
        elif own:
            parts += [f"All subcommands accept {links and f'{links} and '}these options:", own]
        elif links:
            parts.append(f"All subcommands accept {links}.")
    return "\n\n".join(filter(None, parts))


def _common_options(context: click.Context, connection: list[tuple[str, str]]) -> list[tuple[str, str]]:
    """Return a command's options, or the options that all subcommands of a group have."""
    if isinstance(context.command, click.Group):
        first, *others = (_common_options(child, connection) for child in _subcommands(context))
        return [option for option in first if all(option in options for options in others)]
    options = _options(context)
    # The page says once that a command's own -X replaces the connection option -X.
    missing = [option for option in connection if option not in options]
    flags = [_short_form(option[0]) for option in options]
    has_own_x = [_short_form(option[0]) for option in missing] == ["`-X`"] and "`-X`" in flags
    return options + missing if has_own_x else options


def _list(options: Iterable[tuple[str, str]]) -> str:
    return "\n".join(list_entry(flags, meaning) for flags, meaning in options)


def _shared_links(flags: list[str]) -> str:
    """Return the links to a command's shared options. The connection options are named as one set."""
    links = {flag: f"[{flag}](#{'connection' if flag in CONNECTION_FLAGS else 'shared'}-options)" for flag in flags}
    shown = list(links.values())
    if all(flag in links for flag in CONNECTION_FLAGS):
        shown = [links[flag] for flag in flags if flag not in CONNECTION_FLAGS]
        shown.append("[connection options](#connection-options)")
    return ", ".join(shown)


def _subcommands(parent: click.Context) -> Iterator[click.Context]:
    group = parent.command
    if not isinstance(group, click.Group):
        return
    for name in group.list_commands(parent):
        if (command := group.get_command(parent, name)) and not command.hidden:
            context = click.Context(command, parent, info_name=name, **command.context_settings)
            yield context
            yield from _subcommands(context)


def _options(context: click.Context) -> list[tuple[str, str]]:
    records = filter(None, (parameter.get_help_record(context) for parameter in context.command.params))
    # The meaning ends with the range itself.
    return [(re.sub(r"(INTEGER|FLOAT) RANGE$", r"\1", flags), meaning) for flags, meaning in records]


def _short_form(flags: str) -> str:
    """Return an option's first flag, without its value."""
    return f"`{flags.split()[0].rstrip(',')}`"


def _paragraphs(help_text: str | None) -> Iterator[str]:
    for paragraph in inspect.cleandoc(help_text or "").partition("\f")[0].split("\n\n"):
        if paragraph.lstrip().startswith("\b"):  # click's mark for lines that it must not wrap
            lines = textwrap.dedent(re.sub(r"^ *Examples?:\n", "", paragraph.partition("\n")[2]))
            yield f"```text\n{lines}\n```"
        else:
            yield escaped(paragraph)
