"""The kinds of options that commands declare: limits, choices, repeated values, KEY=VALUE pairs and input files."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import click

from moldau.cli.common.options import KEY_VALUE, F


def limit_option(
    flag: str, allowed: click.ParamType, default: float, text: str, *, metavar: str | None = None
) -> Callable[[F], F]:
    """Return an option for a number in the range `allowed`. Its help is `text` and the default."""
    return click.option(flag, type=allowed, default=default, show_default=True, metavar=metavar, help=text)


def choice_option(*names: str, choices: Sequence[str], default: str, help: str) -> Callable[[F], F]:
    """Return an option for one of `choices`. Its help shows the default."""
    return click.option(*names, type=click.Choice(choices), default=default, show_default=True, help=help)


def repeated_option(*names: str, metavar: str, help: str) -> Callable[[F], F]:
    """Return a repeatable option. The command gets a tuple of strings."""
    return click.option(*names, multiple=True, metavar=metavar, help=help)


def pairs_option(*names: str, help: str, metavar: str = "KEY=VALUE", required: bool = False) -> Callable[[F], F]:
    """Return a repeatable KEY=VALUE option. The command gets a tuple of pairs."""
    return click.option(*names, type=KEY_VALUE, multiple=True, required=required, metavar=metavar, help=help)


def file_option(*names: str, help: str, allow_dash: bool = False) -> Callable[[F], F]:
    """Return an option for the path of an existing file. With `allow_dash`, it also accepts - for standard input."""
    path = click.Path(exists=True, dir_okay=False, allow_dash=allow_dash)
    return click.option(*names, type=path, metavar="FILE", help=help)
