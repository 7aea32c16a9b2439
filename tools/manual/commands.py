"""The reference of the command line, from the commands' own help."""

from __future__ import annotations

import inspect
import textwrap
from collections import Counter
from collections.abc import Iterator

import click

from tools.manual.docstrings import escaped, markdown_table

SHARED_BY = 4  # an option of this many commands is explained once


def command_reference(root: click.Group) -> str:
    """Return the shared options, and a section for each command."""
    commands = list(_subcommands(click.Context(root, info_name="moldau")))
    counts = Counter(option for context in commands for option in _options(context))
    # Of two meanings of one flag, the more common one is shared.
    common = (option for option, count in reversed(counts.most_common()) if count >= SHARED_BY)
    shared = sorted({_short_form(option[0]): option for option in common}.values())
    parts = ["## Shared options", markdown_table(("Option", "Meaning"), shared)]
    for context in commands:
        command, path, options = context.command, context.command_path, _options(context)
        parts.append(f"{'##' if path.count(' ') == 1 else '###'} {path}")
        if any(isinstance(parameter, click.Argument) for parameter in command.params):
            parts.append(f"`{path} {' '.join(command.collect_usage_pieces(context))}`")
        parts += [*_paragraphs(command.help), *_paragraphs(command.epilog)]
        parts.append(markdown_table(("Option", "Meaning"), (option for option in options if option not in shared)))
        if flags := [_short_form(option[0]) for option in options if option in shared]:
            parts.append(f"[Shared options](#shared-options): {', '.join(flags)}.")
    return "\n\n".join(filter(None, parts))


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
    # A bar in a table's code span needs an escape on GitHub, which the site would show.
    return [(f"`{flags.replace('|', ' / ')}`", meaning) for flags, meaning in records]


def _short_form(flags: str) -> str:
    """Return an option's first flag, without its value."""
    return f"`{flags.split()[0].strip('`,')}`"


def _paragraphs(help_text: str | None) -> Iterator[str]:
    for paragraph in inspect.cleandoc(help_text or "").partition("\f")[0].split("\n\n"):
        if paragraph.lstrip().startswith("\b"):  # click's mark for lines that it must not wrap
            lines = textwrap.dedent(paragraph.partition("\n")[2])
            yield f"```text\n{lines}\n```"
        else:
            yield escaped(paragraph)
