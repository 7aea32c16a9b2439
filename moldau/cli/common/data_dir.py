"""The `--data-dir` option and its default."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any, TypeVar

import click

VARIABLE = "MOLDAU_DATA_DIR"

F = TypeVar("F", bound=Callable[..., Any])


def default_data_dir() -> str:
    """$XDG_DATA_HOME/moldau, usually ~/.local/share/moldau; /var/lib/moldau for a user without a home directory."""
    base = os.environ.get("XDG_DATA_HOME") or os.path.expanduser("~/.local/share")
    return os.path.join("/var/lib" if base.startswith("~") else base, "moldau")


def data_dir_option(command: F) -> F:
    """--data-dir, as `data_dir`; None if neither the option nor the variable is set."""
    option = click.option(
        "--data-dir",
        envvar=VARIABLE,
        type=click.Path(file_okay=False),
        metavar="DIR",
        help=f"The data directory.  [env: {VARIABLE}; default: {_shown(default_data_dir())}]",
    )
    return option(command)


def _shown(path: str) -> str:
    home = os.path.expanduser("~")
    return "~" + path[len(home) :] if path.startswith(home + os.sep) else path
